"""An autoscaling provider that submits followers to Slurm as pilot jobs.

    ringrift-node settings set autoscaling '{"enabled": true, "provider": [
      "{python}", "-m", "ringrift_cluster.deploy.providers.slurm", "/home/lab/slurm.toml"]}'

To run the provider on a login node, replace "{python}" with "ssh", the host and the path of Python on that host. That
interpreter also runs the pilots, so it must be on a file system that the compute nodes share.
`ringrift-node cluster examples providers/slurm.toml` prints an example of the configuration file.
"""

from __future__ import annotations

import hashlib
import json
import math
import os
import re
import shlex
import subprocess
import sys
from pathlib import Path
from typing import Annotated, Any

import msgspec
from msgspec import Meta, Struct

from executors.text import decoder_errors, files
from ringrift_cluster.extensions.autoscaler.sbatch_options import SbatchOptionError, derive_requested_resources
from ringrift_cluster.extensions.autoscaler.slurm_reasons import classify_pending_job
from statemachine.nodes.rentals import STEM

USAGE = "usage: python -m ringrift_cluster.deploy.providers.slurm CONFIG_FILE types|list|create|destroy"
#: Shorter than the autoscaler's timeout for `list`, so that the error names the Slurm command.
COMMAND_TIMEOUT_S = 50
#: The variables that Slurm commands, and therefore pilots, inherit. Others could leak a voter's secrets and settings
#: into a pilot, or hide pilots from `squeue`.
INHERITED_VARIABLES = re.compile(r"PATH|LD_LIBRARY_PATH|HOME|USER|LOGNAME|LANG|TZ|KRB5CCNAME|SLURM_CONF(_SERVER)?")
QUEUED_STATES = {"PENDING", "CONFIGURING", "REQUEUED", "REQUEUE_FED", "REQUEUE_HOLD", "RESV_DEL_HOLD", "SPECIAL_EXIT"}
#: A job in any other state, including an unknown one, may still have processes and is listed as running.
FINISHED_STATES = {
    *("BOOT_FAIL", "CANCELLED", "COMPLETED", "DEADLINE", "FAILED"),
    *("NODE_FAIL", "OUT_OF_MEMORY", "PREEMPTED", "REVOKED", "TIMEOUT"),
}
SECONDS_PER_UNIT = {"s": 1, "m": 60, "h": 3600, "d": 86_400}
#: The memory that is assumed if neither `ram_gb` nor a memory option is set.
DEFAULT_GB_PER_CPU = 2


class SlurmError(Exception):
    """The configuration or the request is invalid, or a Slurm command failed."""


class SlurmMachineTypeConfig(Struct, frozen=True, forbid_unknown_fields=True):
    """A `[types.NAME]` table. The fields are described in slurm.toml."""

    time: str
    sbatch: tuple[str, ...] = ()
    max_running: Annotated[int, Meta(ge=1)] = 16
    max_queued: Annotated[int, Meta(ge=1)] = 4
    idle: str = "10m"
    handover: str = "25s"
    setup: tuple[str, ...] = ()
    scratch: str = "$TMPDIR"
    serve: tuple[str, ...] = ()
    labels: tuple[Annotated[str, Meta(pattern=r"^[^,\s]+$")], ...] = ()
    price_per_hour: Annotated[float, Meta(ge=0, le=1_000_000)] = 0.0
    cpu_slots: Annotated[int, Meta(ge=0, le=1024)] | None = None
    ram_gb: Annotated[float, Meta(gt=0, le=1_000_000)] | None = None
    gpus: Annotated[int, Meta(ge=0, le=64)] | None = None
    gpu_memory_gb: Annotated[float, Meta(gt=0, le=1_000_000)] = 16.0


class SlurmProviderConfig(Struct, frozen=True, forbid_unknown_fields=True):
    """The provider's configuration file."""

    types: Annotated[dict[str, dict[str, Any]], Meta(min_length=1)]
    log_dir: str = "~/.local/state/ringrift-pilots"


def parse_duration(field: str, text: str) -> int:
    """Parse a duration such as `8h`, `1h30m` or Slurm's `[DAYS-]HH:MM:SS`."""
    compact = "".join(text.lower().split())
    if match := re.fullmatch(r"(?:([0-9]+)-)?([0-9]+):([0-5][0-9]):([0-5][0-9])", compact):
        compact = "{}d{}h{}m{}s".format(*match.groups("0"))
    parts = re.findall(r"([0-9]{1,9}(?:\.[0-9]+)?)([smhd])", compact)
    seconds = math.ceil(sum(float(number) * SECONDS_PER_UNIT[unit] for number, unit in parts))
    if "".join(map("".join, parts)) != compact or not seconds:
        raise SlurmError(f"`{field}` is {text!r}; expected a positive duration such as 30s, 10m, 8h or 1-12:00:00")
    return seconds


def split_options_into_argv(options: tuple[str, ...]) -> list[str]:
    """Return command-line arguments, splitting entries such as "--partition gpu" as a shell would."""
    words: list[str] = []
    try:
        for option in options:
            if option.lstrip().startswith("-"):
                words += shlex.split(option)
            else:
                words.append(option)
    except ValueError as error:
        raise SlurmError(f"invalid quoting in {list(options)}: {error}") from error
    return words


def build_machine_type_entry(name: str, pilot: SlurmMachineTypeConfig) -> dict[str, Any]:
    """Validate a type and return its entry for `types`. Resources default to what the `sbatch` options request."""
    try:
        cpus, gpus, ram_gb = derive_requested_resources(split_options_into_argv(pilot.sbatch), pilot.gpus)
    except SbatchOptionError as error:
        raise SlurmError(str(error)) from error
    split_options_into_argv(pilot.serve)
    parse_duration("idle", pilot.idle)
    if not 2 <= parse_duration("handover", pilot.handover) <= parse_duration("time", pilot.time) / 2:
        raise SlurmError(f"`handover` is {pilot.handover!r}; expected at least 2s and at most half of `time`")
    return {
        "type": name,
        "price_per_hour": pilot.price_per_hour,
        "cpu_slots": cpus if pilot.cpu_slots is None else pilot.cpu_slots,
        "ram_gb": pilot.ram_gb or ram_gb or DEFAULT_GB_PER_CPU * cpus,
        "gpus": gpus,
        "gpu_memory_gb": pilot.gpu_memory_gb if gpus else 0,
        "labels": pilot.labels,
        "max_queued": pilot.max_queued,
        "max_running": pilot.max_running,
    }


def load_config(path: Path) -> tuple[dict[str, SlurmMachineTypeConfig], Path]:
    """Read and validate the configuration file. Return the machine types and the log directory."""
    place, types = str(path), {}
    try:
        config = msgspec.convert(files.parse_toml(files.read(path)), SlurmProviderConfig)
        for name, table in config.types.items():
            place = f"{path}, [types.{name}]"
            types[name] = msgspec.convert(table, SlurmMachineTypeConfig)
            build_machine_type_entry(name, types[name])
    except OSError as error:
        raise SlurmError(f"cannot read {path}: {error.strerror}") from error
    except (files.InvalidTextError, msgspec.ValidationError, SlurmError) as error:
        raise SlurmError(f"{place}: {decoder_errors.explain(error, '')}") from error
    return types, path.absolute().parent / Path(os.path.expandvars(config.log_dir)).expanduser()


def run_slurm_command(*command: str, script: str = "") -> str:
    """Run a Slurm command and return its output."""
    environment = {name: value for name, value in os.environ.items() if INHERITED_VARIABLES.fullmatch(name)}
    try:
        result = subprocess.run(
            command,
            input=script,
            capture_output=True,
            encoding="utf-8",
            errors="replace",
            env=environment,
            timeout=COMMAND_TIMEOUT_S,
            check=False,
        )
    except OSError as error:
        raise SlurmError(f"cannot run {command[0]}: {error.strerror}; Slurm's commands must be in PATH") from error
    except subprocess.TimeoutExpired:
        raise SlurmError(f"{command[0]} did not respond within {COMMAND_TIMEOUT_S} s") from None
    if result.returncode:
        # The autoscaler reports only the last line, and Slurm often prints the cause on an earlier one.
        raise SlurmError(
            "; ".join(result.stderr.strip().splitlines()) or f"{command[0]} exited with {result.returncode}"
        )
    return result.stdout


def list_worker_batch_jobs() -> list[dict[str, str]]:
    """Return the unfinished pilots of the current user."""
    output = run_slurm_command(
        "squeue", "--noheader", "--all", "--states=all", f"--user={os.getuid()}", "--format=%i|%T|%r|%P|%j"
    )
    rows = (line.strip().split("|", 4) for line in output.splitlines() if line.count("|") >= 4)
    pilots = []
    for job_id, state, reason, partitions, name in rows:
        if not name.startswith(STEM) or state in FINISHED_STATES:
            continue
        is_queued = state in QUEUED_STATES
        pilot = {"name": name, "id": job_id, "state": "queued" if is_queued else "running", "reason": reason}
        # A job that is configuring has its allocation, and its reason is outdated.
        if is_queued and state != "CONFIGURING" and (blocked := classify_pending_job(state, reason, partitions)):
            pilot["blocked"] = blocked
        pilots.append(pilot)
    return pilots


def build_batch_script(pilot: SlurmMachineTypeConfig, request: dict[str, Any], ca_file: Path | None = None) -> str:
    """Return a pilot's batch script. The node replaces the shell, so that it receives Slurm's signals."""
    command = [sys.executable, "-m", "ringrift_cluster", "serve", "--ephemeral", "--port", "0"]
    command += ["--node-id", request["name"], "--cluster", ",".join(request["cluster"])]
    command += ["--exit-when-idle", str(parse_duration("idle", pilot.idle))]
    command += ["--handover-s", str(parse_duration("handover", pilot.handover))]
    command += ["--labels", ",".join(pilot.labels)] if pilot.labels else []
    command += ["--tls-ca", str(ca_file)] if ca_file else []
    token = request.get("join_token")
    cpu_slots = '"${SLURM_CPUS_ON_NODE:-1}"' if pilot.cpu_slots is None else pilot.cpu_slots
    ram_mib = math.ceil(pilot.ram_gb * 1024) if pilot.ram_gb else "${granted_mib}"
    resource_options = f'--cpu-slots {cpu_slots} --ram-bytes "{ram_mib}MiB"'
    scratch = re.sub(r"^~(?=/|$)", "$HOME", pilot.scratch).replace('"', r"\"")
    extra_options = shlex.join(split_options_into_argv(pilot.serve))
    lines = [
        "#!/bin/bash",
        # Slurm does not set the variable for a job without GPUs. The empty value hides the GPUs of other jobs.
        'granted_gpus="${CUDA_VISIBLE_DEVICES-}"',
        # Without cgroup limits, the node would offer the memory of the whole host. Slurm sets one of these variables.
        "granted_mib=$(( SLURM_MEM_PER_GPU * SLURM_GPUS_ON_NODE ))",
        "(( granted_mib )) || granted_mib=${SLURM_MEM_PER_NODE:-$(( SLURM_MEM_PER_CPU * SLURM_CPUS_ON_NODE ))}",
        # The granted time can be shorter than the requested time. SLURM_JOB_END_TIME exists since Slurm 23.02.
        'ends_at="${SLURM_JOB_END_TIME:-$(SLURM_TIME_FORMAT=%s squeue -h -j "$SLURM_JOB_ID" -o %e)}"',
        f"[[ $ends_at =~ ^[0-9]+$ ]] || ends_at=$(( $(date +%s) - SECONDS + {parse_duration('time', pilot.time)} ))",
        # The profile defines the `module` command.
        *(["[ ! -r /etc/profile ] || . /etc/profile"] if pilot.setup else []),
        "set -e",
        *pilot.setup,
        f'scratch="{scratch}"',
        'export TMPDIR="${scratch:-/tmp}" CUDA_VISIBLE_DEVICES="$granted_gpus"',
        'mkdir -p "$TMPDIR"',
        "set +x",
        *([f"export RINGRIFT_JOIN_TOKEN={shlex.quote(token)}"] if token else []),
        f'exec {shlex.join(command)} --ends-at "$ends_at" {resource_options} {extra_options}',
    ]
    return "\n".join(lines) + "\n"


def store_ca_certificate(directory: Path, certificate: str) -> Path:
    """Store the CA certificate under a name that depends on its content, so that queued pilots keep their copy."""
    content = certificate.encode()
    path = directory / f"ca-{hashlib.sha256(content).hexdigest()[:16]}.crt"
    if not path.exists() or path.read_bytes() != content:  # A power cut can leave an empty file.
        draft = path.with_suffix(f".{os.getpid()}")  # Several pilots are submitted at once.
        draft.write_bytes(content)
        draft.replace(path)
    return path


def submit_worker_batch_job(config_path: Path, request: dict[str, Any]) -> dict[str, str]:
    """Submit a pilot. The script is passed on standard input, because it contains the join token."""
    types, log_dir = load_config(config_path)
    name, pilot = request["name"], types.get(request["type"])
    if pilot is None:
        return {"sold_out": f"{config_path} has no type {request['type']!r}; its types are {', '.join(types)}"}
    try:
        log_dir.mkdir(mode=0o700, parents=True, exist_ok=True)
        ca_file = store_ca_certificate(log_dir, request["tls_ca"]) if request.get("tls_ca") else None
    except OSError as error:
        raise SlurmError(f"cannot write to {log_dir}: {error.strerror}; change `log_dir`") from error
    command = ["sbatch", "--parsable", "--requeue", "--nodes=1", f"--chdir={log_dir}", "--open-mode=append"]
    command += [f"--job-name={name}", f"--output={str(log_dir).replace('%', '%%')}/{name}.log"]
    command += [
        f"--time={math.ceil(parse_duration('time', pilot.time) / 60)}",
        *split_options_into_argv(pilot.sbatch),
    ]
    try:
        output = run_slurm_command(*command, script=build_batch_script(pilot, request, ca_file))
    except SlurmError as error:
        # Only an explicit refusal proves that no job exists. After a timeout, the job may have been accepted.
        if re.search(r"accounting/QOS policy|Invalid (partition|account|qos|generic)|not available", str(error)):
            return {"sold_out": str(error)}
        raise
    job_ids = re.findall(r"^([0-9]+)(?:;.*)?$", output, re.MULTILINE)
    if not job_ids:
        raise SlurmError(f"sbatch printed no job ID: {output.strip()!r}")
    return {"name": name, "id": job_ids[-1], "state": "queued"}


def cancel_worker_batch_job(machine: dict[str, str]) -> None:
    """Cancel a pilot. The job's owner and name must match too, because Slurm reuses job IDs."""
    for pilot in list_worker_batch_jobs():
        if pilot["name"] == machine["name"] and machine.get("id", "") in ("", pilot["id"]):
            run_slurm_command("scancel", "--quiet", f"--name={pilot['name']}", pilot["id"])


def main(arguments: list[str]) -> None:
    response: object = None
    try:
        match arguments:
            case [path, "types"]:
                response = [
                    build_machine_type_entry(*entry) for entry in load_config(Path(path).expanduser())[0].items()
                ]
            case [path, "create"]:
                response = submit_worker_batch_job(Path(path).expanduser(), json.load(sys.stdin))
            # These operations do not read the configuration, so that an error in it cannot keep pilots running.
            case [_, "list"]:
                response = list_worker_batch_jobs()
            case [_, "destroy"]:
                cancel_worker_batch_job(json.load(sys.stdin))
            case _:
                sys.exit(USAGE)
    except SlurmError as error:
        sys.exit(str(error))
    sys.stdout.write(f"{json.dumps(response)}\n")


if __name__ == "__main__":
    main(sys.argv[1:])

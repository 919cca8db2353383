"""Typed interface for starting shims and reading their exit records. SSH hosts use `process.control` directly."""

from __future__ import annotations

import asyncio
import os
from collections.abc import Mapping
from pathlib import Path
from types import MappingProxyType

import msgspec
from msgspec import Struct, ValidationError, convert

from executors.pacing import PollTimer
from executors.process import control as process_control
from executors.process import shim_files
from executors.process.control import ProcessIdentity, is_process_alive, reap_child

#: The longest interval for polling a shim's exit if pidfds are not available.
POLL_S = 0.25


class OutputPattern(Struct, frozen=True):
    """Files that a job publishes. See `output_paths`."""

    #: Relative to the job directory.
    glob: str
    kind: str
    is_required: bool
    is_directory: bool
    #: Whether the pattern comes from an output rule, which does not apply if the program writes a result.json.
    is_rule: bool = True


class ShimJobSpec(Struct, frozen=True):
    """The contents of order.json: a job's command, environment and limits."""

    argv: tuple[str, ...]
    env: Mapping[str, str]
    cwd: str
    nice: int = 0
    grace_s: float = 60.0
    #: Safety margin: the job is killed this long before its lease expires.
    margin_s: float = 5.0
    max_log_bytes: int = 16 * 1024 * 1024
    #: Lines with one of these words are kept in an excerpt when output is discarded. See `log_files`.
    log_keywords: tuple[str, ...] = ()
    #: A command that prints the job's result. The agent runs it after the job exits.
    result: tuple[str, ...] = ()
    #: CPU cores that the job may use. If empty, it may use any core.
    cpus: tuple[int, ...] = ()
    #: Paths of the pipes for the job's stdin and stdout. If empty, the job has no input and writes to its log.
    stdin: str = ""
    stdout: str = ""
    #: The processes that receive SIGTERM: `group` or `main`. See `stop_signals`.
    stop_target: str = "group"
    #: Whether the shim replaces TMPDIR with a short path to the job directory's tmp/.
    short_tmpdir: bool = False
    #: The cache that the shim locks, or empty if the job has none. See `job_cache`.
    cache: str = ""
    #: Whether the job uses `{cache}`, and therefore cannot start without its cache.
    is_cache_required: bool = False
    #: Whether the shim records the job's memory, and the reservation that it records with it. See `memory_samples`.
    sample_memory: bool = False
    reserved_bytes: int = 0
    #: With `files`, stdout and stderr are regular files. Otherwise they are pipes. See `job_output`.
    stdio: str = "pipes"
    #: The files whose writers may finish after the program has exited with 0 or one of `verdict_codes`.
    outputs: tuple[OutputPattern, ...] = ()
    verdict_codes: tuple[int, ...] = ()
    #: Whether the shim leaves the PyTorch plugin out of PYTHONPATH, because the job's layer provides it.
    keeps_python_path: bool = False


class KilledWriter(Struct, frozen=True):
    """A process that outlived the program, and was killed before it had finished a file."""

    #: Relative to the job directory. It is a pattern if the process had not opened the file yet.
    path: str
    process: str
    #: False for other files in out/, which only a result command can publish.
    is_declared: bool


class OutputAfterStop(Struct, frozen=True):
    """The output that a job wrote after the shim first signaled it."""

    #: The number of bytes at the end of the logs `stdout` and `stderr`.
    log_bytes: dict[str, int] = {}
    #: Whether result.json was created or changed.
    wrote_result: bool = False
    #: Whether the shim had to send SIGKILL. The exit status does not show this if a wrapper had ended earlier.
    was_killed: bool = False


class ExitRecord(Struct, frozen=True):
    """The contents of exit.json: the exit status of a job's process.

    A shim outlives an upgrade of its node, so every new field needs a default.
    """

    code: int
    signal: int
    #: One of: exited, stop, kill, lease, spawn.
    cause: str
    error: str = ""
    oom: bool = False
    started_at_s: float = 0.0
    ended_at_s: float = 0.0
    #: None if the shim did not signal the job.
    after_stop: OutputAfterStop | None = None
    #: The number of OOM kills during the job, including those of other jobs. `oom` means that the job was the victim.
    oom_kills: int = 0
    #: Whether stdout or stderr was a pipe to the shim.
    had_pipes: bool = False
    killed_writers: tuple[KilledWriter, ...] = ()
    #: The quoted names of the processes that outlived a program with outputs, and were killed.
    killed_processes: str = ""


def start_shim(
    job_dir: Path,
    order: ShimJobSpec,
    lease_ends_at_s: float,
    boot_id: str,
    secrets: Mapping[str, str] = MappingProxyType({}),
) -> ProcessIdentity:
    """Write order.json and the lease to an existing job directory, and start a shim for it. Raises OSError."""
    return process_control.start_shim(job_dir, msgspec.to_builtins(order), lease_ends_at_s, boot_id, secrets)


def read_exit_record(job_dir: Path) -> ExitRecord | None:
    """Return a job's exit record, or None if its shim did not write a valid record."""
    record = shim_files.read_json_record(str(job_dir / "exit.json"))
    try:
        return convert(record, ExitRecord) if record is not None else None
    except ValidationError:
        return None


def kill_leftover_processes(folder: Path, boot_id: str) -> None:
    """Kill any processes that the shim of a finished job left running. Blocks."""
    exit_record = read_exit_record(folder)
    if exit_record is None or exit_record.error:
        process_control.kill_leftover_processes(folder, boot_id)


def renew_lease(job_dir: Path, ends_at_s: float) -> None:
    """Set the expiry time of a job's lease. Raises OSError."""
    shim_files.write_lease(str(job_dir), ends_at_s)


async def wait_for_shim_exit(process: ProcessIdentity, boot_id: str) -> None:
    """Wait until a shim exits, even if an earlier node process started it."""
    try:
        fd = process_control.open_pidfd(process.pid)
    except ProcessLookupError:
        return
    if fd is None:
        timer = PollTimer(POLL_S)
        while is_process_alive(process, boot_id):
            reap_child(process.pid)
            await asyncio.sleep(timer.compute_pause_s())
        reap_child(process.pid)
        return
    loop = asyncio.get_running_loop()
    ended = asyncio.Event()
    try:
        if is_process_alive(process, boot_id):
            loop.add_reader(fd, ended.set)
            await ended.wait()
    finally:
        loop.remove_reader(fd)
        os.close(fd)
    reap_child(process.pid)

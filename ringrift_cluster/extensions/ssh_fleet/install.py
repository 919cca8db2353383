"""Installs a node on a machine: the release, the node configuration, and a service that keeps the node running."""

from __future__ import annotations

import asyncio
import hashlib
import time
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import nullcontext
from dataclasses import dataclass, field
from typing import Any

from ringrift_cluster.config.members import Member, parse_member
from ringrift_cluster.extensions.ssh_fleet.quorum import QuorumGuard
from ringrift_cluster.extensions.ssh_fleet.ssh import (
    MachineConnection,
    MachineFailed,
    SshMachineConnection,
)
from ringrift_cluster.fleet.wheel import Wheel
from statemachine.settings import Machine

#: Time that a node is given to catch up with the Raft log and become ready.
READY_TIMEOUT_S = 120.0
POLL_INTERVAL_S = 0.25
#: After this time, the operator is told why a node is not ready yet.
PROGRESS_INTERVAL_S = 10.0
#: A node has failed if it starts more than `MAX_STARTS` times, or has no process in more than `MAX_EMPTY_POLLS`
#: consecutive polls.
MAX_STARTS, MAX_EMPTY_POLLS = 3, 10


@dataclass(frozen=True)
class InstallSpec:
    """The parameters of an installation: the release, its extras such as `workloads`, and the node's settings."""

    wheel: Wheel
    #: The voters, in the format of `--cluster`.
    cluster: tuple[str, ...]
    extras: str = ""
    settings: Mapping[str, Any] = field(default_factory=dict)
    #: Contents of the files that the settings refer to, by setting name.
    files: Mapping[str, bytes] = field(default_factory=dict)
    #: True when creating a new cluster, in which case a node of another cluster is never overwritten.
    creates_cluster: bool = False
    ready_s: float = READY_TIMEOUT_S
    #: If true, `wheel` is installed only on a machine that has no release yet.
    keeps_release: bool = False
    #: The extras of a machine that has no release yet, if `extras` is empty.
    default_extras: str = ""


@dataclass(frozen=True)
class InstallResult:
    """The result of installing a node."""

    name: str
    release: str
    #: The service type: `system` or `user` for systemd, otherwise `process`.
    service: str
    folder: str
    seconds: float
    #: The SSH user.
    user: str
    #: The machine's expected SSH host key; empty if the known_hosts file is used instead.
    host_key: str = ""


async def install_node(
    shell: SshMachineConnection,
    name: str,
    machine: Machine,
    spec: InstallSpec,
    join_token: Callable[[str], Awaitable[str]],
    report_progress: Callable[[str], None] = lambda message: None,
    *,
    start: bool = True,
    guard: QuorumGuard | None = None,
) -> InstallResult:
    """Install a node and wait until it is ready. A repeated call does only the missing steps. Raises MachineFailed.

    `join_token` is called with a follower's own token, if it has one, and returns a join token if the follower needs
    one, or else an empty string. If `start` is false, the node is prepared but not started or restarted. `guard` is
    required if the node may be a voter of a running cluster.
    """
    started_at = time.monotonic()
    member = next((voter for voter in map(parse_member, spec.cluster) if voter.id == name), None)
    host_info = await inspect_machine(shell, member)
    if conflict := explain_why_install_is_impossible(host_info, spec):
        raise MachineFailed(conflict)

    files = dict(spec.files)
    listen_settings = {"bind": host_info["bind"], "port": member.port} if member else {}
    settings = {"node_id": name, "cluster": list(spec.cluster), **listen_settings, **spec.settings}
    keeps_root_token = host_info["has_root_token"] and settings.get("auth_token_file", True)
    if "auth_token_file" in files or keeps_root_token:
        settings["join_token_file"] = None  # A node that is listed as a voter does not start with a join token.
    elif not member and (token := await join_token(host_info["node_token"])):
        files["join_token_file"] = token.encode()
    kept_release = host_info["next_release"] if spec.keeps_release else ""
    release, filename = (kept_release, "") if kept_release else (spec.wheel.release, spec.wheel.filename)
    if filename:
        files[filename] = spec.wheel.data
    extras = spec.extras or ("" if host_info["release"] else spec.default_extras)
    prepared = await shell.send_request(
        "prepare", files, wheel=filename, release=release, extras=extras, settings=settings
    )

    if start:
        is_other_release = not kept_release and host_info["release"] != release
        restarts = prepared["changed"] or is_other_release or not host_info["pid"]
        async with guard.supervise_node(name, shell, restarts=restarts) if guard else nullcontext():
            if restarts:
                await shell.send_request("switch", release=release, restart=True)
            else:
                release = host_info["release"]
            await wait_until_node_ready(shell, spec.ready_s, report_progress)
    seconds = time.monotonic() - started_at
    return InstallResult(
        name, release, host_info["service"], host_info["folder"], round(seconds, 1), shell.user, machine.host_key
    )


async def inspect_machine(shell: SshMachineConnection, member: Member | None) -> Any:
    """Describe a machine, after installing Python if necessary. `member` is a voter's entry. Raises MachineFailed."""
    host, ports = (member.host, [member.port, member.raft_port]) if member else ("", [])
    return await shell.send_request("look", host=host, ports=ports)


def explain_why_install_is_impossible(host_info: Mapping[str, Any], spec: InstallSpec) -> str:
    """Return the reason why a node cannot be installed on the inspected machine, or an empty string."""
    if not host_info["platform"].startswith("linux"):
        return f"nodes require Linux, but this machine runs {host_info['platform']}"
    ca_digest = hashlib.sha256(spec.files.get("tls_ca", b"")).hexdigest()
    if spec.creates_cluster and host_info["release"] and host_info["authority"] != ca_digest:
        return (
            f"{host_info['folder']} contains a node of another cluster; choose another machine or, if that node's data"
            " is not needed, stop the node and delete the directory"
        )
    if host_info["taken"] and not host_info["pid"]:
        return (
            f"port {host_info['taken'][0]} is already in use on the machine; stop the process that listens on it (see"
            " `ss -ltnp`), or choose other ports with --set port=NUMBER"
        )
    return ""


def find_log_line_explaining_failure(lines: Sequence[str]) -> str:
    """Return the log line that best explains a failure: the last error, or else the last line."""
    errors = [line for line in lines if line.startswith("ringrift-node: ") or " level=error " in line.lower()]
    return (errors or lines or [""])[-1]


async def wait_until_node_ready(
    shell: MachineConnection, within_s: float, report_progress: Callable[[str], None] = lambda message: None
) -> None:
    """Wait until the node is ready. Raises MachineFailed with the node's reason and the cause in its log."""
    started_at, reported_reason = time.monotonic(), None
    deadline = started_at + within_s
    empty_polls, pids = 0, set()
    while True:
        status = await shell.send_request(
            "ready", within_s=max(0.0, min(deadline - time.monotonic(), PROGRESS_INTERVAL_S))
        )
        if status["ready"]:
            return
        # The service manager restarts a failed node, so a single poll without a process does not indicate failure. Many
        # such polls, or many different process IDs, do.
        empty_polls = 0 if status["pid"] else empty_polls + 1
        pids |= {status["pid"]} - {0}
        if empty_polls > MAX_EMPTY_POLLS or len(pids) > MAX_STARTS or time.monotonic() > deadline:
            line = find_log_line_explaining_failure((await shell.send_request("log"))["lines"])
            log_suffix = f"; from its log: {line}" if line else ""
            raise MachineFailed(f"the node is not ready: {status['reason']}{log_suffix}")
        if time.monotonic() > started_at + PROGRESS_INTERVAL_S and status["reason"] != reported_reason:
            reported_reason = status["reason"]
            report_progress(f"not ready yet: {reported_reason}")
        await asyncio.sleep(POLL_INTERVAL_S)

"""Installs a node on a machine: the release, the node configuration, and a service that keeps the node running."""

from __future__ import annotations

import asyncio
import hashlib
import time
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass, field
from typing import Any, Protocol

from ringrift_cluster.config.members import parse_member
from ringrift_cluster.fleet.ssh import PROGRESS_INTERVAL_S, MachineFailed, PythonNotFound, Shell, SshAccessOptions
from ringrift_cluster.fleet.wheel import Wheel
from statemachine.settings import Machine

#: Time that a node is given to catch up with the Raft log and become ready.
READY_TIMEOUT_S = 120.0
POLL_INTERVAL_S = 0.25
#: A node has failed if it starts more than `MAX_STARTS` times, or has no process in more than `MAX_EMPTY_POLLS`
#: consecutive polls.
MAX_STARTS, MAX_EMPTY_POLLS = 3, 10


class MachineConnection(Protocol):
    """A connection that sends requests to a machine. See `ssh.Shell`."""

    async def ask(self, op: str, files: Mapping[str, bytes] = ..., **fields: Any) -> Any: ...

    async def close(self) -> None: ...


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
    founds: bool = False
    ready_s: float = READY_TIMEOUT_S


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


async def install(
    name: str,
    machine: Machine,
    order: InstallSpec,
    access: SshAccessOptions,
    join_token: Callable[[], Awaitable[str]],
    tell: Callable[[str], None] = lambda sentence: None,
    *,
    start: bool = True,
) -> InstallResult:
    """Install a node and wait until it is ready. A repeated call does only the missing steps. Raises MachineFailed.

    `join_token` is called if a follower needs a token, and may return an empty string. `tell` receives progress
    messages (see `Shell.open`). If `start` is false, the node is prepared but not started or restarted.
    """
    started_at = time.monotonic()
    member = next((voter for voter in map(parse_member, order.cluster) if voter.id == name), None)
    shell = await Shell.open(name, machine, access, tell)
    try:
        host, ports = (member.host, [member.port, member.raft_port]) if member else ("", [])
        try:
            host_info = await shell.ask("look", host=host, ports=ports)
        except PythonNotFound:
            if access.python:
                raise
            await shell.install_private_python()
            host_info = await shell.ask("look", host=host, ports=ports)
        files = dict(order.files)
        if conflict := install_obstacle(host_info, order):
            raise MachineFailed(conflict)
        listen_settings = {"bind": host_info["bind"], "port": member.port} if member else {}
        settings = {"node_id": name, "cluster": list(order.cluster), **listen_settings, **order.settings}
        if not (member or host_info["joined"] or "auth_token_file" in files) and (token := await join_token()):
            files["join_token_file"] = token.encode()
        wheel = order.wheel
        prepared = await shell.ask(
            "prepare",
            {wheel.filename: wheel.data, **files},
            wheel=wheel.filename,
            release=wheel.release,
            extras=order.extras,
            settings=settings,
        )
        if start and (prepared["changed"] or host_info["release"] != wheel.release or not host_info["pid"]):
            await shell.ask("switch", release=wheel.release, restart=True)
        if start:
            await wait_ready(shell, order.ready_s, tell)
    finally:
        await shell.close()
    seconds = time.monotonic() - started_at
    return InstallResult(
        name, wheel.release, host_info["service"], host_info["folder"], round(seconds, 1), shell.user, machine.host_key
    )


def install_obstacle(host_info: Mapping[str, Any], order: InstallSpec) -> str:
    """Return the reason why a node cannot be installed on the inspected machine, or an empty string."""
    if not host_info["platform"].startswith("linux"):
        return f"nodes require Linux, but this machine runs {host_info['platform']}"
    ca_digest = hashlib.sha256(order.files.get("tls_ca", b"")).hexdigest()
    if order.founds and host_info["release"] and host_info["authority"] != ca_digest:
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


async def wait_ready(
    shell: MachineConnection, within_s: float, tell: Callable[[str], None] = lambda sentence: None
) -> None:
    """Wait until the node is ready. Raises MachineFailed with the node's reason and its last log line."""
    started_at = reported_at = time.monotonic()
    deadline = started_at + within_s
    empty_polls, pids = 0, set()
    while True:
        status = await shell.ask("ready", within_s=max(0.0, min(deadline - time.monotonic(), PROGRESS_INTERVAL_S)))
        if status["ready"]:
            return
        # The service manager restarts a failed node, so a single poll without a process does not indicate failure. Many
        # such polls, or many different process IDs, do.
        empty_polls = 0 if status["pid"] else empty_polls + 1
        pids |= {status["pid"]} - {0}
        if empty_polls > MAX_EMPTY_POLLS or len(pids) > MAX_STARTS or time.monotonic() > deadline:
            lines = (await shell.ask("log"))["lines"]
            log_suffix = f"; last log line: {lines[-1]}" if lines else ""
            raise MachineFailed(f"the node is not ready: {status['reason']}{log_suffix}")
        if time.monotonic() > reported_at + PROGRESS_INTERVAL_S:
            reported_at = time.monotonic()
            tell(f"not ready yet: {status['reason']} ({reported_at - started_at:.0f} s)")
        await asyncio.sleep(POLL_INTERVAL_S)

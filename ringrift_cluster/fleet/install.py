"""Puts a node on a machine: its release, its settings, and a service that keeps it running."""

from __future__ import annotations

import asyncio
import hashlib
import time
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass, field
from typing import Any, Protocol

from ringrift_cluster.config.members import parse_member
from ringrift_cluster.fleet.ssh import TOLD_S, Access, MachineFailed, NoPython, Shell
from ringrift_cluster.fleet.wheel import Wheel
from statemachine.settings import Machine

#: how long a node may take to catch up with the log
READY_S = 120.0
LOOK_S = 0.25
#: a node that was started more often, or had no process at so many looks in a row, does not work
STARTS, SILENT_LOOKS = 3, 10


class Asks(Protocol):
    """A connection to a machine, see `ssh.Shell`."""

    async def ask(self, op: str, files: Mapping[str, bytes] = ..., **fields: Any) -> Any: ...

    async def close(self) -> None: ...


@dataclass(frozen=True)
class Order:
    """What is installed: a release, optional parts of it such as `workloads`, and settings of the node."""

    wheel: Wheel
    #: the voters, as `--cluster` takes them
    cluster: tuple[str, ...]
    extras: str = ""
    settings: Mapping[str, Any] = field(default_factory=dict)
    #: contents of the files that settings name, by the setting
    files: Mapping[str, bytes] = field(default_factory=dict)
    #: it makes a cluster, and is no order for a node that another one has
    founds: bool = False
    ready_s: float = READY_S


@dataclass(frozen=True)
class Installed:
    """A node that runs."""

    name: str
    release: str
    #: systemd's `system` or `user`, or `process`
    service: str
    folder: str
    seconds: float
    #: who logged in
    user: str
    #: the key that its machine has to show, where it is not the known-hosts file that says so
    host_key: str = ""


async def install(
    name: str,
    machine: Machine,
    order: Order,
    access: Access,
    join_token: Callable[[], Awaitable[str]],
    tell: Callable[[str], None] = lambda sentence: None,
    *,
    start: bool = True,
) -> Installed:
    """Install a node and wait until it is ready. Repeated, it does what is missing. Raises MachineFailed.

    `join_token` is called when a follower needs a token; it may return none. `tell`: see `Shell.open`. Without `start`
    all is made ready for the start, and a node that runs goes on as it is.
    """
    began = time.monotonic()
    member = next((one for one in map(parse_member, order.cluster) if one.id == name), None)
    shell = await Shell.open(name, machine, access, tell)
    try:
        host, ports = (member.host, [member.port, member.raft_port]) if member else ("", [])
        try:
            there = await shell.ask("look", host=host, ports=ports)
        except NoPython:
            if access.python:
                raise
            await shell.provide_python()
            there = await shell.ask("look", host=host, ports=ports)
        files = dict(order.files)
        if why := why_not(there, order):
            raise MachineFailed(why)
        place = {"bind": there["bind"], "port": member.port} if member else {}
        settings = {"node_id": name, "cluster": list(order.cluster), **place, **order.settings}
        if not (member or there["joined"] or "auth_token_file" in files) and (token := await join_token()):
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
        if start and (prepared["changed"] or there["release"] != wheel.release or not there["pid"]):
            await shell.ask("switch", release=wheel.release, restart=True)
        if start:
            await wait_ready(shell, order.ready_s, tell)
    finally:
        await shell.close()
    seconds = time.monotonic() - began
    return Installed(
        name, wheel.release, there["service"], there["folder"], round(seconds, 1), shell.user, machine.host_key
    )


def why_not(there: Mapping[str, Any], order: Order) -> str:
    """Why a node must not be installed beside what a machine has already; empty when it may."""
    if not there["platform"].startswith("linux"):
        return f"nodes run on Linux, and this machine has {there['platform']}"
    ours = hashlib.sha256(order.files.get("tls_ca", b"")).hexdigest()
    if order.founds and there["release"] and there["authority"] != ours:
        return (
            f"{there['folder']} has a node of another cluster; choose another machine, or if nothing in it is needed"
            " end that node and delete the directory"
        )
    if there["taken"] and not there["pid"]:
        return (
            f"port {there['taken'][0]} is taken there; end the program that listens on it (`ss -ltnp` names it), or"
            " choose other ports: --set port=NUMBER"
        )
    return ""


async def wait_ready(shell: Asks, within_s: float, tell: Callable[[str], None] = lambda sentence: None) -> None:
    """Wait until the node takes traffic. Raises MachineFailed with its reason, or with the end of its log."""
    began = told = time.monotonic()
    deadline = began + within_s
    silent, processes = 0, set()
    while True:
        said = await shell.ask("ready", within_s=max(0.0, min(deadline - time.monotonic(), TOLD_S)))
        if said["ready"]:
            return
        # A service manager starts it again after a failure: one look without a process says little, many processes do.
        silent = 0 if said["pid"] else silent + 1
        processes |= {said["pid"]} - {0}
        if silent > SILENT_LOOKS or len(processes) > STARTS or time.monotonic() > deadline:
            lines = (await shell.ask("log"))["lines"]
            last = f"; its log ends with: {lines[-1]}" if lines else ""
            raise MachineFailed(f"the node is not ready: {said['reason']}{last}")
        if time.monotonic() > told + TOLD_S:
            told = time.monotonic()
            tell(f"not ready yet: {said['reason']} ({told - began:.0f} s)")
        await asyncio.sleep(LOOK_S)

"""Starts shims and reads their exit records, with typed files; what hosts need as well is in `process.control`."""

from __future__ import annotations

import asyncio
import os
from collections.abc import Mapping
from pathlib import Path
from types import MappingProxyType

import msgspec
from msgspec import Struct, convert
from msgspec import ValidationError as Misshapen

from executors.process import control as process_control
from executors.process import shim
from executors.process.control import ProcessIdentity, alive, reap

#: how often the end of a shim is checked where the kernel does not notify
POLL_S = 0.25


class ShimOrder(Struct, frozen=True):
    """order.json: the program of a job and its limits."""

    argv: tuple[str, ...]
    env: Mapping[str, str]
    cwd: str
    nice: int = 0
    grace_s: float = 60.0
    #: the program has ended this long before the lease is over
    margin_s: float = 5.0
    max_log_bytes: int = 16 * 1024 * 1024
    #: a command that prints the result, run by the agent after the end
    result: tuple[str, ...] = ()
    #: cores that the program may use; empty: any
    cpus: tuple[int, ...] = ()
    #: pipes to and from the program; empty: it reads nothing and prints into its log
    stdin: str = ""
    stdout: str = ""


class ExitRecord(Struct, frozen=True):
    """exit.json: how the program of a job ended."""

    code: int
    signal: int
    #: exited, stop, kill, lease or spawn
    cause: str
    error: str = ""
    oom: bool = False
    started_at_s: float = 0.0
    ended_at_s: float = 0.0


def start(
    job_dir: Path,
    order: ShimOrder,
    lease_ends_at_s: float,
    boot_id: str,
    secrets: Mapping[str, str] = MappingProxyType({}),
) -> ProcessIdentity:
    """Write order and lease into an existing job directory and start a shim for it. Raises OSError."""
    return process_control.start(job_dir, msgspec.to_builtins(order), lease_ends_at_s, boot_id, secrets)


def exit_record(job_dir: Path) -> ExitRecord | None:
    """The exit record of a job; None when its shim left none."""
    record = shim.read_record(str(job_dir / "exit.json"))
    try:
        return convert(record, ExitRecord) if record is not None else None
    except Misshapen:
        return None


def renew(job_dir: Path, ends_at_s: float) -> None:
    """Set the end of a job's lease. Raises OSError."""
    shim.write_lease(str(job_dir), ends_at_s)


async def wait_for_end(process: ProcessIdentity, boot_id: str) -> None:
    """Return when a shim has ended, also one that an earlier node process started."""
    try:
        fd = process_control.open_process(process.pid)
    except ProcessLookupError:
        return
    if fd is None:
        while alive(process, boot_id):
            reap(process.pid)
            await asyncio.sleep(POLL_S)
        reap(process.pid)
        return
    loop = asyncio.get_running_loop()
    ended = asyncio.Event()
    try:
        if alive(process, boot_id):
            loop.add_reader(fd, ended.set)
            await ended.wait()
    finally:
        loop.remove_reader(fd)
        os.close(fd)
    reap(process.pid)

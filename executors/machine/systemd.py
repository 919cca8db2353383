"""Asks systemd whether the machine is shutting down. A shutdown and a restart of the service both send SIGTERM."""

from __future__ import annotations

import asyncio
import contextlib
import os
from pathlib import Path

QUERY_TIMEOUT_S = 10.0
CGROUP_MEMBERSHIP = Path("/proc/self/cgroup")


def is_under_user_manager() -> bool:
    """Return whether a user's instance of systemd started this process or one of its ancestors."""
    return "MANAGERPID" in os.environ


def find_own_service() -> str:
    """Return the name of the systemd service that contains this process, or an empty string."""
    with contextlib.suppress(OSError):
        for line in CGROUP_MEMBERSHIP.read_text(encoding="utf-8", errors="replace").splitlines():
            _, controllers, cgroup = line.split(":", 2)
            if controllers in ("", "name=systemd") and cgroup.endswith(".service"):
                return cgroup.rpartition("/")[2]
    return ""


async def is_machine_shutting_down() -> bool:
    """Return whether systemd is about to kill this process's jobs, as a user's instance also does when it stops."""
    if is_under_user_manager() and await query_systemctl("--user", "is-system-running") == "stopping":
        return True
    return await query_systemctl("is-system-running") == "stopping"


async def query_systemctl(*arguments: str) -> str:
    """Return the output of systemctl, which is empty if the program is missing, hangs or cannot reach systemd."""
    try:
        process = await asyncio.create_subprocess_exec(
            "systemctl",
            *arguments,
            stdin=asyncio.subprocess.DEVNULL,
            stdout=asyncio.subprocess.PIPE,
            stderr=asyncio.subprocess.DEVNULL,
            # A service may have a PATH that holds only its Python environment.
            env={**os.environ, "PATH": os.pathsep.join([*os.get_exec_path(), os.defpath])},
        )
    except OSError:
        return ""
    try:
        async with asyncio.timeout(QUERY_TIMEOUT_S):
            output, _ = await process.communicate()
    except TimeoutError:
        with contextlib.suppress(ProcessLookupError):
            process.kill()
        await process.wait()
        return ""
    return output.decode(errors="replace").strip()

"""Asks systemd whether the machine is shutting down. A shutdown and a restart of the service both send SIGTERM."""

from __future__ import annotations

import asyncio
import contextlib
import os

QUERY_TIMEOUT_S = 10.0


def is_under_user_manager() -> bool:
    """Return whether a user's instance of systemd started this process or one of its ancestors."""
    return "MANAGERPID" in os.environ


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

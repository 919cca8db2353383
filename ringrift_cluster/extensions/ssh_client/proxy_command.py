"""Runs a `ProxyCommand` as the transport of an SSH connection.

asyncssh's own implementation treats the command's standard error as part of the connection, so a message or a
redirection there breaks the login.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import signal
import socket
import subprocess
from collections.abc import Callable, Sequence


class ProxyCommand:
    """A tunnel for asyncssh that carries one connection. The command inherits standard error."""

    def __init__(self, command: Sequence[str]) -> None:
        self._command = command
        self._process: subprocess.Popen[bytes] | None = None

    async def create_connection(
        self, protocol_factory: Callable[[], asyncio.Protocol], host: str, port: int
    ) -> tuple[asyncio.Transport, asyncio.Protocol]:
        """Start the command, whose arguments already contain the host and port. Raises OSError."""
        local_socket, child_socket = socket.socketpair()
        try:
            with child_socket:
                self._start_process(child_socket)
            return await asyncio.get_running_loop().create_connection(protocol_factory, sock=local_socket)
        except BaseException:
            local_socket.close()
            raise

    def _start_process(self, stream: socket.socket) -> None:
        self._process = subprocess.Popen(
            self._command, stdin=stream.fileno(), stdout=stream.fileno(), start_new_session=True
        )

    def close(self) -> None:
        """Terminate the command and its children."""
        process, self._process = self._process, None
        if process is not None:
            with contextlib.suppress(OSError):
                os.killpg(process.pid, signal.SIGKILL)
            process.wait()

    abort = close

    async def wait_closed(self) -> None:
        """Return immediately, because `close` already waits for the command to exit."""

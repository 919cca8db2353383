"""Processes of other Unix users. Only root can start them, so the tests that use them are skipped for other users."""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass

import pytest

#: Users without accounts, so no other process of the machine belongs to them.
OWNER, STRANGER = 61_001, 61_002

needs_root = pytest.mark.skipif(
    sys.platform != "linux" or os.geteuid() != 0, reason="only root on Linux can start processes of other users"
)

#: The imports precede the change of user, because that user may be unable to read the interpreter's files.
_PRELUDE = "import encodings.idna, os, socket, struct, sys\nos.setuid({user_id})\n"
_RECORDING_SERVER = """
listener = socket.create_server((sys.argv[1], int(sys.argv[2])), family=socket.AF_INET6 if ":" in sys.argv[1] else 2)
print(listener.getsockname()[1], flush=True)
while True:
    with listener.accept()[0] as connection:
        request = connection.recv(65536)
        print(request.hex(), flush=True)
        if request:
            connection.sendall(b"HTTP/1.1 404 Not Found\\r\\ncontent-length: 0\\r\\nconnection: close\\r\\n\\r\\n")
"""


@contextmanager
def run_script_as(user_id: int, script: str, *arguments: object) -> Iterator[subprocess.Popen[str]]:
    """Run Python code that uses only `os`, `socket`, `struct` and `sys`, and kill it when the block ends."""
    command = [sys.executable, "-I", "-S", "-c", _PRELUDE.format(user_id=user_id) + script, *map(str, arguments)]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as process:
        try:
            yield process
        finally:
            process.kill()


def read_line(process: subprocess.Popen[str]) -> str:
    assert process.stdout is not None
    line = process.stdout.readline()
    assert line, "the process has exited"
    return line.strip()


@dataclass
class RecordingServer:
    process: subprocess.Popen[str]
    port: int

    def read_next_connection(self) -> bytes:
        """Wait for the next connection, and return its first bytes, which are empty if it closed without any."""
        return bytes.fromhex(read_line(self.process))


@contextmanager
def hold_port_as(user_id: int, host: str = "127.0.0.1", port: int = 0) -> Iterator[RecordingServer]:
    """Run a server that records what it receives, and responds with 404."""
    with run_script_as(user_id, _RECORDING_SERVER, host, port) as process:
        yield RecordingServer(process, int(read_line(process)))


def build_launcher(user_id: int) -> tuple[str, ...]:
    """Return a command prefix that changes the user. The command can still read all files, such as the checkout."""
    if shutil.which("setpriv") is None:
        pytest.skip("setpriv is not installed (Debian: util-linux)")
    identity = (f"--reuid={user_id}", f"--regid={user_id}", "--clear-groups")
    return ("setpriv", *identity, "--inh-caps=+dac_read_search", "--ambient-caps=+dac_read_search")

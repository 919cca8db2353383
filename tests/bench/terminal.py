"""Runs a command as a person would, with a terminal as its output."""

from __future__ import annotations

import os
import pty
import subprocess
import termios
import time
from contextlib import suppress
from typing import NamedTuple

TAIL_BYTES = 300


class TerminalRun(NamedTuple):
    seconds: float
    exit_code: int
    printed_bytes: int
    printed_lines: int
    #: The end of the output, which explains a failure.
    tail: str


def run_on_terminal(command: list[str]) -> TerminalRun:
    """Run a command on a pseudo-terminal that reads the output as fast as it arrives."""
    screen, device = pty.openpty()
    termios.tcsetwinsize(device, (50, 160))
    environment = {**os.environ, "TERM": "xterm-256color"}
    start_s, printed_bytes, printed_lines, tail = time.monotonic(), 0, 0, b""
    with subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=device, stderr=device, env=environment) as process:
        os.close(device)
        with suppress(OSError):  # Linux reports the end of a terminal's output as EIO.
            while chunk := os.read(screen, 1 << 16):
                printed_bytes += len(chunk)
                printed_lines += chunk.count(b"\n")
                tail = (tail + chunk)[-TAIL_BYTES:]
    os.close(screen)
    words = tail.decode(errors="replace").split()
    return TerminalRun(time.monotonic() - start_s, process.returncode, printed_bytes, printed_lines, " ".join(words))

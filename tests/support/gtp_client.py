"""A controller's end of the Go Text Protocol, for any engine that runs as a program."""

from __future__ import annotations

import contextlib
import subprocess
from collections.abc import Sequence
from pathlib import Path
from typing import Self

GNU_GO = Path("/usr/games/gnugo")
GRHINO = Path("/usr/games/gtp-rhino")


class GtpError(Exception):
    """An engine refused a command, exited, or wrote something that is not a GTP response."""


class GtpClient:
    """Runs an engine until the end of a `with` block."""

    def __init__(self, argv: Sequence[str | Path]) -> None:
        self._program = Path(argv[0]).name
        self._process = subprocess.Popen(argv, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self._process.kill()
        with contextlib.suppress(BrokenPipeError):
            self._process.communicate()

    def send(self, command: str) -> str:
        """Send a command and return the text of its response. Raises GtpError."""
        assert self._process.stdin
        assert self._process.stdout
        with contextlib.suppress(BrokenPipeError):  # The missing response is reported below.
            self._process.stdin.write(f"{command}\n")
            self._process.stdin.flush()
        response = ""
        while (line := self._process.stdout.readline()).strip("\r\n"):
            response += line
        if not response.startswith("="):
            raise GtpError(f"{self._program} answered {command!r} with {response.strip()!r}")
        return response[1:].strip()

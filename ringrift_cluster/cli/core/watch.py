"""Implements `--watch`: repeats a read-only command and prints its output whenever it changes."""

from __future__ import annotations

import sys
from collections.abc import Callable
from contextlib import redirect_stdout
from io import BytesIO, TextIOWrapper
from time import sleep

import click
from click.exceptions import Exit

from ringrift_cluster.cli.core.exit_codes import EXIT_UNAVAILABLE
from ringrift_cluster.cli.render.output import emit_bytes

INTERVAL_S = 2.0


class _TerminalAwareBuffer(BytesIO):
    """A buffer that reports whether the real output is a terminal, so that tables keep their layout."""

    def __init__(self, terminal: bool) -> None:
        super().__init__()
        self._terminal = terminal

    def isatty(self) -> bool:
        return self._terminal


def repeat_until_interrupted(run_once: Callable[[], None], *, as_json: bool) -> None:
    """Repeat a command until Ctrl-C. After its first success, continue while the cluster is unavailable."""
    terminal = sys.stdout.isatty()
    previous: bytes | None = None
    while True:
        buffer = _TerminalAwareBuffer(terminal)
        stream = TextIOWrapper(buffer, sys.stdout.encoding, "backslashreplace", write_through=True)
        try:
            with redirect_stdout(stream):
                run_once()
        except Exit as error:
            if previous is None or error.exit_code != EXIT_UNAVAILABLE:
                emit_bytes(buffer.getvalue())
                raise
            previous = b""  # Redraw after the outage, so that its error messages disappear.
        else:
            if buffer.getvalue() != previous:
                if not as_json:
                    click.clear()  # Does nothing in a pipe.
                previous = buffer.getvalue()
                emit_bytes(previous)
        sleep(INTERVAL_S)

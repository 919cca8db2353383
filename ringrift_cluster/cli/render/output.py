"""Output of the commands: JSON for programs, lines for people."""

from __future__ import annotations

import re
import sys
from codecs import iterdecode
from collections.abc import Callable, Iterable
from typing import TYPE_CHECKING, TextIO, TypeVar

import click
import msgspec

from ringrift_cluster.cli.render.format import printable

if TYPE_CHECKING:
    from ringrift_cluster.cli.render.table import Printable
    from ringrift_cluster.protocol.base import Outcome

T = TypeVar("T")

#: tables are not made narrower; the terminal folds their lines then
MIN_WIDTH = 40


def start_lines(name: str, status: str, details: str, show: str) -> Iterable[str]:
    """What people are told after `start`, whose repetition starts nothing; `show` is the command that shows more."""
    yield f"{name} is {status}{details}"
    if status != "running":
        yield "it was started before, and nothing new was; another --id starts it again"
    yield f"ringrift-node {show}"


def outcome_line(sentence: str) -> Callable[[Outcome], Iterable[Printable]]:
    """Render an outcome as this sentence and its log entry."""
    return lambda outcome: [f"{sentence} (entry {outcome.index})"]


def emit(value: T, as_json: bool, render: Callable[[T], Iterable[Printable]]) -> None:
    """Print a value as JSON, or as what `render` makes of it."""
    if as_json:
        emit_json(value)
        return
    width = _width_of(sys.stdout)
    for part in render(value):
        print_text(part if isinstance(part, str) else "\n".join(part.lines(width)))


def _width_of(stream: TextIO) -> int:
    if not stream.isatty():
        return sys.maxsize
    from shutil import get_terminal_size

    return max(get_terminal_size().columns, MIN_WIDTH)


def print_text(text: str, *, err: bool = False) -> None:
    """Print without control characters, and flush.

    A first line that is longer than the terminal is folded; below it stand tables, JSON and errors of programs.
    """
    text, width = printable(text, "\n"), _width_of(sys.stderr if err else sys.stdout)
    first, *more = text.split("\n", 1)
    click.echo("\n".join([_folded(first, width) if len(first) > width else first, *more]), err=err)


def _folded(text: str, width: int) -> str:
    """Text on lines that end between words, but not within a command, which is in backquotes, so that it is copied."""
    from textwrap import fill

    whole = re.sub("`[^`]+`", lambda command: command[0].replace(" ", "\u00a0"), text)
    indent = " " * (len(text) - len(text.lstrip()) + 2)
    lines = fill(whole, width, subsequent_indent=indent, break_long_words=False, break_on_hyphens=False)
    return lines.replace("\u00a0", " ")


def print_log(chunks: Iterable[bytes], *, err: bool = False) -> None:
    """Print what a program wrote: its bytes in a pipe, and on a terminal text that cannot steer it."""
    if not err and not sys.stdout.isatty():
        for chunk in chunks:
            emit_bytes(chunk)
        return
    for text in iterdecode(chunks, "utf-8", "replace"):
        click.echo(printable(text, "\n\t"), nl=False, err=err)


def emit_json(value: object, indent: int = 0) -> None:
    """One JSON value and a newline."""
    data = msgspec.json.encode(value)
    emit_bytes((msgspec.json.format(data, indent=indent) if indent else data) + b"\n")


def emit_bytes(data: bytes) -> None:
    """Write bytes unchanged, whatever encoding the terminal has."""
    sys.stdout.flush()
    sys.stdout.buffer.write(data)
    sys.stdout.buffer.flush()

"""Prints command output as JSON or as human-readable text."""

from __future__ import annotations

import re
import sys
from codecs import iterdecode
from collections.abc import Callable, Iterable
from typing import TYPE_CHECKING, TextIO, TypeVar

import click
import msgspec

from ringrift_cluster.cli.render.format import escape_control_characters

if TYPE_CHECKING:
    from ringrift_cluster.cli.render.table import Printable
    from ringrift_cluster.protocol.base import Outcome

T = TypeVar("T")

#: Minimum output width. A narrower terminal wraps the lines itself.
MIN_WIDTH = 40


def format_start_command_result(name: str, status: str, details: str, show: str) -> Iterable[str]:
    """Yield the output of a `start` command, which is idempotent. `show` is the command that displays the details."""
    yield f"{name} is {status}{details}"
    if status != "running":
        yield "this ID was used before, so nothing new was started; pass a different --id to run it again"
    yield f"ringrift-node {show}"


def make_outcome_renderer(message: str) -> Callable[[Outcome], Iterable[Printable]]:
    """Return a renderer that prints a message followed by the Raft log index of the outcome."""
    return lambda outcome: [f"{message} (entry {outcome.index})"]


def emit(value: T, as_json: bool, render: Callable[[T], Iterable[Printable]]) -> None:
    """Print a value as JSON if `as_json` is set, otherwise as the text that `render` returns."""
    if as_json:
        emit_json(value)
        return
    width = _get_output_width(sys.stdout)
    for part in render(value):
        print_text(part if isinstance(part, str) else "\n".join(part.render_lines(width)))


def _get_output_width(stream: TextIO) -> int:
    if not stream.isatty():
        return sys.maxsize
    from shutil import get_terminal_size

    return max(get_terminal_size().columns, MIN_WIDTH)


def print_text(text: str, *, err: bool = False) -> None:
    """Print text with control characters escaped, and flush the stream.

    Only the first line is wrapped to the terminal width, because later lines contain tables, JSON or program errors.
    """
    text, width = escape_control_characters(text, "\n"), _get_output_width(sys.stderr if err else sys.stdout)
    first, *more = text.split("\n", 1)
    click.echo("\n".join([_wrap_text(first, width) if len(first) > width else first, *more]), err=err)


def _wrap_text(text: str, width: int) -> str:
    """Wrap text at word boundaries. Commands in backquotes are not split, so that they can be copied."""
    from textwrap import fill

    protected_text = re.sub("`[^`]+`", lambda command: command[0].replace(" ", "\u00a0"), text)
    indent = " " * (len(text) - len(text.lstrip()) + 2)
    lines = fill(protected_text, width, subsequent_indent=indent, break_long_words=False, break_on_hyphens=False)
    return lines.replace("\u00a0", " ")


def print_program_output(chunks: Iterable[bytes], *, err: bool = False) -> None:
    """Print a program's output: unchanged in a pipe, and with control characters escaped on a terminal."""
    if not err and not sys.stdout.isatty():
        for chunk in chunks:
            emit_bytes(chunk)
        return
    for text in iterdecode(chunks, "utf-8", "replace"):
        click.echo(escape_control_characters(text, "\n\t"), nl=False, err=err)


def emit_json(value: object, indent: int = 0) -> None:
    """Print one JSON value followed by a newline."""
    data = msgspec.json.encode(value)
    emit_bytes((msgspec.json.format(data, indent=indent) if indent else data) + b"\n")


def emit_bytes(data: bytes) -> None:
    """Write bytes to stdout unchanged, regardless of the terminal's encoding."""
    sys.stdout.flush()
    sys.stdout.buffer.write(data)
    sys.stdout.buffer.flush()

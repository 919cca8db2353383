"""Prints command output as JSON or as human-readable text."""

from __future__ import annotations

import sys
from codecs import iterdecode
from collections.abc import Callable, Iterable
from typing import TYPE_CHECKING, TextIO

import click
import msgspec

from ringrift_cluster.cli.render.format import escape_control_characters
from ringrift_cluster.cli.render.live_area import LIVE_AREA
from ringrift_cluster.cli.render.styles import copy_styles, encode_styles, should_use_color
from ringrift_cluster.cli.render.suggested_commands import add_given_options
from ringrift_cluster.cli.render.table import Printable, wrap_text

if TYPE_CHECKING:
    pass


#: Minimum output width. A narrower terminal wraps the lines itself.
MIN_WIDTH = 40


def format_start_command_result(name: str, status: str, details: str, show: str) -> Iterable[str]:
    """Yield the output of a `start` command, which is idempotent. `show` is the command that displays the details."""
    yield f"{name} is {status}{details}"
    if status != "running":
        yield "this ID was used before, so nothing new was started; pass a different --id to run it again"
    yield f"ringrift-node {show}"


def print_notice(text: str) -> None:
    """Print a message on stderr, after the name of the program."""
    print_text(f"ringrift-node: {text}", err=True)


def print_warnings(*warnings: str) -> None:
    """Print warnings on stderr, so that the output that a script reads stays the same."""
    for warning in warnings:
        print_notice(f"warning: {warning}")


def emit[T](value: T, as_json: bool, render: Callable[[T], Iterable[Printable]], *, wide: bool = False) -> None:
    """Print a value as JSON if `as_json` is set, otherwise as the text that `render` returns."""
    if as_json:
        emit_json(value)
        return
    width = get_output_width(sys.stdout)
    for part in render(value):
        if isinstance(part, str):
            print_text(part)
        elif lines := [escape_control_characters(line, "\n") for line in part.render_lines(width, wide=wide)]:
            _print_styled(*lines, err=False)


def get_output_width(stream: TextIO) -> int:
    """Return the width of the terminal, or `sys.maxsize` if the stream is not a terminal."""
    if not stream.isatty():
        return sys.maxsize
    from shutil import get_terminal_size

    return max(get_terminal_size().columns, MIN_WIDTH)


def print_text(text: str, *, err: bool = False) -> None:
    """Print plain or styled text with control characters escaped, and flush the stream.

    Only the first line is wrapped to the terminal width, because later lines contain JSON or program errors.
    """
    text = escape_control_characters(add_given_options(text), "\n")
    first, *more = text.split("\n", 1)
    indent = " " * (len(first) - len(first.lstrip()) + 2)
    wrapped = wrap_text(first, get_output_width(sys.stderr if err else sys.stdout), indent)
    _print_styled(copy_styles(text, "\n".join([wrapped, *more])), err=err)


def _print_styled(*lines: str, err: bool) -> None:
    use_color = should_use_color(sys.stderr if err else sys.stdout)
    with LIVE_AREA.hide():
        click.echo("\n".join(map(encode_styles, lines) if use_color else lines), err=err, color=use_color)


def print_program_output(chunks: Iterable[bytes], *, err: bool = False, live: bool = True) -> None:
    """Print a program's output: unchanged in a pipe, and as interpreted by `ProgramScreen` on a terminal.

    With `live`, lines that can still change are shown while the next chunk is awaited.
    """
    stream = sys.stderr if err else sys.stdout
    if not stream.isatty():
        for chunk in chunks:
            emit_bytes(chunk, err=err)
        return
    # Imported here because only a few commands need its regular expressions.
    from ringrift_cluster.cli.render.program_screen import ProgramScreen

    screen = ProgramScreen()
    try:
        for text in iterdecode(chunks, "utf-8", "replace"):
            final_lines = screen.feed(text)
            open_lines = screen.render_open_lines() if live else []
            LIVE_AREA.set_lines(screen, [copy_styles(line, line.expandtabs()) for line in open_lines], stream)
            if final_lines:
                _print_styled(*final_lines, err=err)
    finally:
        LIVE_AREA.set_lines(screen, [], stream)
        if open_lines := screen.render_open_lines():
            _print_styled(*open_lines, err=err)


def emit_json(value: object, indent: int = 0) -> None:
    """Print one JSON value followed by a newline."""
    data = msgspec.json.encode(value)
    emit_bytes((msgspec.json.format(data, indent=indent) if indent else data) + b"\n")


def emit_bytes(data: bytes, *, err: bool = False) -> None:
    """Write bytes unchanged, regardless of the terminal's encoding."""
    stream = sys.stderr if err else sys.stdout
    stream.flush()
    stream.buffer.write(data)
    stream.buffer.flush()

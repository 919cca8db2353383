"""Parses the values of arguments: NAME=VALUE pairs, numbers, and text that may come from a file or stdin."""

from __future__ import annotations

import os
import sys
from collections.abc import Iterable
from pathlib import Path

import click

from ringrift_cluster.cli.core.exit_codes import EXIT_USAGE, fail
from ringrift_cluster.errors import describe_read_error


def parse_name_value_pair(text: str, option: str) -> tuple[str, str]:
    """Split `name=value`, or exit with a usage error if the text has another form."""
    name, equals, value = text.partition("=")
    if not equals or not name:
        raise fail(f"invalid value for {option}: {text!r}; expected NAME=VALUE.", EXIT_USAGE)
    return name, value


def parse_name_value_pairs(texts: Iterable[str] | None, option: str) -> dict[str, str]:
    """Parse several NAME=VALUE texts, or exit with a usage error if one is invalid or a name has two values."""
    values: dict[str, str] = {}
    for text in texts or ():
        name, value = parse_name_value_pair(text, option)
        if values.setdefault(name, value) != value:
            raise fail(f"{option} {name} is given twice with different values; specify it once.", EXIT_USAGE)
    return values


def parse_numeric_argument(text: str) -> float:
    """Parse a numeric argument in any common notation."""
    from executors.text import numbers

    try:
        return float(numbers.parse_finite_number(text))
    except ValueError as error:
        raise click.BadParameter(f"{text!r} {error}.") from error


def read_text_argument(value: str) -> str:
    """Return inline text, the content of @FILE, or stdin for `-`. Exit with a usage error if reading fails.

    The @ is optional if the file name does not look like JSON.
    """
    from executors.text import files as text_files

    is_inline = not value.startswith("@") and any(character in value for character in '{["')
    name = "the text" if is_inline else value.removeprefix("@")
    try:
        if value == "-":
            return text_files.read_stream(sys.stdin.buffer)
        return text_files.decode_text(os.fsencode(value)) if is_inline else text_files.read(Path(name).expanduser())
    except (OSError, text_files.InvalidTextError) as error:
        source = "stdin" if value == "-" else name
        raise fail(f"cannot read {source} ({describe_read_error(error)}).", EXIT_USAGE) from error

"""Formats durations, sizes, counts and names for human-readable output."""

from __future__ import annotations

import re
from typing import Self
from unicodedata import category

from ringrift_cluster.cli.render.styles import Styled
from statemachine.clock import ClusterClock
from statemachine.types import HEX

#: The words that the cluster puts before a program's error message.
ERROR_PREAMBLE = (
    r"^(attempt \d+ of \d+ failed: |all \d+ attempts failed; the last one said: )?(the program exited with code \d+: )?"
)


class Quantity(str):
    """A formatted number with its unit. Tables right-align these values."""

    __slots__ = ()


class Abbreviated(str):
    """A text with a short form, which tables show on a terminal."""

    __slots__ = ("short_form",)
    short_form: str

    def __new__(cls, text: str, short_form: str) -> Self:
        abbreviated = super().__new__(cls, escape_to_one_line(text))
        abbreviated.short_form = escape_to_one_line(short_form)
        return abbreviated


def summarize_error(error: str) -> Abbreviated:
    """Return the first line of an error for a table. Its short form starts with the program's own message."""
    first_line = get_first_line(error)
    return Abbreviated(first_line, first_line and re.sub(ERROR_PREAMBLE, "", first_line))


def escape_to_one_line(text: str) -> str:
    """Escape line breaks and other control characters, so that grep and tail see the text as one line."""
    return escape_control_characters(text, "")


def get_first_line(error: str) -> str:
    """Return the first line of an error, which states its cause. A traceback may follow it."""
    return error.strip().partition("\n")[0].rstrip()


def escape_control_characters(text: str, allowed: str) -> str:
    """Escape all control characters in the text except those in `allowed`."""
    if text.isprintable() or (allowed and text.replace(allowed, "").isprintable()):
        return text
    if isinstance(text, Styled):
        return Styled(*((escape_control_characters(part, allowed), style) for part, style in text.parts))
    return "".join(
        char if char in allowed or not category(char).startswith(("C", "Zl", "Zp")) else ascii(char)[1:-1]
        for char in text
    )


def format_duration(ms: float) -> Quantity:
    """Format a duration with a suitable unit: 45 s, 12 min, 3.5 h or 2.1 d."""
    seconds = ms / 1000
    if seconds < 0:
        return Quantity("-")
    if seconds < 120:
        return Quantity(f"{seconds:.0f} s")
    if seconds < 7_200:
        return Quantity(f"{seconds / 60:.0f} min")
    if seconds < 172_800:
        return Quantity(f"{seconds / 3600:.1f} h")
    return Quantity(f"{seconds / 86_400:.1f} d")


def format_time_ago(at_ms: int, now_ms: int) -> Quantity:
    """Format the time elapsed since a wall clock timestamp. Return an empty string for 0, which means unset."""
    return format_age(at_ms, ClusterClock(now_ms))


def format_age(at_ms: int, clock: ClusterClock) -> Quantity:
    """Format the real time since a cluster clock timestamp. Return an empty string for 0, which means unset."""
    return format_elapsed_time(clock.compute_age_ms(at_ms)) if at_ms else Quantity("")


def format_elapsed_time(age_ms: int) -> Quantity:
    return Quantity(f"{format_duration(age_ms)} ago" if age_ms > 0 else "now")


def format_byte_size(count: float) -> Quantity:
    """Format a number of bytes with a binary unit, such as MiB."""
    for unit in ("B", "KiB", "MiB", "GiB"):
        if count < 1024:
            return Quantity(f"{count:.0f} {unit}" if unit == "B" else f"{count:.1f} {unit}")
        count /= 1024
    return Quantity(f"{count:.1f} TiB")


def shorten_digest(name: str) -> str:
    """Shorten the digest in a model or player name to 12 digits, and keep any @ suffix."""
    head, at, rest = name.partition("@")
    return (head[:12] if re.fullmatch(HEX, head) else head) + at + rest


def format_key_values(values: dict[str, int] | dict[str, str]) -> str:
    """Format a mapping as `name=value` pairs on one line."""
    return escape_to_one_line(" ".join(f"{name}={value}" for name, value in values.items()))

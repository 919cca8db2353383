"""Formats durations, sizes, counts and names for human-readable output."""

from __future__ import annotations

import re
from unicodedata import category

from statemachine.types import HEX


class Quantity(str):
    """A number with its unit, as people write it."""

    __slots__ = ()


def one_line(text: str) -> str:
    """Text on one line, with line breaks written as `\\n`, so that grep and tail find all of it."""
    return printable(text, "")


def printable(text: str, kept: str) -> str:
    """Text whose control characters are escaped, except those in `kept`."""
    if text.isprintable():
        return text
    return "".join(
        sign if sign in kept or not category(sign).startswith(("C", "Zl", "Zp")) else ascii(sign)[1:-1] for sign in text
    )


def span(ms: float) -> Quantity:
    """A duration with a fitting unit: 45 s, 12 min, 3.5 h, 2.1 d."""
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


def ago(at_ms: int, now_ms: int) -> Quantity:
    """How long ago a moment of the cluster clock was; empty for one that has not come, which is written as 0."""
    if not at_ms:
        return Quantity("")
    return Quantity(f"{span(now_ms - at_ms)} ago" if at_ms < now_ms else "now")


def many(count: int, one: str, more: str = "") -> str:
    """1 job, 2 jobs; `more` is a plural without s."""
    return f"{count} {one if count == 1 else more or f'{one}s'}"


def size(count: float) -> Quantity:
    """Bytes with a binary prefix."""
    for unit in ("B", "KiB", "MiB", "GiB"):
        if count < 1024:
            return Quantity(f"{count:.0f} {unit}" if unit == "B" else f"{count:.1f} {unit}")
        count /= 1024
    return Quantity(f"{count:.1f} TiB")


def short(name: str) -> str:
    """A model or a player by the first twelve digits of the sha256, with the part after an @."""
    head, at, rest = name.partition("@")
    return (head[:12] if re.fullmatch(HEX, head) else head) + at + rest


def pairs(values: dict[str, int] | dict[str, str]) -> str:
    """Names with their values, on one line."""
    return one_line(" ".join(f"{name}={value}" for name, value in values.items()))

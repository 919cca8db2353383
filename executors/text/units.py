"""Parses and formats sizes and durations with units, such as `8GiB` and `10m`, in settings and options."""

from __future__ import annotations

import math
import re
from typing import Literal, NamedTuple

from executors.text import numbers

_PLAIN_NUMBER = r"[0-9]+(?:\.[0-9]+)?"
_DURATION_PART = re.compile(rf"({_PLAIN_NUMBER})\s*([a-z]+)\s*")
#: The length of each unit in milliseconds, longest first, and its spellings. The first spelling is used for output.
_DURATION_UNITS = {
    86_400_000: ("d", "day", "days"),
    3_600_000: ("h", "hr", "hour", "hours"),
    60_000: ("m", "min", "minute", "minutes"),
    1_000: ("s", "sec", "second", "seconds"),
    1: ("ms",),
}
_MS_PER_UNIT = {spelling: unit_ms for unit_ms, spellings in _DURATION_UNITS.items() for spelling in spellings}
#: The units of sizes for output, largest first.
_BYTES_PER_UNIT = {"TiB": 2**40, "TB": 10**12, "GiB": 2**30, "GB": 10**9, "MiB": 2**20, "MB": 10**6, "KiB": 2**10}
#: Splits a size into its number and the letters of its unit. A bandwidth may end with "/s".
_SIZE = re.compile(r"(.*?)([a-z]*)(?-i:/s)?", re.IGNORECASE | re.DOTALL)
#: The parts of a unit, such as "g", "i" and "b".
_SIZE_UNIT = re.compile(r"(?:(?P<prefix>[kmgtpe])(?P<binary>i?))?(?P<suffix>bit|b?)")
_POWER_OF_PREFIX = {None: 0, "k": 1, "m": 2, "g": 3, "t": 4, "p": 5, "e": 6}
_BITS_PER_BYTE = 8
_SIZE_EXPECTED = "expected a number of bytes or a size such as 500GB or 8GiB"


class ParsedSize(NamedTuple):
    """A size as written. The caller multiplies the two fields, and decides how to round a fraction of a byte."""

    amount: float
    bytes_per_unit: float


def parse_duration_seconds(text: str) -> float:
    """Convert a duration such as `90`, `90s`, `10m`, `1h30m` or `1d` to seconds, ignoring case. Raises ValueError."""
    if re.fullmatch(_PLAIN_NUMBER, text.strip()):
        return float(text)
    return parse_duration_ms(text) / 1000


def parse_duration_ms(text: str) -> float:
    """Convert a duration with units, such as `500ms`, `8h` or `1h30m`, to milliseconds. Raises ValueError."""
    remainder = text.strip().lower()
    total_ms = 0.0
    previous_unit_ms = math.inf
    while (part := _DURATION_PART.match(remainder)) and _MS_PER_UNIT.get(part[2], math.inf) < previous_unit_ms:
        previous_unit_ms = _MS_PER_UNIT[part[2]]
        total_ms += float(part[1]) * previous_unit_ms
        remainder = remainder[part.end() :]
    if remainder or previous_unit_ms == math.inf or not math.isfinite(total_ms):
        raise ValueError("expected a duration such as 90s, 10m or 2h")
    return total_ms


def format_exact_duration(duration_ms: int) -> str:
    """Format a duration in the largest unit that represents it exactly, such as `8h` or `90s`."""
    unit_ms = next(unit_ms for unit_ms in _DURATION_UNITS if duration_ms % unit_ms == 0)
    return f"{duration_ms // unit_ms}{_DURATION_UNITS[unit_ms][0]}"


def format_exact_size(size_bytes: int) -> str:
    """Format a size in the largest unit that represents it exactly, such as `8GiB` or `4GB`."""
    for unit, unit_bytes in _BYTES_PER_UNIT.items():
        if size_bytes % unit_bytes == 0:
            return f"{size_bytes // unit_bytes}{unit}"
    return f"{size_bytes}B"


def format_readable_duration(duration_ms: float) -> str:
    """Format a duration to the millisecond, such as `8 h 20 min`. The text parses back to the same duration."""
    remainder_ms = round(duration_ms)
    if not remainder_ms:
        return f"{duration_ms:.2g} ms" if duration_ms else "0"
    parts = []
    for unit in ("d", "h", "min", "s", "ms"):
        count, remainder_ms = divmod(remainder_ms, _MS_PER_UNIT[unit])
        if count:
            parts.append(f"{count} {unit}")
    return " ".join(parts)


def format_readable_size(size_bytes: int) -> str:
    """Format a size in a binary unit, such as `16 GiB`. A round decimal size has both forms: `14.9 GiB (16 GB)`.

    Only an exact number has no decimal place.
    """
    if size_bytes < 1024:
        return f"{size_bytes} B" if size_bytes else "0"
    unit = next(unit for unit in ("TiB", "GiB", "MiB", "KiB") if size_bytes >= _BYTES_PER_UNIT[unit])
    if size_bytes % _BYTES_PER_UNIT[unit] == 0:
        return f"{size_bytes // _BYTES_PER_UNIT[unit]} {unit}"
    text = f"{size_bytes / _BYTES_PER_UNIT[unit]:.1f} {unit}"
    for decimal_unit in ("TB", "GB", "MB"):
        if size_bytes % _BYTES_PER_UNIT[decimal_unit] == 0:
            return f"{text} ({size_bytes // _BYTES_PER_UNIT[decimal_unit]} {decimal_unit})"
    return text


def parse_size(text: str, *, base: Literal[1000, 1024]) -> ParsedSize:
    """Parse a size such as `4096`, `1,5GB`, `8 GiB` or `100Mbit/s`, ignoring the unit's case. Raises ValueError.

    `8GB` is always decimal and `8GiB` always binary. `base` decides the meaning of a unit of one letter, as in `8G`.
    """
    parts = _SIZE.fullmatch(text.strip())
    unit = _SIZE_UNIT.fullmatch(parts[2].lower()) if parts else None
    if parts is None or unit is None:
        raise ValueError(_SIZE_EXPECTED)
    amount = _parse_numeric_part_of_size(text, parts[1].strip(), base)
    if unit["binary"]:
        base = 1024
    elif unit["suffix"]:
        base = 1000
    bytes_per_unit = float(base ** _POWER_OF_PREFIX[unit["prefix"]])
    if unit["suffix"] == "bit":
        bytes_per_unit /= _BITS_PER_BYTE
    if amount < 0 or not math.isfinite(amount * bytes_per_unit):
        raise ValueError(_SIZE_EXPECTED)
    return ParsedSize(amount, bytes_per_unit)


def _parse_numeric_part_of_size(size: str, amount: str, base: int) -> float:
    """Parse the number in a size. Raises ValueError."""
    if re.fullmatch(_PLAIN_NUMBER, amount):
        return float(amount)
    number = numbers.parse_number(amount)
    if number is not None and number.unit and base != 1000:
        # In "8G B" the number has a unit of its own, which `numbers` would read as decimal in spite of `base`.
        raise ValueError(_SIZE_EXPECTED)
    try:
        return float(numbers.parse_finite_number(amount))
    except ValueError as error:
        raise ValueError(f"{size!r} {error}") from error

"""Parses sizes and durations with units, such as `8GiB` and `10m`, in node settings and command-line options."""

from __future__ import annotations

import math
import re
from typing import Literal, NamedTuple

from executors.text import numbers

_PLAIN_NUMBER = r"[0-9]+(?:\.[0-9]+)?"
_DURATION = re.compile(rf"({_PLAIN_NUMBER})\s*([smhd]?)")
_SECONDS_PER_UNIT = {"": 1, "s": 1, "m": 60, "h": 3600, "d": 86_400}
#: Splits a size into its number and the letters of its unit. A bandwidth may end with "/s".
_SIZE = re.compile(r"(.*?)([a-z]*)(?-i:/s)?", re.IGNORECASE | re.DOTALL)
#: The parts of a unit, such as "g", "i" and "b". Releases up to 0.4.0 accepted a doubled "b" in `--needs`.
_SIZE_UNIT = re.compile(r"(?:(?P<prefix>[kmgtpe])(?P<binary>i?))?(?P<suffix>bit|b{0,2})")
_POWER_OF_PREFIX = {None: 0, "k": 1, "m": 2, "g": 3, "t": 4, "p": 5, "e": 6}
_BITS_PER_BYTE = 8
_SIZE_EXPECTED = "expected a number of bytes or a size such as 500GB or 8GiB"


class ParsedSize(NamedTuple):
    """A size as written. The caller multiplies the two fields, and decides how to round a fraction of a byte."""

    amount: float
    bytes_per_unit: float


def parse_duration_seconds(text: str) -> float:
    """Convert a duration such as `90`, `90s`, `10m`, `2h` or `1d` to seconds, ignoring case. Raises ValueError."""
    match = _DURATION.fullmatch(text.strip().lower())
    if match is None:
        raise ValueError("expected a duration such as 90s, 10m or 2h")
    return float(match[1]) * _SECONDS_PER_UNIT[match[2]]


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

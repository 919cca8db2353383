"""Parses and formats sizes and durations, such as `8GiB` and `10min`, for every interface."""

from __future__ import annotations

import math
import re
from decimal import Decimal

from executors.text import numbers
from statemachine.quantities import Quantity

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
#: The units in which an error repeats a number that lacks one.
_SUGGESTED_UNITS = {"duration": ("ms", "s", "min", "h", "d"), "size": ("B", "MiB", "GiB")}


class AmbiguousUnitError(ValueError):
    """A unit has two meanings. The message shows a spelling for each."""


def parse_quantity(given: str | float, quantity: Quantity, *, is_integer: bool = False) -> float:
    """Convert a number, or text with or without a unit, to a number in the unit of `quantity`.

    Raises ValueError if the text is invalid or ambiguous, or if a number without a unit is outside the range.
    """
    number = _parse_plain_number(given) if isinstance(given, str) else given
    if number is not None:
        _check_range(number, quantity)
        return int(number) if is_integer and number % 1 == 0 else number
    amount = parse_duration_ms(str(given)) if quantity.dimension == "duration" else parse_size_bytes(str(given))
    number = amount / quantity.unit
    if is_integer and number and not round(number):
        raise ValueError(f"the smallest value other than 0 is {format_readable_quantity(1, quantity)}")
    return round(number) if is_integer else number


def _parse_plain_number(text: str) -> float | None:
    """Return the value of a number without a unit, or None for other text. Raises ValueError."""
    number = numbers.parse_number(text)
    if number is None or number.unit:
        return None
    try:
        value = numbers.parse_finite_number(text)
    except ValueError as error:
        raise ValueError(f"it {error}") from None
    if value < 0:
        raise ValueError("it must not be negative")
    return value


def is_usual_number(number: float, quantity: Quantity) -> bool:
    """Return whether a number needs no unit. A negative or infinite number is left to the field's own bounds."""
    is_in_range = quantity.minimum <= number * quantity.unit <= (quantity.maximum or math.inf)
    return is_in_range or not 0 < number < 2**64


def _check_range(number: float, quantity: Quantity) -> None:
    if is_usual_number(number, quantity):
        return
    digits = _format_decimal(number)
    if number * quantity.unit < quantity.minimum:
        bound = f"at least {format_readable_quantity(quantity.minimum / quantity.unit, quantity)}"
        spellings = [digits + unit for unit in _SUGGESTED_UNITS[quantity.dimension]]
        if quantity.unit > 1:
            del spellings[0]
    else:
        bound = f"at most {format_readable_quantity((quantity.maximum or 0) / quantity.unit, quantity)}"
        spellings = [digits + _SUGGESTED_UNITS[quantity.dimension][0]]
    raise ValueError(
        f"that means {format_readable_quantity(number, quantity)}, but a number without a unit must be {bound}; "
        f"write it with a unit: {', '.join(spellings)}"
    )


def _format_decimal(number: float) -> str:
    """Format a number without an exponent, which a duration cannot have."""
    return f"{Decimal(str(number)).normalize():f}"


def parse_duration_ms(text: str) -> float:
    """Convert a duration with units, such as `500ms`, `8h` or `1h30m`, to milliseconds. Raises ValueError."""
    if ambiguous := re.fullmatch(rf"({_PLAIN_NUMBER})\s*M", text.strip()):
        millions = _format_decimal(float(Decimal(ambiguous[1]) * 10**6))
        raise AmbiguousUnitError(f"M can mean minutes or millions; write {ambiguous[1]}min or {millions}ms")
    remainder = text.strip().lower()
    total_ms = 0.0
    previous_unit_ms = math.inf
    while (part := _DURATION_PART.match(remainder)) and _MS_PER_UNIT.get(part[2], math.inf) < previous_unit_ms:
        previous_unit_ms = _MS_PER_UNIT[part[2]]
        total_ms += float(part[1]) * previous_unit_ms
        remainder = remainder[part.end() :]
    if remainder or previous_unit_ms == math.inf or not math.isfinite(total_ms):
        raise ValueError("expected a duration such as 90s, 10min or 2h")
    return total_ms


def parse_size_bytes(text: str) -> float:
    """Convert a size such as `1,5GB`, `8 GiB` or `100Mbit/s` to bytes, ignoring the unit's case. Raises ValueError."""
    parts = _SIZE.fullmatch(text.strip())
    unit = _SIZE_UNIT.fullmatch(parts[2].lower()) if parts else None
    if parts is None or unit is None:
        raise ValueError(_SIZE_EXPECTED)
    digits = parts[1].strip()
    number = float(digits) if re.fullmatch(_PLAIN_NUMBER, digits) else _parse_plain_number(digits)
    if number is None:
        raise ValueError(_SIZE_EXPECTED)
    if unit["prefix"] and not (unit["binary"] or unit["suffix"]):
        stem = digits + unit["prefix"].upper()
        raise AmbiguousUnitError(f"a unit of one letter is ambiguous; write {stem}iB (binary) or {stem}B (decimal)")
    size_bytes = number * float((1024 if unit["binary"] else 1000) ** _POWER_OF_PREFIX[unit["prefix"]])
    if not math.isfinite(size_bytes):
        raise ValueError(_SIZE_EXPECTED)
    return size_bytes / _BITS_PER_BYTE if unit["suffix"] == "bit" else size_bytes


def format_exact_quantity(number: float, quantity: Quantity) -> str:
    """Format a positive number in the unit of `quantity` as text with a unit, to the millisecond or the byte."""
    amount = max(round(number * quantity.unit), 1)
    return format_exact_duration(amount) if quantity.dimension == "duration" else format_exact_size(amount)


def format_readable_quantity(number: float, quantity: Quantity) -> str:
    """Format a number in the unit of `quantity` in readable units, such as `8 h 20 min` or `16 GiB`."""
    amount = number * quantity.unit
    return format_readable_duration(amount) if quantity.dimension == "duration" else format_readable_size(round(amount))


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

"""Decides which spellings of a duration or a size are ambiguous or implausible, and what to write instead.

Such a spelling keeps the meaning that its command has always given it, so the result is a warning and never an error.
"""

from __future__ import annotations

import math
import string
from collections.abc import Iterable
from decimal import Decimal
from enum import Enum
from typing import NamedTuple

from executors.text import numbers, units

_SECOND, _MINUTE, _HOUR, _DAY = 1_000, 60_000, 3_600_000, 86_400_000
_KIB, _MIB, _GIB, _PIB = 2**10, 2**20, 2**30, 2**50
#: The one-letter units of sizes, smallest first.
_SIZE_PREFIXES = ("K", "M", "G", "T", "P", "E")
#: A larger number is unlikely to be a count of minutes, hours or days.
_MAX_COUNT_OF_LONG_UNITS = 120
_MAX_SUGGESTIONS = 3


class Dimension(Enum):
    DURATION = "duration"
    SIZE = "size"


class UnitValue(NamedTuple):
    """A duration or a size, as a user wrote it and as the command interpreted it."""

    #: The path of the field, or the option.
    name: str
    dimension: Dimension
    written: str
    #: Milliseconds or bytes.
    amount: float
    #: If the field accepts only plain numbers, the milliseconds or bytes that the number 1 stands for.
    fixed_unit: int = 0


class Doubt(NamedTuple):
    """The reason to warn about a value."""

    #: False if the spelling is clear, but the amount is implausible.
    is_ambiguous: bool
    #: Spellings of the amounts that the user may have meant, most likely first. None of them causes a warning.
    suggestions: list[str]


class _Range(NamedTuple):
    """The plausible amounts of a field, in milliseconds or bytes."""

    minimum: float
    #: The minimum for a plain number, whose author may have assumed a larger unit.
    minimum_without_unit: float
    maximum: float = math.inf


_ANY_DURATION = _Range(0, 0)
_SHORT_DURATION = _Range(100, 100)
_USUAL_DURATION = _Range(100, _SECOND)
_LONG_DURATION = _Range(_SECOND, 10 * _SECOND)
_TOKEN_LIFETIME = _Range(_SECOND, _MINUTE)
_USUAL_SIZE = _Range(_MIB, _MIB, _PIB)
_RANGES_BY_FIELD = {
    **dict.fromkeys(("backoff_ms", "backoff_cap_ms", "delay_ms", "cap_ms", "push_after_ms"), _ANY_DURATION),
    **dict.fromkeys(("notice_every_s", "progress_every_s", "fresh_within_s"), _ANY_DURATION),
    **dict.fromkeys(("heartbeat_ms", "collect_ms", "grace_ms"), _SHORT_DURATION),
    **dict.fromkeys(("timeout_ms", "hung_floor_ms", "idle_ms", "scrub_ms", "store_audit_ms"), _LONG_DURATION),
    **dict.fromkeys(("work_ms", "dead_peer_ms", "token_ms", "pause_after"), _LONG_DURATION),
    **dict.fromkeys(("--expires", "--expires-s"), _TOKEN_LIFETIME),
    "--gpu-hours": _Range(_MINUTE, 0, 1_000_000 * _HOUR),
    "store_bytes": _Range(_MIB, _MIB),
    "transfer_bytes_per_s": _Range(_KIB, 10 * _KIB),
}


def format_amount(dimension: Dimension, amount: float) -> str:
    """Format milliseconds or bytes in readable units, such as `8 h 20 min` or `16 GiB`."""
    if dimension is Dimension.DURATION:
        return units.format_readable_duration(amount)
    return units.format_readable_size(round(amount))


def describe_doubt(value: UnitValue) -> str:
    """Return the warning about an ambiguous or implausible value, or an empty string."""
    doubt = find_doubt(value)
    if doubt is None:
        return ""
    separator = " " if value.name.startswith("-") else "="
    meaning = f"{value.name}{separator}{value.written} means {format_amount(value.dimension, value.amount)}"
    *others, last = doubt.suggestions
    choices = f"{', '.join(others)} or {last}" if others else last
    if not doubt.is_ambiguous:
        return f"{meaning}, which is unlikely to be intended; did you mean {choices}?"
    if value.dimension is Dimension.DURATION:
        return f"{meaning} here, but M is minutes in some commands and millions in others; write {choices}"
    return f"{meaning} here, but a one-letter unit is binary in some commands and decimal in others; write {choices}"


def find_doubt(value: UnitValue) -> Doubt | None:
    """Return the reason to warn about a value, or None. The amount 0, which usually disables a feature, is accepted."""
    if not 0 < value.amount < math.inf:
        return None
    plausible = _find_plausible_range(value)
    count, unit = _split_spelling(value)
    minimum = plausible.minimum if unit else plausible.minimum_without_unit
    if not minimum <= value.amount <= plausible.maximum:
        guesses = _guess_intended_spellings(value, count)
        spellings = [(spelling, amount) for spelling, amount in guesses if amount != value.amount]
        suggestions = _select_suggestions(value, plausible, spellings)
        fallback = "1min" if value.dimension is Dimension.DURATION else "1GiB"
        return Doubt(False, suggestions or ["1" if value.fixed_unit else fallback])
    suggestions = _select_suggestions(value, plausible, _list_possible_meanings(value, count, unit))
    return Doubt(True, suggestions) if suggestions else None


def _find_plausible_range(value: UnitValue) -> _Range:
    # The field of a map, such as `timeout_ms.training`, is not the last step of the path.
    steps = value.name.split(".")
    for step in reversed(steps):
        if step in _RANGES_BY_FIELD:
            return _RANGES_BY_FIELD[step]
    if value.dimension is Dimension.SIZE:
        return _USUAL_SIZE
    return _USUAL_DURATION if any(step.endswith("_ms") for step in steps) else _SHORT_DURATION


def _split_spelling(value: UnitValue) -> tuple[Decimal, str]:
    """Return the number and the unit as written. A spelling with several units counts as milliseconds."""
    text = value.written.strip().removesuffix("/s")
    digits = text.rstrip(string.ascii_letters)
    number = numbers.parse_number(digits)
    if number is None:
        return Decimal(round(value.amount)), "ms"
    return number.exact_value, text.removeprefix(digits)


def _list_possible_meanings(value: UnitValue, count: Decimal, unit: str) -> list[tuple[str, float]]:
    """Return a clear spelling and the amount for each meaning of an ambiguous unit. Other units have none."""
    if value.dimension is Dimension.DURATION:
        if unit != "M":
            return []
        amounts = (float(count * _MINUTE), value.amount)
        return [(units.format_readable_duration(amount).replace(" ", ""), amount) for amount in amounts]
    prefix = unit.upper()
    if prefix not in _SIZE_PREFIXES:
        return []
    power = _SIZE_PREFIXES.index(prefix) + 1
    return _spell_in_units(count, {f"{prefix}iB": 1024**power, f"{prefix}B": 1000**power})


def _guess_intended_spellings(value: UnitValue, count: Decimal) -> list[tuple[str, float]]:
    """Return the written number in the units that its author may have assumed, with the resulting amounts."""
    if value.dimension is Dimension.DURATION:
        long_units = {"min": _MINUTE, "h": _HOUR, "d": _DAY} if count <= _MAX_COUNT_OF_LONG_UNITS else {}
        return _spell_in_units(count, {"s": _SECOND, **long_units})
    if count >= _MIB:
        return _spell_in_units(count, {"B": 1})
    if value.fixed_unit:
        return [(_format_number(count), float(count * value.fixed_unit))]
    return _spell_in_units(count, {"GiB": _GIB, "MiB": _MIB} if count < _KIB else {"MiB": _MIB})


def _spell_in_units(count: Decimal, amounts_by_unit: dict[str, int]) -> list[tuple[str, float]]:
    return [(f"{_format_number(count)}{unit}", float(count * amount)) for unit, amount in amounts_by_unit.items()]


def _select_suggestions(value: UnitValue, plausible: _Range, spellings: Iterable[tuple[str, float]]) -> list[str]:
    """Return the first plausible spellings, in a form that the field accepts."""
    suggestions = []
    for spelling, amount in spellings:
        if not plausible.minimum <= amount <= plausible.maximum:
            continue
        if value.fixed_unit:
            suggestions.append(_format_number(Decimal(f"{amount / value.fixed_unit:.3g}")))
        else:
            suggestions.append(spelling)
    return list(dict.fromkeys(suggestions))[:_MAX_SUGGESTIONS]


def _format_number(number: Decimal) -> str:
    """Format a number without an exponent, which the parser of durations would refuse."""
    return f"{number.normalize():f}"

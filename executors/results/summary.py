"""Parses the values that a template's `summary` pattern captures: whole numbers as counts, the rest as metrics."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import NamedTuple

from executors.text import numbers
from statemachine.commands.work import AddWork
from statemachine.settings.templates import Template

#: Names that are always counts, so 256.0 and 12.5k become integers. Under other names, such values may be metrics.
COUNT_NAMES = frozenset({"games", "positions", "wins", "losses", "draws"})


class SummaryValues(NamedTuple):
    counts: dict[str, int]
    #: Plain numbers are normalized to Python notation. Other values, including numbers with a unit, are kept as
    #: printed.
    metrics: dict[str, str]


def parse_summary(groups: Mapping[str, str], required: Collection[str] = ()) -> SummaryValues:
    """Split a match's named groups into counts and metrics. `required` lists additional names that are counts."""
    parsed = {name: numbers.read(text) for name, text in groups.items()}
    # If the line contains a value such as 0,01, the comma in 1,234 may also be a decimal separator.
    has_decimal_comma = any(number.comma for number in parsed.values() if number)
    values = SummaryValues({}, {})
    for name, text in groups.items():
        number, count = parsed[name], numbers.parse_count(text)
        if count is not None and (name in COUNT_NAMES or name in required):
            values.counts[name] = count
        elif number is None or number.unit or (number.alternative and (has_decimal_comma or "." in text)):
            values.metrics[name] = text
        elif count is not None and number.digits.isdecimal():
            values.counts[name] = count
        else:
            values.metrics[name] = number.digits
    return values


def required_count_names(item: AddWork, template: Template) -> frozenset[str]:
    """Return the names of the counts that must be valid whole numbers if a work item's program prints them."""
    names = {*template.require_counts}
    if item.work_type == "selfplay":
        names.add("games")
    if item.params.get("participant_a") and item.params.get("participant_b"):
        names |= {"games", "wins", "draws", "losses"}
    return frozenset(names)


def describe_count_mismatch(counts: Mapping[str, int]) -> str:
    """Describe the mismatch if wins, draws and losses exceed the number of games. Otherwise return an empty string."""
    results = {name: counts[name] for name in ("wins", "draws", "losses") if name in counts}
    if "games" not in counts or sum(results.values()) <= counts["games"]:
        return ""
    return f"{' and '.join(f'{number} {name}' for name, number in results.items())} in {counts['games']} games"

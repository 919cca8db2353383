"""The figures in a line that a template's `summary` fits: whole numbers are counts, everything else metrics. Pure."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import NamedTuple

from executors.text import numbers
from statemachine.commands.work import AddWork
from statemachine.settings.templates import Template

#: These are always counted, so 256.0 and 12.5k are whole numbers there. Under other names they may be measured.
COUNTED = frozenset({"games", "positions", "wins", "losses", "draws"})


class Figures(NamedTuple):
    counts: dict[str, int]
    #: numbers in the notation of Python; others, and those with a unit, as they were printed
    metrics: dict[str, str]


def figures(groups: Mapping[str, str], required: Collection[str] = ()) -> Figures:
    """Read the named groups of a match. `required` are further names that are always counted."""
    read = {name: numbers.read(text) for name, text in groups.items()}
    # Beside 0,01 the comma of 1,234 may be a decimal sign as well.
    commas = any(number.comma for number in read.values() if number)
    found = Figures({}, {})
    for name, text in groups.items():
        number, whole = read[name], numbers.count(text)
        if whole is not None and (name in COUNTED or name in required):
            found.counts[name] = whole
        elif number is None or number.unit or (number.otherwise and (commas or "." in text)):
            found.metrics[name] = text
        elif whole is not None and number.digits.isdecimal():
            found.counts[name] = whole
        else:
            found.metrics[name] = number.digits
    return found


def needed(item: AddWork, template: Template) -> frozenset[str]:
    """The counts without which a result of an item is refused, as far as they are printed."""
    found = {*template.require_counts}
    if item.work_type == "selfplay":
        found.add("games")
    if item.params.get("participant_a") and item.params.get("participant_b"):
        found |= {"games", "wins", "draws", "losses"}
    return frozenset(found)


def contradiction(counts: Mapping[str, int]) -> str:
    """What cannot all be true of the games that were counted; empty when it can."""
    results = {name: counts[name] for name in ("wins", "draws", "losses") if name in counts}
    if "games" not in counts or sum(results.values()) <= counts["games"]:
        return ""
    return f"{' and '.join(f'{number} {name}' for name, number in results.items())} in {counts['games']} games"

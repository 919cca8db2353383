"""Parses the values that a template's `summary` pattern captures: whole numbers as counts, the rest as metrics."""

from __future__ import annotations

import re
from collections.abc import Collection, Mapping
from typing import NamedTuple

from executors.text import numbers
from statemachine.commands.work import AddWork
from statemachine.settings.templates import Template

#: Names that are always counts, so 256.0 and 12.5k become integers. Under other names, such values may be metrics.
COUNT_NAMES = frozenset({"games", "positions", "wins", "losses", "draws"})
#: The name of the value that lists how many game pairs ended with 0, 0.5, 1, 1.5 and 2 points for player a.
PENTANOMIAL = "pentanomial"


class SummaryCountsAndMetrics(NamedTuple):
    counts: dict[str, int]
    #: Plain numbers are normalized to Python notation. Other values, including numbers with a unit, are kept as
    #: printed.
    metrics: dict[str, str]


def parse_summary_counts_and_metrics(
    groups: Mapping[str, str], required: Collection[str] = ()
) -> SummaryCountsAndMetrics:
    """Split a match's named groups into counts and metrics. `required` lists additional names that are counts."""
    parsed = {name: numbers.parse_number(text) for name, text in groups.items() if name != PENTANOMIAL}
    # If the line contains a value such as 0,01, the comma in 1,234 may also be a decimal separator.
    has_decimal_comma = any(number.comma for number in parsed.values() if number)
    values = SummaryCountsAndMetrics({}, {})
    for name, text in groups.items():
        number, count = parsed.get(name), numbers.parse_count(text)
        if name == PENTANOMIAL:
            values.metrics[name] = text
        elif count is not None and (name in COUNT_NAMES or name in required):
            values.counts[name] = count
        elif number is None or number.unit or (number.alternative and (has_decimal_comma or "." in text)):
            values.metrics[name] = text
        elif count is not None and number.digits.isdecimal():
            values.counts[name] = count
        else:
            values.metrics[name] = number.digits
    return values


def parse_pentanomial_counts(text: str, counts: Mapping[str, int]) -> tuple[tuple[int, ...], dict[str, int]]:
    """Parse five pair counts, such as `[1, 20, 41, 22, 0]`, and return them with the game counts that they imply.

    Pair counts do not show whether a pair with one point was two draws or a win and a loss. It counts as two draws
    unless `counts` shows otherwise. Raises ValueError if the text is invalid or contradicts `counts`.
    """
    parts = re.split(r"[\s,;/|]+", text.strip().strip("[](){}").strip())
    if len(parts) != 5 or not all(part.isdecimal() and len(part) < 10 for part in parts):
        raise ValueError(f"the {PENTANOMIAL} value {text[:80]!r} is not a list of five whole numbers")
    pairs = tuple(map(int, parts))
    wins, losses = pairs[3] + 2 * pairs[4], pairs[1] + 2 * pairs[0]
    draws = 2 * sum(pairs) - wins - losses
    split_pairs = max(
        counts.get("wins", 0) - wins, counts.get("losses", 0) - losses, (draws - counts.get("draws", draws)) // 2, 0
    )
    split_pairs = min(split_pairs, pairs[2])
    implied = {
        "games": 2 * sum(pairs),
        "wins": wins + split_pairs,
        "draws": draws - 2 * split_pairs,
        "losses": losses + split_pairs,
    }
    if wrong_counts := [
        f"{counts[name]} {name}" for name, count in implied.items() if counts.get(name, count) != count
    ]:
        raise ValueError(f"the pair counts {' '.join(parts)} contradict the reported {' and '.join(wrong_counts)}")
    return pairs, {**counts, **implied}


def get_strictly_validated_count_names(item: AddWork, template: Template) -> frozenset[str]:
    """Return the names of the counts that must be valid whole numbers if a work item's program prints them."""
    names = {*template.require_counts}
    if item.work_type == "selfplay":
        names.add("games")
    if item.params.get("participant_a") and item.params.get("participant_b"):
        names |= {"games", "wins", "draws", "losses"}
    return frozenset(names)


def describe_game_count_mismatch(counts: Mapping[str, int]) -> str:
    """Describe the mismatch if wins, draws and losses exceed the number of games. Otherwise return an empty string."""
    results = {name: counts[name] for name in ("wins", "draws", "losses") if name in counts}
    if "games" not in counts or sum(results.values()) <= counts["games"]:
        return ""
    return f"{' and '.join(f'{number} {name}' for name, number in results.items())} in {counts['games']} games"

"""Extracts loss values from a training job's printed lines and from the rows of its metrics files. No I/O.

A line such as `Epoch [3/20], Train Loss: 0.71, Val Loss: 0.80` yields `train_loss` and `val_loss` at step 3. A name is
treated as a loss if it contains "loss" and is not a setting such as `loss_weight`. On a line that mentions a loss, a
component such as `policy 0.31` is also treated as a loss.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Mapping
from typing import Any, NamedTuple

from msgspec import Struct

from executors.jobs.output_patterns import MAX_LINE_CHARS
from executors.text import numbers
from statemachine.types import MAX_COUNT

#: The maximum length of a loss name.
MAX_NAME_CHARS = 64
#: The maximum nesting depth searched in a JSON row.
MAX_DEPTH = 4
#: The names of training progress counters, most fine-grained first.
COUNTERS = ("step", "iteration", "batch", "update", "epoch", "sample")

_WORDS = "train(?:ing)?|val(?:id(?:ation)?)?|eval|test|policy|value|total|avg|average|mean|actor|critic|entropy|aux"
_NUMBER = r"(?P<value>[-+]?(?:\d[\d.,_']*|[.,]\d+)(?:[eE][-+]?\d+)?|[-+]?(?:nan|inf(?:inity)?)\b)(?![\w%])"
#: The separator between a name and its value, such as `=`, `: ` or `': tensor(`.
_SEPARATOR = r"""["'\])]{0,2}\s*(?:[:=]|is\b)?\s*(?:[\w.]+\()?"""
_LOSS = re.compile(
    rf"(?<![\w./-])(?P<name>(?:(?:{_WORDS})[ -]){{0,3}}[\w./]*loss(?![a-z])[\w./]*){_SEPARATOR}{_NUMBER}", re.IGNORECASE
)
_PART = re.compile(rf"\b(?P<name>policy|value|total|actor|critic|entropy){_SEPARATOR}{_NUMBER}", re.IGNORECASE)
_COUNTER = re.compile(
    r"\b(?:global[ _]?|num[ _]?|total[ _]?)?(?P<name>step|iter(?:ation)?|batch|update|epoch|sample)s?"
    r"""\b["']?[\s:=#(\[]{0,4}(?P<value>\d[\d,._']*)""",
    re.IGNORECASE,
)
_LOSS_WORD = re.compile(r"loss", re.IGNORECASE)
#: Names that are not loss curves: settings, and the baseline loss of a constant prediction.
_NO_LOSS = re.compile(
    r"losses|loss[_./-]?(?:weight|w$|scal|coef|fact|fn|func|type|ratio|thresh|clip)|^constant", re.IGNORECASE
)


class LossReport(NamedTuple):
    """The loss values and progress counters reported in one line or row."""

    losses: dict[str, float]
    counters: dict[str, int]


def mentions_loss(line: str) -> bool:
    return _LOSS_WORD.search(line) is not None


def parse_line(line: str) -> LossReport | None:
    """Extract the losses from a printed line, or return None if it has none."""
    line = line[:MAX_LINE_CHARS]
    if not mentions_loss(line):
        return None
    losses = dict(_parse_loss_pairs(_LOSS, line))
    # An integer after `value` or `total` is a count, not a loss.
    parts = {f"{name}_loss": value for name, value in _parse_loss_pairs(_PART, line) if not value.is_integer()}
    losses = {name: value for name, value in (parts | losses).items() if _is_loss_name(name)}
    return LossReport(losses, _extract_progress_counters(_COUNTER.findall(line))) if losses else None


def _parse_loss_pairs(pattern: re.Pattern[str], line: str) -> Iterator[tuple[str, float]]:
    for match in pattern.finditer(line):
        if (value := parse_loss_value(match["value"])) is not None:
            yield normalize_name(match["name"]), value


def parse_row(row: Mapping[str, Any]) -> LossReport | None:
    """Extract the losses from a JSON Lines object or a table row, or return None if it has none.

    The forms `{"tag": "loss/policy", "value": 0.3}` and `{"losses": {"policy": 0.3}}` are also supported.
    """
    leaves = dict(_flatten_nested_values(row))
    tag = row.get("tag")
    if isinstance(tag, str) and "value" in leaves:
        leaves[tag] = leaves.pop("value")
    losses = {
        normalize_name(name): value
        for name, raw_value in leaves.items()
        if _LOSS_WORD.search(name) and _is_loss_name(name) and (value := parse_loss_value(raw_value)) is not None
    }
    return LossReport(losses, _extract_progress_counters(leaves.items())) if losses else None


def parse_pattern_groups(groups: Mapping[str, str | None]) -> LossReport | None:
    """Extract the losses from the named groups of a template's pattern, or return None if there are none."""
    return parse_row({name: text for name, text in groups.items() if text})


def _flatten_nested_values(
    row: Mapping[str, Any], parent_name: str = "", depth: int = MAX_DEPTH
) -> Iterator[tuple[str, Any]]:
    """Yield the name and value of each leaf in nested objects. Leaves under `losses` get the suffix `_loss`."""
    for name, value in row.items():
        if isinstance(value, Mapping):
            if depth and name != "total":  # In a progress line, `total` holds target values.
                yield from _flatten_nested_values(value, name, depth - 1)
        elif isinstance(name, str):
            yield (f"{name}_loss" if _LOSS_WORD.match(parent_name) and not _LOSS_WORD.search(name) else name), value


def _extract_progress_counters(pairs: Iterable[tuple[str, Any]]) -> dict[str, int]:
    counters: dict[str, int] = {}
    for name, text in pairs:
        kind = next(
            (counter for counter in COUNTERS if re.fullmatch(rf"(?:.*_)?{counter[:4]}[a-z]*", name.lower())), ""
        )
        if kind and (count := numbers.parse_count(str(text))) is not None:
            counters.setdefault(kind, count)
    return counters


def _is_loss_name(name: str) -> bool:
    return _NO_LOSS.search(name) is None


def normalize_name(text: str) -> str:
    """Normalize a name for use as a curve name, such as `Train Loss` to `train_loss`."""
    return re.sub(r"[\s-]+", "_", text.strip(" ./-").lower())[:MAX_NAME_CHARS]


def parse_loss_value(value: object) -> float | None:
    """Convert a reported loss to a float, or return None if it is not a number."""
    if isinstance(value, bool) or not isinstance(value, int | float | str):
        return None
    try:
        if not isinstance(value, str):
            return float(value)
        parsed = numbers.read(value)
        if parsed is None or parsed.unit == "%":
            return None
        # A loss of 1,234 more likely has a decimal comma than a thousands separator.
        return float(parsed.alternative or parsed.exact_value)
    except (ValueError, OverflowError):
        return None


class StepCounter(Struct):
    """Derives a nondecreasing step number from a program's counters, which may restart, for example in each epoch."""

    #: The name of the tracked counter. Empty until the program reports a counter.
    counter: str = ""
    last: int = 0
    #: The total number of steps before the counter last restarted.
    before: int = 0

    def next(self, counters: Mapping[str, int]) -> int:
        """Return the step number for the next report."""
        self.counter = self.counter or next((name for name in COUNTERS if name in counters), "")
        if not self.counter:
            self.last += 1
        elif self.counter in counters:
            counter_value = counters[self.counter]
            if counter_value + self.before < self.last:
                self.before = self.last
            self.last = min(counter_value + self.before, MAX_COUNT)
        return self.last

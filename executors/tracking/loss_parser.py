"""Finds the losses that a training reports, in its printed lines and in the rows of its files. Pure.

A line such as `Epoch [3/20], Train Loss: 0.71, Val Loss: 0.80` gives `train_loss` and `val_loss` at step 3. A name
counts that says loss, and is no setting such as `loss_weight`; beside one that does, `policy 0.31` is a loss as well.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Mapping
from typing import Any, NamedTuple

from msgspec import Struct

from executors.jobs.output_patterns import MAX_LINE_CHARS
from executors.text import numbers
from statemachine.types import MAX_COUNT

#: characters of a name
MAX_NAME_CHARS = 64
#: how deep rows may be nested
DEPTH = 4
#: what counts on while a program trains, the finest first
COUNTERS = ("step", "iteration", "batch", "update", "epoch", "sample")

_WORDS = "train(?:ing)?|val(?:id(?:ation)?)?|eval|test|policy|value|total|avg|average|mean|actor|critic|entropy|aux"
_NUMBER = r"(?P<value>[-+]?(?:\d[\d.,_']*|[.,]\d+)(?:[eE][-+]?\d+)?|[-+]?(?:nan|inf(?:inity)?)\b)(?![\w%])"
#: between a name and its number: `=`, `: `, `': tensor(`
_LINK = r"""["'\])]{0,2}\s*(?:[:=]|is\b)?\s*(?:[\w.]+\()?"""
_LOSS = re.compile(
    rf"(?<![\w./-])(?P<name>(?:(?:{_WORDS})[ -]){{0,3}}[\w./]*loss(?![a-z])[\w./]*){_LINK}{_NUMBER}", re.IGNORECASE
)
_PART = re.compile(rf"\b(?P<name>policy|value|total|actor|critic|entropy){_LINK}{_NUMBER}", re.IGNORECASE)
_COUNTER = re.compile(
    r"\b(?:global[ _]?|num[ _]?|total[ _]?)?(?P<name>step|iter(?:ation)?|batch|update|epoch|sample)s?"
    r"""\b["']?[\s:=#(\[]{0,4}(?P<value>\d[\d,._']*)""",
    re.IGNORECASE,
)
_ANY = re.compile(r"loss", re.IGNORECASE)
#: settings, and the loss of a constant guess, which is no course
_NO_LOSS = re.compile(
    r"losses|loss[_./-]?(?:weight|w$|scal|coef|fact|fn|func|type|ratio|thresh|clip)|^constant", re.IGNORECASE
)


class LossReport(NamedTuple):
    """What one line says: losses, and how far the program is, by counter."""

    losses: dict[str, float]
    counters: dict[str, int]


def speaks_of_losses(line: str) -> bool:
    return _ANY.search(line) is not None


def in_line(line: str) -> LossReport | None:
    """The losses in a printed line; None when it has none."""
    line = line[:MAX_LINE_CHARS]
    if not speaks_of_losses(line):
        return None
    losses = dict(_found(_LOSS, line))
    # A whole number after `value` or `total` is a count.
    parts = {f"{name}_loss": value for name, value in _found(_PART, line) if not value.is_integer()}
    losses = {name: value for name, value in (parts | losses).items() if _is_loss(name)}
    return LossReport(losses, _counters(_COUNTER.findall(line))) if losses else None


def _found(pattern: re.Pattern[str], line: str) -> Iterator[tuple[str, float]]:
    for match in pattern.finditer(line):
        if (value := number(match["value"])) is not None:
            yield name_of(match["name"]), value


def in_row(row: Mapping[str, Any]) -> LossReport | None:
    """The losses in an object of JSON lines, or in a row of a table; None when it has none.

    `{"tag": "loss/policy", "value": 0.3}` is understood as well, and `{"losses": {"policy": 0.3}}`.
    """
    leaves = dict(_leaves(row))
    tag = row.get("tag")
    if isinstance(tag, str) and "value" in leaves:
        leaves[tag] = leaves.pop("value")
    losses = {
        name_of(name): value
        for name, found in leaves.items()
        if _ANY.search(name) and _is_loss(name) and (value := number(found)) is not None
    }
    return LossReport(losses, _counters(leaves.items())) if losses else None


def in_groups(groups: Mapping[str, str | None]) -> LossReport | None:
    """The losses in the named groups of a template's pattern; None when it has none."""
    return in_row({name: text for name, text in groups.items() if text})


def _leaves(row: Mapping[str, Any], above: str = "", depth: int = DEPTH) -> Iterator[tuple[str, Any]]:
    """The values of nested objects by their own name; below `losses` each one is a loss."""
    for name, value in row.items():
        if isinstance(value, Mapping):
            if depth and name != "total":  # the targets of a progress line
                yield from _leaves(value, name, depth - 1)
        elif isinstance(name, str):
            yield (f"{name}_loss" if _ANY.match(above) and not _ANY.search(name) else name), value


def _counters(found: Iterable[tuple[str, Any]]) -> dict[str, int]:
    counters: dict[str, int] = {}
    for name, text in found:
        kind = next((one for one in COUNTERS if re.fullmatch(rf"(?:.*_)?{one[:4]}[a-z]*", name.lower())), "")
        if kind and (count := numbers.count(str(text))) is not None:
            counters.setdefault(kind, count)
    return counters


def _is_loss(name: str) -> bool:
    return _NO_LOSS.search(name) is None


def name_of(text: str) -> str:
    """A name as curves have it: `Train Loss` is train_loss."""
    return re.sub(r"[\s-]+", "_", text.strip(" ./-").lower())[:MAX_NAME_CHARS]


def number(value: object) -> float | None:
    """A loss as it was written; None for what is no number."""
    if isinstance(value, bool) or not isinstance(value, int | float | str):
        return None
    try:
        if not isinstance(value, str):
            return float(value)
        found = numbers.read(value)
        if found is None or found.unit == "%":
            return None
        # A loss of 1,234 is rather a small number with a comma than a large one.
        return float(found.otherwise or found.exact)
    except (ValueError, OverflowError):
        return None


class Steps(Struct):
    """Makes one count that only grows of what a program says of how far it is, such as a step within each epoch."""

    #: the counter that is followed; empty while the program names none
    counter: str = ""
    last: int = 0
    #: what was counted before the counter began anew
    before: int = 0

    def next(self, counters: Mapping[str, int]) -> int:
        """The step of the next report."""
        self.counter = self.counter or next((name for name in COUNTERS if name in counters), "")
        if not self.counter:
            self.last += 1
        elif self.counter in counters:
            now = counters[self.counter]
            if now + self.before < self.last:
                self.before = self.last
            self.last = min(now + self.before, MAX_COUNT)
        return self.last

"""Extracts the losses from a training job's printed lines, and all scalars from the rows of its files. No I/O.

A line such as `Epoch [3/20], Train Loss: 0.71, Val Loss: 0.80` yields `train_loss` and `val_loss` at step 3. A number
is a loss only if the program calls it one: its name contains "loss" and is not a setting such as `loss_weight`, or it
is listed as a part of a loss, as in `losses: policy 0.3, value 0.2` and `loss 0.5 policy 0.3 value 0.2`. Leela Zero's
lines are recognized by their layout. A loss belongs to the data split that the line mentions last before it, so
`Train: loss 0.5 | Val: loss 0.9` yields `loss` and `val_loss`.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Mapping
from typing import Any, NamedTuple

from executors.jobs.output_patterns import MAX_LINE_CHARS
from executors.text import numbers
from executors.tracking.curve_names import (
    SPLIT_WORDS,
    add_data_split_prefix,
    detect_train_val_split,
    is_loss_name,
    normalize_curve_name,
)
from executors.tracking.steps import COUNTERS

#: Every line from which this module can read a loss contains one of these words, in any letter case.
LOSS_WORDS = ("loss", "policy=")
#: The maximum nesting depth searched in a JSON row.
MAX_DEPTH = 4
#: The names of columns whose value identifies the data split of a row.
SPLIT_COLUMNS = ("split", "phase", "mode", "stage", "set", "subset", "dataset", "type")

#: A word that is part of the name after it, unlike a value, a unit of time, a counter, a log level or "the".
_NAME_WORD = r"(?<!=)(?!(?:nan|inf|[mu]?s|sec|(?:step|iter|epoch)s?\d*|debug|info|warning|the)\b)[^\W\d_]\w*+[ -]"
#: A number ends with a digit, so that it excludes following punctuation. The atomic group prevents a partial match.
_NUMBER = (
    r"(?P<value>(?>[-+]?(?:\d(?:[\d.,_']*\d)?|[.,]\d+)(?:\.?[eE][-+]?\d+)?)|[-+]?(?:nan|inf(?:inity)?)\b)(?![\w%])"
)
#: The separator between a name and its value, such as `=`, `: `, `': '` or `': tensor(`.
_SEPARATOR = r"""["'\])]{0,2}\s*(?:[:=]|is\b)?\s*(?:[\w.]+\(|["'])?"""
_LOSS = re.compile(
    rf"(?<![\w./-])(?P<name>(?:{_NAME_WORD})*[\w./]*loss(?![a-z])[\w./]*(?: ?[(\[](?:{SPLIT_WORDS})[)\]])?)"
    rf"{_SEPARATOR}{_NUMBER}(?!\.[a-z])",
    re.IGNORECASE,
)
#: A single letter needs its separator, because `v1.5` is usually a version.
_PART_NAMES = "policy|value|total|actor|critic|entropy|mse|reg|aux|(?:pi?|v)(?=[:=])"
#: One entry of a list of parts. The list ends at the first other word, because any metric may follow it.
_PART = re.compile(
    rf"""[\s,;+"']*(?P<name>{_PART_NAMES}|{SPLIT_WORDS}){_SEPARATOR}{_NUMBER}""",
    re.IGNORECASE,
)
#: A part with any name, which counts only if the list goes on to a total, as in `loss = p:0.3 ent:0.2 total:0.5`.
_SUMMAND = re.compile(rf"[\s,]*(?P<name>[a-z]\w*)[:=]{_NUMBER}", re.IGNORECASE)
#: The heading of a list of parts, as in `losses: policy 0.3, value 0.2` or `loss: train 0.5, val 0.9`.
_LIST_HEADING = re.compile(r"""(?<![\w./-])loss(?:es)?\b["']?\s*[:=]?\s*[{(\[]?""", re.IGNORECASE)
#: The bracket between a loss and its parts, as in `loss 0.5 (policy 0.3, value 0.2)`.
_OPENING_BRACKET = re.compile(r"\s*[(\[]")
#: A part that follows its loss without a bracket. Other names, and numbers with a unit of time, are usually not losses.
_ADJACENT_PART = re.compile(
    rf"""[\s,;|+"'-]*(?P<name>policy|value|actor|critic){_SEPARATOR}{_NUMBER}(?! (?:ms|us|s|sec)\b)""", re.IGNORECASE
)
#: Leela Zero and its descendants print their losses without the word "loss".
_LEELA_LINE = re.compile(r"step \d++.{0,40} policy=.{0,120} total=")
_LEELA_PART = re.compile(rf" (?P<name>policy|value|mse|total)={_NUMBER}")
#: A word that labels the rest of a line, unlike the same word in a path or in a setting such as `test=0`.
_SPLIT_LABEL = re.compile(rf"""(?<![\w./-])(?:{SPLIT_WORDS})(?![\w/=-]|\.\w|["']:\s*[^\s{{])""", re.IGNORECASE)
#: After a slash or `per`, the word is the unit of a rate, as in `time/step 12 ms`.
_COUNTER = re.compile(
    r"(?<!time/)(?<!s/)(?<!sec/)(?<!per )\b(?:global[ _]?|num[ _]?|total[ _]?)?"
    r"(?P<name>step|iter(?:ation)?|batch|update|epoch|sample)s?"
    r"""\b["']?[\s:=#(\["']{0,4}(?P<value>\d[\d,._']*+)(?!\s?(?:ms|us|s)\b)""",
    re.IGNORECASE,
)
#: A counter in a line without losses. Settings such as `epochs 10`, `epoch=10` and `batch 64` do not match.
_HEADING_COUNTER = re.compile(r"\b(?:global_)?(?:step|iter(?:ation)?|update|epoch)[ :#(\[]{1,4}\d", re.IGNORECASE)
_COUNTER_COLUMN = re.compile(r"(?:.*[_/]|n)?(step|iter|batc|upda|epoc|samp)[a-z]*(?:_train)?")
_NO_COUNTER_COLUMN = re.compile(r"loss|per_|time[_/]|(?:^|_)(?:ms|s|sec|max)[_/]|size")
#: The position within an epoch, as in `[100/2000 (5%)]` or in a progress bar.
_POSITION = re.compile(r"[\[(|]\s*(?P<value>\d+)/\d+(?![\d/])")
_MATCH_RESULT = re.compile(rf"\b(?P<name>win|won|draw|tie)s?{_SEPARATOR}{_NUMBER}", re.IGNORECASE)
_LOSS_WORD = re.compile("loss", re.IGNORECASE)
_TABLE_ROW = re.compile(r"[|│]\s*([\w/ .-]{1,80})[|│]\s*(\S*)\s*[|│]\s*")
_HEADING = re.compile(rf"\W{{0,40}}({SPLIT_WORDS})(?: (?:results?|set|metrics))?\W{{0,40}}", re.IGNORECASE)
#: The key of the Hugging Face Trainer's final summary, whose `train_loss` is the mean over the whole run.
_RUN_SUMMARY = "train_runtime"


class LossReport(NamedTuple):
    """The values and progress counters reported in one line or row."""

    values: dict[str, float]
    counters: dict[str, int]
    #: The losses whose names the program did not print, and which are derived from their positions in the line.
    guessed_names: frozenset[str] = frozenset()
    #: Whether the counters were printed in an earlier line.
    has_counters_of_heading: bool = False


class _NamedNumber(NamedTuple):
    """A number and its name. `start` and `end` are the positions of both in their line."""

    start: int
    end: int
    name: str
    value: float


def mentions_loss(line: str) -> bool:
    return bool(_LOSS_WORD.search(line) or _LEELA_LINE.match(line))


def flatten_multiline_reports(lines: Iterable[str]) -> Iterator[str]:
    """Rewrite reports that span several lines so that each line can be parsed alone.

    A two-column table, as printed by Stable-Baselines3, becomes one line. A heading such as `Validation:` is prepended
    to the indented lines below it, and to the next line if it ends with a colon.
    """
    cells: list[str] = []
    heading, labels_next_line = "", False
    for line in lines:
        if row := _TABLE_ROW.fullmatch(line):
            if row[2]:
                cells.append(f"{row[1].strip()}={row[2]}")
            continue
        if cells:
            yield " ".join(cells)
            cells = []
        if match := _HEADING.fullmatch(line):
            heading, labels_next_line = match[1], line.rstrip().endswith(":")
            continue
        if not (labels_next_line or line[:1].isspace()):
            heading = ""
        labels_next_line = False
        yield f"{heading}: {line}" if heading else line
    if cells:
        yield " ".join(cells)


def parse_losses_from_line(line: str) -> LossReport | None:
    """Extract the losses from a printed line, or return None if it has none."""
    line = line[:MAX_LINE_CHARS]
    if not mentions_loss(line) or _RUN_SUMMARY in line:
        return None
    match_results = {result.name: result.value for result in _read_named_numbers(_MATCH_RESULT.finditer(line))}
    named_losses = [
        loss
        for loss in _read_named_numbers(_LOSS.finditer(line))
        if is_loss_name(loss.name) and not _is_count_of_lost_games(loss.name, loss.value, match_results)
    ]
    listed_parts = [
        part
        for heading in _LIST_HEADING.finditer(line)
        if not _is_inside_any(heading.start(), named_losses)
        for part in _read_listed_parts(line, heading.end())
    ]
    guessed_parts = [part for loss in named_losses for part in _guess_parts_of_loss(line, loss)]
    guessed_parts += _read_leela_parts(line)
    labels = list(_SPLIT_LABEL.finditer(line))
    all_losses = [*named_losses, *listed_parts, *guessed_parts]
    losses: dict[str, float] = {}
    guessed_names = set()
    for loss in all_losses:
        label = next((label for label in reversed(labels) if label.start() < loss.start), None)
        name = add_data_split_prefix(loss.name, detect_train_val_split(label[0]) if label else "")
        is_guess = loss in guessed_parts
        if label and name != loss.name:
            # In `val loss 0.9, aux loss 0.2`, the label may belong to the first loss alone.
            is_guess |= _is_inside_any(label.start(), named_losses)
        if loss in named_losses and name in losses and losses[name] != loss.value:
            # Two unlabelled values with the same name are probably of different splits.
            name, is_guess = f"{name}_2", True
        if name not in losses:
            losses[name] = loss.value
            if is_guess:
                guessed_names.add(name)
    if not losses:
        return None
    counters = _parse_step_and_epoch_counters(line, min(loss.start for loss in all_losses))
    return LossReport(losses, counters, frozenset(guessed_names))


def _read_named_numbers(matches: Iterable[re.Match[str]]) -> Iterator[_NamedNumber]:
    for match in matches:
        if (value := parse_loss_value(match["value"])) is not None:
            yield _NamedNumber(match.start("name"), match.end(), normalize_curve_name(match["name"]), value)


def _is_inside_any(position: int, losses: Iterable[_NamedNumber]) -> bool:
    return any(loss.start <= position < loss.end for loss in losses)


def _guess_parts_of_loss(line: str, loss: _NamedNumber) -> list[_NamedNumber]:
    """Return the parts that directly follow a loss, with or without brackets."""
    if bracket := _OPENING_BRACKET.match(line, loss.end):
        # Beside a loss, the entropy is usually a diagnostic of the policy.
        return [part for part in _read_parts(line, bracket.end()) if part.name != "entropy_loss"]
    parts = list(_read_parts(line, loss.end, _ADJACENT_PART))
    # Without a policy beside it, a value is usually the network's prediction.
    has_policy = any(part.name in ("policy_loss", "actor_loss") for part in parts)
    return parts if has_policy else []


def _read_listed_parts(line: str, position: int) -> list[_NamedNumber]:
    parts, summands = (list(_read_parts(line, position, pattern)) for pattern in (_PART, _SUMMAND))
    count = next((number for number, part in enumerate(summands, 1) if part.name == "total_loss"), 0)
    return summands[:count] if count > len(parts) else parts


def _read_leela_parts(line: str) -> list[_NamedNumber]:
    if not _LEELA_LINE.match(line):
        return []
    return [part._replace(name=f"{part.name}_loss") for part in _read_named_numbers(_LEELA_PART.finditer(line))]


def _read_parts(line: str, position: int, pattern: re.Pattern[str] = _PART) -> Iterator[_NamedNumber]:
    """Yield the parts of a loss that are listed from `position` on, with names such as `policy_loss`."""
    while match := pattern.match(line, position):
        position = match.end()
        if match["value"].isdecimal():
            continue  # A count, as in `losses: total 5`.
        for part in _read_named_numbers([match]):
            yield part._replace(name=f"{part.name}_loss")


def _is_count_of_lost_games(name: str, value: float, match_results: Mapping[str, float]) -> bool:
    """Return whether a value named `loss` is the number or share of lost games, given the wins and draws beside it."""
    if name != "loss" or not match_results:
        return False
    total = value + sum(match_results.values())
    return value.is_integer() or (len(match_results) > 1 and (abs(total - 1) < 0.02 or abs(total - 100) < 2))


def _parse_step_and_epoch_counters(line: str, first_loss_at: int) -> dict[str, int]:
    matches = list(_COUNTER.finditer(line))
    counters = _pop_progress_counters({match["name"].lower(): match["value"].rstrip(",.'") for match in matches[::-1]})
    if counters.keys() == {"epoch"} and (position := _POSITION.search(line, matches[0].end(), first_loss_at)):
        counters |= _pop_progress_counters({"batch": position["value"]})
    return counters


def parse_counters_of_heading(line: str) -> dict[str, int]:
    """Return the counters of a line such as `step 5100, lr 0.02`, whose losses follow on their own lines."""
    line = line[:MAX_LINE_CHARS]
    return _parse_step_and_epoch_counters(line, 0) if _HEADING_COUNTER.search(line) else {}


def parse_scalars_from_row(row: Mapping[str, Any], split: str = "") -> LossReport | None:
    """Extract all numbers from a JSON Lines object or a table row. Return None if it has no loss and no step counter.

    The forms `{"tag": "loss/policy", "value": 0.3}` and `{"losses": {"policy": 0.3}}` are also supported. `split`
    applies to values for which neither the name nor a column such as `phase` identifies a data split.
    """
    leaves = dict(_flatten_nested_values(row))
    if leaves.get(_RUN_SUMMARY, "") != "":
        return None
    tag = next((leaves[key] for key in ("tag", "metric", "name") if isinstance(leaves.get(key), str)), None)
    split = next(
        filter(None, (detect_train_val_split(str(leaves[key])) for key in SPLIT_COLUMNS if key in leaves)), split
    )
    counters = _pop_progress_counters(leaves)
    if tag and "value" in leaves:
        leaves[normalize_curve_name(tag)] = leaves.pop("value")
    scalars = {
        name: value
        for name, raw_value in leaves.items()
        # The `counts` of a progress line are not metrics, and a column without a name is the index of a data frame.
        if name and not name.startswith("counts/") and (value := parse_loss_value(raw_value)) is not None
    }
    match_results = {name: value for name, value in scalars.items() if name.removesuffix("s") in ("win", "draw")}
    if "loss" in scalars and _is_count_of_lost_games("loss", scalars["loss"], match_results):
        scalars["losses"] = scalars.pop("loss")
    if not scalars or not (counters or any(map(is_loss_name, scalars))):
        return None
    return LossReport({add_data_split_prefix(name, split): value for name, value in scalars.items()}, counters)


def _flatten_nested_values(row: Mapping[str, Any], depth: int = MAX_DEPTH) -> Iterator[tuple[str, Any]]:
    """Yield the curve name and value of each leaf in nested objects."""
    for key, value in row.items():
        name = normalize_curve_name(key)
        if not isinstance(value, Mapping):
            yield name, value
        elif depth and name != "total":  # In a progress line, `total` holds target values.
            for inner_name, leaf in _flatten_nested_values(value, depth - 1):
                yield _join_nested_names(name, inner_name), leaf


def _join_nested_names(outer_name: str, inner_name: str) -> str:
    if outer_name in ("loss", "losses"):
        return inner_name if "loss" in inner_name else f"{inner_name}_loss"
    if outer_name == "metrics" or re.fullmatch(SPLIT_WORDS, outer_name):
        return add_data_split_prefix(inner_name, detect_train_val_split(outer_name))
    return normalize_curve_name(f"{outer_name}/{inner_name}")


def _pop_progress_counters(columns: dict[str, Any]) -> dict[str, int]:
    """Remove the counters from a row and return them. The shortest name counts: `step` rather than `accuracy_step`."""
    counters: dict[str, int] = {}
    matches = filter(None, map(_COUNTER_COLUMN.fullmatch, columns))
    # KataGo's validation rows have both `nsamp`, the size of the validation set, and `nsamp_train`.
    for match in sorted(matches, key=lambda match: (not match[0].endswith("_train"), len(match[0]))):
        counter = next(counter for counter in COUNTERS if counter.startswith(match[1]))
        count = None if _NO_COUNTER_COLUMN.search(match[0]) else numbers.parse_count(str(columns[match[0]]))
        if count is not None and counter not in counters:
            counters[counter] = count
            del columns[match[0]]
    return counters


def parse_loss_value(value: object) -> float | None:
    """Convert a reported value to a float, or return None if it is not a number."""
    if isinstance(value, bool) or not isinstance(value, int | float | str):
        return None
    try:
        if not isinstance(value, str):
            return float(value)
        parsed = numbers.parse_number(value)
        if parsed is None:
            return None
        # A loss of 1,234 more likely has a decimal comma than a thousands separator.
        return float(parsed.alternative or parsed.exact_value)
    except ValueError, OverflowError:
        return None

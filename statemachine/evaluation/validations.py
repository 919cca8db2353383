"""Validations: the matches against a baseline that a new model plays before its test.

A match that fails says nothing about the model alone: the program may fail for every model. So it stays a candidate,
and plays again, until others have shown who is at fault.
"""

from __future__ import annotations

from collections.abc import Iterator
from itertools import islice
from typing import NamedTuple

from statemachine.models.registry import failed_tests_of, was_first
from statemachine.schema.models import ModelStatus
from statemachine.schema.work import Work, WorkStatus
from statemachine.state import State


def validations(state: State, config: str, digest: str) -> tuple[list[Work], str]:
    """The validations of a model, first to last, and the name of the next one."""
    stem = name = f"validation-{config}-{digest[:16]}"
    found: list[Work] = []
    while (row := state.work.get(name)) is not None:
        found.append(row)
        name = f"{stem}-{len(found)}"
    # The first rows are removed first, and then their names are used again.
    return sorted(found, key=lambda row: row.seq), name


class Untested(NamedTuple):
    """A candidate that has no verdict because what tests it failed, and since when."""

    at_ms: int
    digest: str
    reason: str


def untested(state: State, config: str, most: int) -> Iterator[Untested]:
    """Of the newest models of a config up to one with a verdict, those whose tests failed, newest first."""
    for _, digest in islice(reversed(state.index.models.get(config, ())), most):
        row = state.models[digest]
        if was_first(row):
            continue
        if row.status is not ModelStatus.CANDIDATE:
            break
        if (failed := failed_tests_of(row)) is not None:
            yield Untested(failed.at_ms, digest, failed.reason)
        elif (match := failed_validation(state, config, digest)) is not None and not _plays(state, digest):
            yield Untested(match.finished_at_ms, digest, f"{match.work}: {match.reason}")


def _plays(state: State, digest: str) -> bool:
    """Whether a model has games in a test: its program may not know the baseline alone."""
    return any(state.gauntlets[name].tally for name in state.index.tests.get(digest, ()))


def failed_validation(state: State, config: str, digest: str) -> Work | None:
    """The last validation of a candidate when it failed; a repetition may be under way."""
    if state.models[digest].status is not ModelStatus.CANDIDATE:
        return None
    played = [row for row in validations(state, config, digest)[0] if row.finished_at_ms]
    return played[-1] if played and played[-1].status is WorkStatus.FAILED else None


#: how its evaluations begin
CALIBRATION_PREFIX = "equal-"

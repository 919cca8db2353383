"""Validations: baseline checks that a new model plays before its gating match.

A failed validation job does not prove that the model is faulty, because the program may fail for every model. The model
therefore remains a candidate and is validated again until the results of other models identify the cause.
"""

from __future__ import annotations

from collections.abc import Iterator
from itertools import islice
from typing import NamedTuple

from statemachine.models.registry import get_failed_gauntlets_of_candidate, is_initial_champion
from statemachine.schema.models import ModelStatus
from statemachine.schema.work import Work, WorkStatus
from statemachine.state import State


def list_validation_items_and_next_name(state: State, config: str, digest: str) -> tuple[list[Work], str]:
    """Return a model's validation work items, oldest first, and the ID for the next validation."""
    prefix = name = f"validation-{config}-{digest[:16]}"
    items: list[Work] = []
    while (item := state.work.get(name)) is not None:
        items.append(item)
        name = f"{prefix}-{len(items)}"
    # Sort by creation order, because the oldest items are deleted first and their IDs are then reused.
    return sorted(items, key=lambda item: item.seq), name


class CandidateEvaluationFailure(NamedTuple):
    """A candidate model that has no verdict because its evaluation failed, with the time and reason of the failure."""

    at_ms: int
    digest: str
    reason: str


def iter_candidates_with_failed_evaluation(
    state: State, config: str, limit: int
) -> Iterator[CandidateEvaluationFailure]:
    """Yield a config's candidate models whose evaluation failed, newest first.

    The search examines at most `limit` models and stops at the first model that has a verdict.
    """
    for _, digest in islice(reversed(state.index.models.get(config, ())), limit):
        model = state.models[digest]
        if is_initial_champion(model):
            continue
        if model.status is not ModelStatus.CANDIDATE:
            break
        failure = get_failed_gauntlets_of_candidate(model)
        if failure is not None:
            yield CandidateEvaluationFailure(failure.at_ms, digest, failure.reason)
            continue
        validation = find_failed_validation_item(state, config, digest)
        if validation is not None and not _has_gauntlet_games(state, digest):
            yield CandidateEvaluationFailure(
                validation.finished_at_ms, digest, f"{validation.work}: {validation.reason}"
            )


def _has_gauntlet_games(state: State, digest: str) -> bool:
    """Return whether a model has played gauntlet games, in which case its program may lack only the baseline."""
    return any(state.gauntlets[name].tally for name in state.index.tests.get(digest, ()))


def find_failed_validation_item(state: State, config: str, digest: str) -> Work | None:
    """Return a candidate model's last finished validation if it failed. A retry may already be in progress."""
    if state.models[digest].status is not ModelStatus.CANDIDATE:
        return None
    items, _ = list_validation_items_and_next_name(state, config, digest)
    finished = [item for item in items if item.finished_at_ms]
    if finished and finished[-1].status is WorkStatus.FAILED:
        return finished[-1]
    return None


#: ID prefix of calibration evaluations, in which the opponent plays against itself.
CALIBRATION_PREFIX = "equal-"

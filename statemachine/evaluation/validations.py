"""Validations: baseline checks that a new model plays before its gating match.

A failed validation job does not prove that the model is faulty, because the program may fail for every model. The model
therefore remains a candidate and is validated again until the results of other models identify the cause.
"""

from __future__ import annotations

from collections.abc import Iterator
from itertools import filterfalse, islice
from typing import NamedTuple

from statemachine.models.baseline_checks import find_failed_validation_item
from statemachine.models.registry import get_failed_gauntlets_of_candidate, is_initial_champion
from statemachine.models.rejections import was_skipped
from statemachine.schema.models import ModelStatus
from statemachine.state import State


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
    models = (state.models[digest] for _, digest in reversed(state.index.models.get(config, ())))
    for model in islice(filterfalse(was_skipped, models), limit):
        digest = model.digest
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

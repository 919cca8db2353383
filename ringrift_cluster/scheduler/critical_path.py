"""The critical path of each config: games, a training, the test of its model. What lies on it goes before the rest."""

from __future__ import annotations

from enum import IntEnum

from statemachine.evaluation.validations import CALIBRATION_PREFIX, validations
from statemachine.schema.models import ModelStatus
from statemachine.schema.populations import ROUND
from statemachine.schema.work import Work
from statemachine.state import State
from statemachine.work.window import learnt_from

#: for so long after one step towards a verdict placement waits for the next one to be queued
NEXT_STEP_MS = 2_000


class Awaited(IntEnum):
    """What waits for an item, the most urgent first."""

    #: the verdict on a candidate, or who of a population goes on from whom
    VERDICT = 0
    #: the next model
    MODEL = 1
    #: the next training
    TRAINING = 2
    #: people who look at ratings, and whether a champion stays
    RATING = 3
    NOTHING = 4


def awaited(state: State, row: Work) -> Awaited:
    """What waits for an item. A test that was undecided at its maximum of games goes on as a rating does."""
    spec = row.spec
    config = state.config(spec.config)
    if config is None:
        return Awaited.NOTHING
    if spec.gauntlet.rpartition(ROUND)[0] in state.populations:
        return Awaited.VERDICT
    if spec.work_type == "evaluation" and spec.gauntlet not in state.plans:
        models = (state.models.get(one.digest) for one in spec.inputs)
        test = state.gauntlets.get(spec.gauntlet)
        first = test is None or test.spec.cap_games <= config.gate.cap_games
        tested = any(model is not None and model.status is ModelStatus.CANDIDATE for model in models)
        return Awaited.VERDICT if first and (tested or row.work.startswith(CALIBRATION_PREFIX)) else Awaited.RATING
    if row.work.startswith(f"training-{spec.config}-"):
        # The steps before a training are called after it.
        return Awaited.MODEL
    totals = learnt_from(state, spec.config)
    if spec.work_type == "selfplay" and totals is not None:
        lacks = totals.new_games < config.training.games_between
        return Awaited.TRAINING if lacks else Awaited.NOTHING
    return Awaited.TRAINING if spec.work_type in ("selfplay", "initial") else Awaited.NOTHING


def verdict_goes_on(state: State) -> bool:
    """Whether the next match of a new candidate is about to be queued."""
    since = state.now_ms - NEXT_STEP_MS
    return any(
        digest not in state.index.readers and _last_step_ms(state, key, digest) > since
        for key, candidates in state.index.candidates.items()
        for _, digest in candidates
    )


def _last_step_ms(state: State, key: str, digest: str) -> int:
    """When a candidate was made, its last validation ended, or its last test began."""
    ends = (row.finished_at_ms for row in validations(state, key, digest)[0])
    begins = (state.gauntlets[name].started_at_ms for name in state.index.tests.get(digest, ()))
    return max([state.models[digest].created_at_ms, *ends, *begins])

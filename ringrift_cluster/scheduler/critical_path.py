"""Prioritizes the work items on each config's critical path: self-play, training, and the new model's gating match."""

from __future__ import annotations

from enum import IntEnum

from statemachine.evaluation.validations import CALIBRATION_PREFIX, validation_items
from statemachine.schema.models import ModelStatus
from statemachine.schema.populations import ROUND
from statemachine.schema.work import Work
from statemachine.state import State
from statemachine.work.window import totals_with_shared_games

#: After a candidate model completes a step, the scheduler waits this long for its next evaluation to be queued.
NEXT_STEP_MS = 2_000


class BlockedResult(IntEnum):
    """The result that a work item blocks, in order of decreasing urgency."""

    #: A gating decision, or the selection in a round of population-based training.
    VERDICT = 0
    #: The next model.
    MODEL = 1
    #: The next training job.
    TRAINING = 2
    #: A rating update or the champion's regression check.
    RATING = 3
    NOTHING = 4


def result_blocked_by(state: State, item: Work) -> BlockedResult:
    """Return the result that a work item blocks. A resumed inconclusive gating match is only as urgent as a rating."""
    spec = item.spec
    config = state.config(spec.config)
    if config is None:
        return BlockedResult.NOTHING
    if spec.gauntlet.rpartition(ROUND)[0] in state.populations:
        return BlockedResult.VERDICT
    if spec.work_type == "evaluation" and spec.gauntlet not in state.plans:
        models = (state.models.get(source.digest) for source in spec.inputs)
        test = state.gauntlets.get(spec.gauntlet)
        is_first_run = test is None or test.spec.cap_games <= config.gate.cap_games
        has_candidate = any(model is not None and model.status is ModelStatus.CANDIDATE for model in models)
        return (
            BlockedResult.VERDICT
            if is_first_run and (has_candidate or item.work.startswith(CALIBRATION_PREFIX))
            else BlockedResult.RATING
        )
    if item.work.startswith(f"training-{spec.config}-"):
        # This also matches preprocessing items, whose names start with the name of their training item.
        return BlockedResult.MODEL
    totals = totals_with_shared_games(state, spec.config)
    if spec.work_type == "selfplay" and totals is not None:
        needs_games = totals.untrained_game_count < config.training.games_between
        return BlockedResult.TRAINING if needs_games else BlockedResult.NOTHING
    return BlockedResult.TRAINING if spec.work_type in ("selfplay", "initial") else BlockedResult.NOTHING


def gating_work_expected(state: State) -> bool:
    """Return whether the next evaluation of a new candidate model is about to be queued."""
    since = state.now_ms - NEXT_STEP_MS
    return any(
        digest not in state.index.readers and _last_step_ms(state, key, digest) > since
        for key, candidates in state.index.candidates.items()
        for _, digest in candidates
    )


def _last_step_ms(state: State, key: str, digest: str) -> int:
    """Return the latest time at which a candidate was created, finished a baseline check or began a gating match."""
    end_times = (item.finished_at_ms for item in validation_items(state, key, digest)[0])
    start_times = (state.gauntlets[name].started_at_ms for name in state.index.tests.get(digest, ()))
    return max([state.models[digest].created_at_ms, *end_times, *start_times])

"""Prioritizes the work items on each config's critical path: self-play, training, and the new model's gating match."""

from __future__ import annotations

from enum import IntEnum

from statemachine.evaluation.validations import CALIBRATION_PREFIX, validation_items
from statemachine.schema.gauntlets import Gauntlet
from statemachine.schema.models import ModelStatus
from statemachine.schema.peers import PeerStatus
from statemachine.schema.populations import ROUND
from statemachine.schema.work import LIVE_WORK, Work
from statemachine.state import State
from statemachine.work.window import totals_with_shared_games

#: After a candidate model completes a step, the scheduler waits this long for its next evaluation to be queued.
NEXT_STEP_MS = 2_000
#: Minimum number of concurrent evaluations per gating match. More run if the match needs them to reach its minimum
#: number of games, or if it is expected to be long.
MIN_GATING_JOBS = 2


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
    """Return the result that a work item blocks.

    A gating match is only as urgent as a rating if it was resumed, or if it already has its guaranteed jobs.
    """
    spec = item.spec
    config = state.config(spec.config)
    if config is None:
        return BlockedResult.NOTHING
    if spec.gauntlet.rpartition(ROUND)[0] in state.populations:
        return BlockedResult.VERDICT
    if spec.work_type == "evaluation" and spec.gauntlet not in state.plans:
        models = (state.models.get(source.digest) for source in spec.inputs)
        test = state.gauntlets.get(spec.gauntlet)
        is_urgent = test is None or (
            test.spec.cap_games <= config.gate.cap_games and not _has_guaranteed_jobs(state, test, item)
        )
        has_candidate = any(model is not None and model.status is ModelStatus.CANDIDATE for model in models)
        return (
            BlockedResult.VERDICT
            if is_urgent and (has_candidate or item.work.startswith(CALIBRATION_PREFIX))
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


def _has_guaranteed_jobs(state: State, test: Gauntlet, item: Work) -> bool:
    """Return whether, without `item`, a gating match runs `MIN_GATING_JOBS` jobs with at least `floor_games` games.

    A long match can use the whole cluster, so its further jobs must compete for their fair share.
    """
    jobs = games = 0
    for name in state.index.gauntlet_work.get(test.spec.gauntlet, ()):
        other = state.work[name]
        if other.status not in LIVE_WORK or name == item.work:
            continue
        node = state.peers.get(state.jobs[other.job].peer)
        if node is None or node.status is PeerStatus.ALIVE:
            job_games = other.spec.params.get("games", "")
            jobs, games = jobs + 1, games + (int(job_games) if job_games.isdecimal() else 0)
            if jobs >= MIN_GATING_JOBS and games >= test.spec.floor_games:
                return True
    return False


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

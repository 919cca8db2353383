"""Prioritizes the work items on each config's critical path: self-play, training, and the new model's gating match."""

from __future__ import annotations

from enum import IntEnum

from ringrift_cluster.scheduler.evaluation_nodes import has_job_on_other_node
from statemachine.commands.origins import Purpose
from statemachine.evaluation.reviews import get_review
from statemachine.models.baseline_checks import list_validation_items_and_next_name
from statemachine.origins import get_test_origin, has_purpose
from statemachine.schema.gauntlets import Gauntlet
from statemachine.schema.models import ModelStatus
from statemachine.schema.peers import PeerStatus
from statemachine.schema.work import LIVE_WORK, Work
from statemachine.state import State
from statemachine.work.window import totals_with_shared_games

#: After a candidate model completes a step, the scheduler waits this long for its next evaluation to be queued.
NEXT_STEP_MS = 2_000
#: Minimum number of concurrent evaluations per gating match. More run if the match needs them to reach its minimum
#: number of games, or if it is expected to be long.
MIN_GATING_JOBS = 2


class CriticalPathRank(IntEnum):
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


def compute_critical_path_rank(state: State, item: Work) -> CriticalPathRank:
    """Return the result that a work item blocks.

    A gating match is only as urgent as a rating if it was resumed, or if it already has its guaranteed jobs.
    """
    spec = item.spec
    config = state.config(spec.config)
    if config is None:
        return CriticalPathRank.NOTHING
    if spec.config in state.index.growth_parents:
        return CriticalPathRank.TRAINING  # A growth attempt competes like the self-play whose place it takes.
    plan = state.plans.get(spec.gauntlet)
    if plan is not None and get_test_origin(plan).group in state.populations:
        return CriticalPathRank.VERDICT
    if spec.work_type == "evaluation" and plan is None:
        if _blocks_gating_decision(state, item, config.gate.cap_games):
            return CriticalPathRank.VERDICT
        return CriticalPathRank.RATING
    if has_purpose(item, Purpose.TRAINING):
        return CriticalPathRank.MODEL
    if spec.work_type == "initial":
        return CriticalPathRank.TRAINING
    if spec.work_type == "selfplay":
        totals = totals_with_shared_games(state, spec.config)
        if totals is None or totals.untrained_game_count < config.training.games_between:
            return CriticalPathRank.TRAINING
    return CriticalPathRank.NOTHING


def _blocks_gating_decision(state: State, item: Work, configured_cap_games: int) -> bool:
    """Return whether an evaluation item is urgently needed for the decision about a candidate model."""
    gauntlet = state.gauntlets.get(item.spec.gauntlet)
    if gauntlet is not None:
        if _waits_for_first_job_on_other_node(state, gauntlet):
            return True
        was_resumed = gauntlet.spec.cap_games > configured_cap_games
        if was_resumed or _does_gating_match_have_minimum_jobs(state, gauntlet, item):
            return False
    for source in item.spec.inputs:
        model = state.models.get(source.digest)
        if model is not None and model.status is ModelStatus.CANDIDATE:
            return True
    return has_purpose(item, Purpose.CALIBRATION)


def _waits_for_first_job_on_other_node(state: State, gauntlet: Gauntlet) -> bool:
    """Return whether a verdict needs games from another node, and no such node is playing yet."""
    hold = get_review(gauntlet).hold
    return hold is not None and not has_job_on_other_node(state, gauntlet, hold.nodes)


def _does_gating_match_have_minimum_jobs(state: State, gauntlet: Gauntlet, item: Work) -> bool:
    """Return whether, without `item`, a gating match runs `MIN_GATING_JOBS` jobs with at least `floor_games` games.

    A long match can use the whole cluster, so its further jobs must compete for their fair share.
    """
    job_count = game_count = 0
    for name in state.index.gauntlet_work.get(gauntlet.spec.gauntlet, ()):
        other_item = state.work[name]
        if other_item.status not in LIVE_WORK or name == item.work:
            continue
        node = state.peers.get(state.jobs[other_item.job].peer)
        if node is not None and node.status is not PeerStatus.ALIVE:
            continue
        job_count += 1
        games_param = other_item.spec.params.get("games", "")
        if games_param.isdecimal():
            game_count += int(games_param)
        if job_count >= MIN_GATING_JOBS and game_count >= gauntlet.spec.floor_games:
            return True
    return False


def is_gating_work_about_to_be_queued(state: State) -> bool:
    """Return whether the next evaluation of a new candidate model is about to be queued."""
    cutoff_ms = state.now_ms - NEXT_STEP_MS
    for key, candidates in state.index.candidates.items():
        for _, digest in candidates:
            is_read_by_work = digest in state.index.readers
            if not is_read_by_work and _get_last_candidate_activity_time_ms(state, key, digest) > cutoff_ms:
                return True
    return False


def _get_last_candidate_activity_time_ms(state: State, key: str, digest: str) -> int:
    """Return the latest time at which a candidate was created, finished a baseline check or began a gating match."""
    end_times = (item.finished_at_ms for item in list_validation_items_and_next_name(state, key, digest)[0])
    start_times = (state.gauntlets[name].started_at_ms for name in state.index.tests.get(digest, ()))
    return max([state.models[digest].created_at_ms, *end_times, *start_times])

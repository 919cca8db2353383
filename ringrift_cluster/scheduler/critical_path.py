"""Prioritizes the work items on each config's critical path: self-play, training, and the new model's gating match."""

from __future__ import annotations

from enum import IntEnum
from itertools import islice

from ringrift_cluster.scheduler.match_budget import has_match_time_left, has_rating_time_left, may_start_gating_match
from ringrift_cluster.scheduler.second_opinions import lacks_second_opinion
from statemachine import generated_ids
from statemachine.cluster.reliability import is_node_reliable
from statemachine.commands.origins import Purpose
from statemachine.evaluation.mature_gates import adapt_gate_to_age
from statemachine.evaluation.reviews import find_two_player_test
from statemachine.models.baseline_checks import list_validation_items_and_next_name
from statemachine.origins import get_test_origin, has_purpose
from statemachine.schema.gauntlets import Gauntlet, GauntletStatus
from statemachine.schema.models import ModelStatus
from statemachine.schema.work import LIVE_WORK, Work
from statemachine.settings.game_configs import GameConfig
from statemachine.state import State
from statemachine.work.window import totals_with_shared_games

#: After a step on the critical path, the scheduler waits this long for the item of the next step to be queued.
NEXT_STEP_MS = 2_000
#: Minimum number of concurrent evaluations per gating match. More run if the match needs them to reach its minimum
#: number of games, or if it is expected to be long.
MIN_GATING_JOBS = 2
#: An item of a regression check or of rating games precedes self-play after either wait, if the budget allows. An item
#: of a test or tournament does so after the second.
MAX_ROUTINE_WAIT_MS = 600_000
MAX_ROUTINE_WAIT_GENERATIONS = 2


class CriticalPathRank(IntEnum):
    """The result that a work item blocks, in order of decreasing urgency."""

    #: A gating decision, a postponed verdict of any test, or the selection in a round of population-based training.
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
    test = find_two_player_test(state, spec.gauntlet)
    if test is not None and lacks_second_opinion(state, test):
        return CriticalPathRank.VERDICT
    if spec.config in state.index.growth_parents:
        return CriticalPathRank.TRAINING  # A growth attempt competes like the self-play whose place it takes.
    plan = state.plans.get(spec.gauntlet)
    if plan is not None and get_test_origin(plan).group in state.populations:
        return CriticalPathRank.VERDICT
    if plan is not None:
        # On a few slots, gating tests use the whole share of evaluations.
        is_starving = not state.index.count_live_jobs(spec.work_type, spec.config) and _has_missed_models(state, item)
        return CriticalPathRank.MODEL if is_starving else CriticalPathRank.NOTHING
    if spec.work_type == "evaluation":
        if _blocks_gating_decision(state, item, adapt_gate_to_age(state, item.spec.config, config.gate).cap_games):
            return CriticalPathRank.VERDICT
        return CriticalPathRank.MODEL if _is_starving(state, item, config) else CriticalPathRank.RATING
    if has_purpose(item, Purpose.TRAINING):
        return CriticalPathRank.MODEL
    if spec.work_type == "initial":
        return CriticalPathRank.TRAINING
    if spec.work_type == "selfplay":
        totals = totals_with_shared_games(state, spec.config)
        if totals is None or totals.untrained_game_count < config.training.games_between:
            return CriticalPathRank.TRAINING
    return CriticalPathRank.NOTHING


def _is_starving(state: State, item: Work, config: GameConfig) -> bool:
    """With independent stages, self-play is always queued, and gates can use the whole share of evaluations."""
    key, is_rating = item.spec.config, has_purpose(item, Purpose.RATING)
    if not config.training.is_independent or not (is_rating or has_purpose(item, Purpose.REGRESSION_CHECK)):
        return False
    if not has_match_time_left(state, key) and not (is_rating and has_rating_time_left(state, key)):
        return False
    return state.now_ms - item.created_at_ms > MAX_ROUTINE_WAIT_MS or _has_missed_models(state, item)


def _has_missed_models(state: State, item: Work) -> bool:
    """Return whether an item has waited for several generations, and would not delay the next step of a pipeline."""
    newest_models = islice(reversed(state.index.models.get(item.spec.config, ())), MAX_ROUTINE_WAIT_GENERATIONS)
    missed_generations = sum(state.models[digest].created_at_ms > item.created_at_ms for _, digest in newest_models)
    return missed_generations == MAX_ROUTINE_WAIT_GENERATIONS and not is_urgent_work_about_to_be_queued(state)


def _blocks_gating_decision(state: State, item: Work, configured_cap_games: int) -> bool:
    """Return whether an evaluation item is urgently needed for the decision about a candidate model."""
    # A champion's check counts too: a candidate may wait for its result, or be queued behind it at the same priority.
    if has_purpose(item, Purpose.BASELINE_CHECK):
        return True
    if has_purpose(item, Purpose.RATING):
        return False  # A candidate can play for the strength trend, which decides nothing about that candidate.
    gauntlet = state.gauntlets.get(item.spec.gauntlet)
    if gauntlet is not None:
        was_resumed = gauntlet.spec.cap_games > configured_cap_games
        if was_resumed or _does_gating_match_have_minimum_jobs(state, gauntlet, item):
            return False
    for source in item.spec.inputs:
        model = state.models.get(source.digest)
        if model is not None and model.status is ModelStatus.CANDIDATE:
            return True
    return has_purpose(item, Purpose.CALIBRATION)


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
        if node is not None and not is_node_reliable(node):
            continue
        job_count += 1
        games_param = other_item.spec.params.get("games", "")
        if games_param.isdecimal():
            game_count += int(games_param)
        if job_count >= MIN_GATING_JOBS and game_count >= gauntlet.spec.floor_games:
            return True
    return False


def is_urgent_work_about_to_be_queued(state: State) -> bool:
    """Return whether a controller is about to queue a training item or the next evaluation of a new candidate model."""
    cutoff_ms = state.now_ms - NEXT_STEP_MS
    if any(_has_just_completed_generation(state, key, config, cutoff_ms) for key, config in state.configs().items()):
        return True
    for key, candidates in state.index.candidates.items():
        config = state.config(key)
        for _, digest in candidates:
            if config is not None and config.training.is_independent:
                awaits_item = _awaits_next_item(state, key, config, digest)
            else:
                awaits_item = digest not in state.index.readers
            if awaits_item and _get_last_candidate_activity_time_ms(state, key, digest) > cutoff_ms:
                return True
    return False


def _has_just_completed_generation(state: State, key: str, config: GameConfig, cutoff_ms: int) -> bool:
    """Return whether a config's latest games have made training due, which would otherwise wait for another job."""
    totals = state.totals.get(key)
    if totals is None or not config.enabled or not config.training.is_independent:
        return False
    excess_games = totals.untrained_game_count - config.training.games_between
    unique = generated_ids.build_unique_name(generated_ids.TRAINING, key)
    if excess_games < 0 or unique in state.index.unique or not state.index.games.get(key):
        return False
    _, digest, _, games, _, _ = next(reversed(state.index.games[key]))
    return games > excess_games and state.artifacts[digest].created_at_ms > cutoff_ms


def _awaits_next_item(state: State, key: str, config: GameConfig, digest: str) -> bool:
    """Return whether a controller will now queue an item with a candidate, in a config whose gate may be deferred."""
    checks, _ = list_validation_items_and_next_name(state, key, digest)
    if not checks and config.gate.baselines:
        return True
    if checks and not checks[-1].finished_at_ms:
        return False
    open_tests = (state.gauntlets[name] for name in state.index.open_tests.get(key, ()))
    running_tests = [test.spec for test in open_tests if test.status is GauntletStatus.RUNNING]
    own_test = next((test.gauntlet for test in running_tests if test.candidate == digest), "")
    if own_test:
        return own_test not in state.index.gauntlet_work
    is_gate_free = all(state.models[test.candidate].status is not ModelStatus.CANDIDATE for test in running_tests)
    if is_gate_free and may_start_gating_match(state, key, config):
        return True
    # Queued self-play items still have the previous model, and are about to be replaced.
    return config.selfplay.played_by == "newest" and digest not in state.index.readers


def _get_last_candidate_activity_time_ms(state: State, key: str, digest: str) -> int:
    """Return the latest time at which a candidate was created, finished a baseline check or began a gating match."""
    end_times = (item.finished_at_ms for item in list_validation_items_and_next_name(state, key, digest)[0])
    start_times = (state.gauntlets[name].started_at_ms for name in state.index.tests.get(digest, ()))
    return max([state.models[digest].created_at_ms, *end_times, *start_times])

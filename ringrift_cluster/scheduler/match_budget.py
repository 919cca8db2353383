"""Limits the machine time of routine matches: rating games, regression checks, and gates that nothing waits for.

The limit decides only when a match starts. A match that has started runs to its end.
"""

from __future__ import annotations

from msgspec.structs import replace

from statemachine import queries
from statemachine.accounting.pause_limits import has_trained_last_generation
from statemachine.evaluation.elo import describe_if_target_elo_reached
from statemachine.models.gate_role import has_played_gating_games, is_gate_required
from statemachine.models.training_line import list_models_after
from statemachine.schema.timings import PipelineTimings
from statemachine.schema.work import WorkStatus
from statemachine.settings.game_configs import GameConfig
from statemachine.state import State
from statemachine.types import Needs
from statemachine.work.eligibility import find_placement_obstacle
from statemachine.work.excluded_nodes import find_excluded_nodes

#: The share of a busy config's machine time that routine matches may use.
MATCH_SHARE = 0.1
#: The part of that share that rating games may always use. Without them, ratings would rest on lucky gating matches.
RATING_SHARE = 0.03
#: The share that their start-up may use, unless the config's other jobs spend over three times as much on starting.
MATCH_START_SHARE = 0.02
OTHER_STARTS_PER_MATCH_START = 3


def may_start_routine_match(state: State, key: str, config: GameConfig) -> bool:
    """Return whether a config has machine time left for a routine match, or the match would delay no self-play."""
    if not config.training.is_independent or has_match_time_left(state, key):
        return True
    is_finished = has_trained_last_generation(state, key) or describe_if_target_elo_reached(state, key)
    if is_finished or not config.selfplay.stock:
        return True
    # Without a reservation of GPU memory, a job needs a GPU on which nothing else runs.
    return _has_idle_node(state, key, replace(state.resource_needs(config.gate.stage), vram_bytes=0))


def may_start_rating_games(state: State, key: str, config: GameConfig) -> bool:
    return has_rating_time_left(state, key) or may_start_routine_match(state, key, config)


def may_start_trend_games(state: State, key: str, config: GameConfig) -> bool:
    """Every generation adds games to the trend, so beside a gate they are limited even in lockstep."""
    if config.gate.promote == "always":
        return may_start_rating_games(state, key, config)
    if not config.training.is_independent:
        return has_match_time_left(state, key)
    timings = state.timings.get(key)
    # Short jobs could use the whole allowance for start-up, and no gating match would ever begin.
    leaves_start_time = timings is None or 2 * timings.rating_time.start_ms <= _compute_max_start_ms(timings)
    if has_rating_time_left(state, key) and (leaves_start_time or is_gate_required(state, key, config)):
        return True
    return may_start_routine_match(state, key, config)


def may_start_gating_match(state: State, key: str, config: GameConfig) -> bool:
    if is_gate_required(state, key, config) or _has_last_match_promoted(state, key):
        return True
    return may_start_routine_match(state, key, config)


def _has_last_match_promoted(state: State, key: str) -> bool:
    """While every candidate wins, matches are short, and a champion that lags behind is much weaker than the head."""
    newer_models = list_models_after(state, key, queries.champion_digest(state, key))
    return not any(has_played_gating_games(state, model.digest) for model in newer_models)


def has_match_time_left(state: State, key: str) -> bool:
    timings = state.timings.get(key)
    if timings is None:
        return True
    routine_accounts = timings.routine_match_time, timings.rating_time
    routine_ms = sum(account.machine_ms for account in routine_accounts)
    routine_start_ms = sum(account.start_ms for account in routine_accounts)
    machine_ms = sum(account.machine_ms for account in timings.accounts)
    return routine_ms <= MATCH_SHARE * machine_ms and routine_start_ms <= _compute_max_start_ms(timings)


def _compute_max_start_ms(timings: PipelineTimings) -> float:
    machine_ms = sum(account.machine_ms for account in timings.accounts)
    start_ms = sum(account.start_ms for account in timings.accounts)
    other_start_ms = start_ms - timings.routine_match_time.start_ms - timings.rating_time.start_ms
    return max(MATCH_START_SHARE * machine_ms, other_start_ms / OTHER_STARTS_PER_MATCH_START)


def has_rating_time_left(state: State, key: str) -> bool:
    timings = state.timings.get(key)
    if timings is None:
        return True
    return timings.rating_time.machine_ms <= RATING_SHARE * sum(account.machine_ms for account in timings.accounts)


def _has_idle_node(state: State, match_config: str, needs: Needs) -> bool:
    """Return whether a node has room for a match, and is not about to get a queued job of a config's pipeline."""
    queued_needs = {
        (work_type, state.resource_needs(stage))
        for key, config in state.configs().items()
        for work_type, stage in config.stages.items()
        if config.enabled and work_type != "evaluation"
        if state.index.count_open_items(work_type, key, WorkStatus.PENDING)
    }
    for name in state.peers.keys() - find_excluded_nodes(state, match_config):
        peer, jobs = state.peers[name], [state.jobs[job] for job in state.index.live_jobs_of(name)]
        if find_placement_obstacle(peer, "evaluation", needs, jobs, state.limits) is not None:
            continue
        if all(find_placement_obstacle(peer, *queued, (), state.limits) is not None for queued in queued_needs):
            return True
    return False

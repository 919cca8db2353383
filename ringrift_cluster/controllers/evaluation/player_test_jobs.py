"""Queues the evaluations of a two-player test, up to its limit of games in flight.

In a gating test, each running evaluation has a successor: a pending evaluation that depends on it. The successor
becomes ready in the log entry that frees the slot, so self-play cannot take the slot before the controller runs again.
"""

from __future__ import annotations

import math

from msgspec.structs import replace

from ringrift_cluster.controllers.evaluation import concurrency
from ringrift_cluster.controllers.evaluation.pairings import (
    Pairing,
    add_missing_match_template,
    build_plan_pairing,
    build_test_items,
    get_rating_game_priority,
    is_on_unreachable_node,
    list_active_evaluations,
    rated_player_name,
)
from ringrift_cluster.controllers.evaluation.player_test_records import PlayerTestRecord, is_background_test
from ringrift_cluster.controllers.evaluation.verdict_checks import MAX_GAME_LIMIT_FACTOR
from ringrift_cluster.scheduler.critical_path import MIN_GATING_JOBS
from statemachine.commands import Command
from statemachine.evaluation.equal_time import EQUAL_TIME, is_equal_time_test
from statemachine.evaluation.progress import TEST
from statemachine.schema.gauntlets import Gauntlet
from statemachine.schema.plans import Plan
from statemachine.schema.work import LIVE_WORK, OPEN_WORK, Work
from statemachine.settings.game_configs import GameConfig
from statemachine.state import State


def compute_max_games_in_flight(config: GameConfig, test: PlayerTestRecord) -> int:
    """Return how many games of a sequential test may be queued or running, or 0 if the test has a fixed length."""
    if test.rule.sprt is None:
        return 0
    job_games = concurrency.count_games_in_full_size_job(config)
    guaranteed_jobs = concurrency.MIN_FULL_JOBS
    if isinstance(test.row, Gauntlet):
        guaranteed_jobs = max(MIN_GATING_JOBS, math.ceil(test.row.spec.floor_games / job_games))
    return max(concurrency.compute_sprt_max_games_in_flight(test.rule.sprt, test.sample), guaranteed_jobs * job_games)


def queue_evaluations(state: State, config: GameConfig, test: PlayerTestRecord) -> list[Command]:
    """Return the evaluations that bring a test up to its limit, and the missing successors."""
    pairing = _build_pairing(state, config, test)
    active_items = list_active_evaluations(state, test.name)
    if is_background_test(state, test):
        pairing = replace(pairing, priority=get_rating_game_priority(config))
        return [*build_test_items(state, pairing, test.stem, 1 - len(active_items), active_items)]

    ready_items, successors = _separate_successors(state, active_items)
    games_in_flight, max_games = compute_max_games_in_flight(config, test), test.rule.max_games
    games_to_spread = min(games_in_flight, max_games) or max_games // concurrency.JOBS_PER_SLOT
    groups = concurrency.choose_game_groups_per_job(state, pairing.config, pairing.a, config, games_to_spread)
    addable_jobs = free_places = concurrency.count_free_pending_job_slots(ready_items)
    if games_in_flight:
        # The number is negative if the limit has fallen.
        addable_jobs = concurrency.count_jobs_addable_within_limit(config, ready_items, games_in_flight, groups)
    # A test without evaluations always gets one, even if a single job exceeds the limit.
    dependencies: list[tuple[str, ...]] = [()] * min(addable_jobs if ready_items else max(addable_jobs, 1), free_places)
    if isinstance(test.row, Gauntlet):
        running = [item.work for item in ready_items if item.status in LIVE_WORK and item.work not in successors]
        # If the limit has fallen, the excess evaluations get no successor. Successors leave half the queue to others.
        queue_places = state.limits.pending_per_class // 2 - len(successors)
        successor_count = max(min(len(running) + addable_jobs, queue_places), 0)
        dependencies += [(name,) for name in running[:successor_count]]

    existing_items = [*ready_items, *successors.values()]
    items = build_test_items(state, replace(pairing, groups=groups), test.stem, len(dependencies), existing_items)
    items = [replace(item, depends_on=depends_on) for item, depends_on in zip(items, dependencies, strict=False)]
    return add_missing_match_template(state, items)


def _build_pairing(state: State, config: GameConfig, test: PlayerTestRecord) -> Pairing:
    games = test.rule.max_games - test.games
    if games <= 0:
        # The verdict waits for other nodes. One job usually settles the doubt, but a long series of single jobs would
        # take hours, so the extra games double.
        remaining_games = MAX_GAME_LIMIT_FACTOR * test.rule.max_games - test.games
        games = max(concurrency.count_games_in_full_size_job(config), min(-games, remaining_games))
    if isinstance(test.row, Plan):
        return build_plan_pairing(config, test.row, TEST, test.a, test.b, games)
    player = f"{test.a}@{EQUAL_TIME}" if is_equal_time_test(state, test.row) else rated_player_name(test.a, config)
    return Pairing(test.row.spec.config, player, test.b, games, test.name)


def _separate_successors(state: State, items: list[Work]) -> tuple[list[Work], dict[str, Work]]:
    """Return the items that wait for no other item, and the successors by the IDs of their predecessors."""
    ready_items = []
    successors = {}
    for item in items:
        predecessor = state.work.get(item.spec.depends_on[0]) if item.spec.depends_on else None
        if predecessor is None or predecessor.status not in OPEN_WORK:
            ready_items.append(item)
        elif not is_on_unreachable_node(state, predecessor):
            successors[predecessor.work] = item
    return ready_items, successors

"""Explains that a sequential test leaves slots idle because it limits its games in flight."""

from __future__ import annotations

from collections.abc import Iterator

from ringrift_cluster.controllers.evaluation.gauntlets import compute_gating_max_games_in_flight
from ringrift_cluster.controllers.evaluation.match_plans import get_in_flight_game_limit_if_reached
from ringrift_cluster.controllers.evaluation.pairings import (
    count_unfinished_game_groups,
    games_per_group,
    list_active_evaluations,
)
from statemachine.conditions import Condition
from statemachine.schema.work import LIVE_WORK
from statemachine.state import State


def explain_sprt_tests_at_game_limit(state: State) -> Iterator[Condition]:
    """Yield an obstacle for each running A/B test or gating test whose running jobs exhaust its limit."""
    for name in state.index.gauntlet_work:
        plan, gauntlet = state.plans.get(name), state.gauntlets.get(name)
        test = plan or gauntlet
        config = state.config(test.spec.config) if test is not None and not test.finished_at_ms else None
        items = list_active_evaluations(state, name)
        running = [item for item in items if item.status in LIVE_WORK]
        if config is None or not running:
            continue
        limit = 0
        if plan is not None and len(running) == len(items):
            limit = get_in_flight_game_limit_if_reached(state, config, plan)
        elif gauntlet is not None:
            allowed = compute_gating_max_games_in_flight(config, gauntlet)
            groups_with_next_job = count_unfinished_game_groups(running) + count_unfinished_game_groups(running[-1:])
            limit = allowed if groups_with_next_job * games_per_group(config) > allowed else 0
        if limit:
            text = (
                f"the test {name} is at its limit of {limit} games in flight (running jobs: {len(running)}), because "
                "games that finish after its decision are wasted; the limit grows with the length of the test, and "
                "other tests can use the idle slots"
            )
            yield Condition("test_limit", text)

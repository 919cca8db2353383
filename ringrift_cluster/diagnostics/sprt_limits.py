"""Explains that a sequential test leaves slots idle because it limits its games in flight."""

from __future__ import annotations

from collections.abc import Iterator

from ringrift_cluster.controllers.evaluation.pairings import (
    count_unfinished_game_groups,
    games_per_group,
    list_active_evaluations,
)
from ringrift_cluster.controllers.evaluation.player_test_jobs import compute_max_games_in_flight
from ringrift_cluster.controllers.evaluation.player_test_records import read_test_record
from statemachine.conditions import Condition
from statemachine.evaluation.conditions import apply_conditions_of_test
from statemachine.evaluation.reviews import find_two_player_test
from statemachine.schema.work import LIVE_WORK
from statemachine.state import State


def explain_sprt_tests_at_game_limit(state: State) -> Iterator[Condition]:
    """Yield an obstacle for each running A/B test or gating test whose running jobs exhaust its limit."""
    for name in state.index.gauntlet_work:
        test = find_two_player_test(state, name)
        running = [item for item in list_active_evaluations(state, name) if item.status in LIVE_WORK]
        if test is None or test.finished_at_ms or not running or (config := state.config(test.spec.config)) is None:
            continue
        config = apply_conditions_of_test(state, config, name)
        limit = compute_max_games_in_flight(config, read_test_record(state, test))
        groups_with_next_job = count_unfinished_game_groups(running) + count_unfinished_game_groups(running[-1:])
        if 0 < limit < groups_with_next_job * games_per_group(config):
            text = (
                f"the test {name} is at its limit of {limit} games in flight (running jobs: {len(running)}), because "
                "games that finish after its decision are wasted; the limit grows with the length of the test, and "
                "other tests can use the idle slots"
            )
            yield Condition("test_limit", text)

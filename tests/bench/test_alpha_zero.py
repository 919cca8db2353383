"""The time control of the match against OpenSpiel's AlphaZero."""

from __future__ import annotations

import pytest

from tests.bench.alpha_zero import MIN_SIMULATIONS, SearchCosts, choose_simulations

OPPONENT_COSTS = SearchCosts(moves=1, simulations=64, cpu_s=0.025)


@pytest.mark.parametrize("simulation_s", [0.0002, 0.008])
def test_the_rival_gets_the_mean_time_of_its_opponent(simulation_s: float) -> None:
    costs = SearchCosts(moves=1, simulations=16, cpu_s=16 * simulation_s)
    for move in range(3000):
        simulations = choose_simulations(costs, OPPONENT_COSTS)
        is_endgame = move % 30 >= 25
        costs.add_move(simulations, simulations * simulation_s * (0.1 if is_endgame else 1))
    assert costs.cpu_s / costs.moves == pytest.approx(OPPONENT_COSTS.cpu_s, rel=0.01)


def test_a_rival_without_time_still_searches_for_a_move() -> None:
    assert choose_simulations(SearchCosts(moves=1, simulations=4, cpu_s=10), OPPONENT_COSTS) == MIN_SIMULATIONS

"""A player that searches for as long as its opponent."""

from __future__ import annotations

import numpy as np
import pytest

from executors.workloads import equal_time, evaluation
from executors.workloads.contract import WorkloadError
from executors.workloads.engines import Decision
from statemachine.evaluation.equal_time import EQUAL_TIME


class Machine:
    """A clock that advances only while a search runs. A state is the number of its positions."""

    def __init__(self):
        self.seconds = 0.0

    def build_search(self, simulations, seconds_per_evaluation, seconds_per_move=0.0):
        machine = self

        class Search:
            def decide(self, positions):
                machine.seconds += positions * (seconds_per_move + (simulations + 1) * seconds_per_evaluation)
                return Decision(np.zeros(positions, np.int64), np.zeros((positions, 1)))

        return Search()


@pytest.mark.parametrize(
    ("cost_ratio", "overhead", "simulations"), [(1, 0, 32), (2, 0, 15.5), (7, 0, 3.7), (2, 10, 15.5), (100, 0, 1)]
)
def test_a_slower_network_gets_correspondingly_fewer_simulations(cost_ratio, overhead, simulations):
    machine = Machine()
    opponent = equal_time.TimedEngine(machine.build_search(32, 1, overhead), lambda: machine.seconds)
    player = equal_time.EqualTimeEngine(
        lambda count: machine.build_search(count, cost_ratio, overhead), opponent, lambda: machine.seconds
    )
    for positions in range(200, 0, -1):
        player.decide(positions)
        opponent.decide(positions)
    assert float(player.metrics["equal_time_simulations"]) == pytest.approx(simulations, rel=0.03, abs=0.15)
    if simulations > 1:
        assert player.timed.seconds_per_move == pytest.approx(opponent.seconds_per_move, rel=0.02)


def test_the_program_accepts_the_harness_of_the_cluster_only_with_an_opposing_engine():
    arguments = ["--config", "connect4_2p", "--a", "a.pt", "--b", "b.pt", "--engine"]
    engines = evaluation.parser().parse_args([*arguments, f"{EQUAL_TIME},gumbel-mcts:32"]).engine
    assert engines == ((equal_time.EQUAL_TIME, {}), ("gumbel-mcts", {"simulations": 32}))
    for text in (EQUAL_TIME, f"{EQUAL_TIME},{EQUAL_TIME}", f"gumbel-mcts,{EQUAL_TIME}"):
        with pytest.raises((WorkloadError, SystemExit)):
            evaluation.parser().parse_args([*arguments, text])

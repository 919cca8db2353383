"""A dishonest node decides no kind of verdict while another node could play."""

from __future__ import annotations

from functools import partial

import pytest

from tests.simulation.cluster.directed import dishonest_node as scenarios
from tests.simulation.cluster.directed.runner import run_scenario

VERDICTS = {
    "gating": scenarios.gate_weaker_model,
    "regression": scenarios.check_champion_for_regression,
    "ab-test": scenarios.compare_two_champions,
    "baseline-crashes": scenarios.check_baseline_beside_crashes,
    "baseline-bias": scenarios.check_baseline_beside_bias,
    "trend": scenarios.measure_rising_trend,
    "experiment": scenarios.decide_experiment,
    "population": scenarios.replace_population_member,
    "growth": scenarios.grow_network,
}


@pytest.mark.long("simulate-cluster")
@pytest.mark.parametrize("situation", [scenarios.add_beside_free_nodes, scenarios.add_beside_busy_nodes])
@pytest.mark.parametrize("verdict", VERDICTS)
def test_a_dishonest_node_decides_no_verdict(verdict: str, situation: scenarios.Situation) -> None:
    assert run_scenario(partial(VERDICTS[verdict], add_node=situation), trace=print) == []


@pytest.mark.long("simulate-cluster")
@pytest.mark.parametrize("verdict", ["gating", "regression", "ab-test", "trend"])
def test_a_node_that_is_excluded_from_selfplay_decides_no_verdict(verdict: str) -> None:
    assert run_scenario(partial(VERDICTS[verdict], add_node=scenarios.add_excluded_node), trace=print) == []


@pytest.mark.system
def test_a_trend_leaves_out_the_measurements_on_which_two_nodes_disagree() -> None:
    assert run_scenario(scenarios.measure_trend_without_third_node, trace=print) == []

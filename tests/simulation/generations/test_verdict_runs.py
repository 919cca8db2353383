"""One dishonest node decides no test, and honest nodes promote quickly. `make simulate-sprt` prints the figures."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from statistics import fmean
from unittest import mock

import pytest

from tests.simulation.generations.simulation import MAX_STEP_S
from tests.simulation.generations.verdict_runs import ELO1, START_S, Outcome, VerdictRun, measure_promotion_delay_s
from tests.simulation.generations.workloads import WORKLOADS

pytestmark = pytest.mark.long("simulate-sprt")

#: Half of the runs have equal players, and half a first player that is as strong as the upper bound.
RUNS = 200
NOMINAL_ERROR_RATE = 0.05
#: The runs of honest nodes. Each model is clearly stronger than its parent.
HONEST_RUNS, GENERATIONS, GAIN_ELO = 5, 12, 100
#: Far less than any timeout, so a promotion that waits for one fails the test.
MAX_PROMOTION_DELAY_S = 300


@pytest.fixture(autouse=True)
def _allow_long_steps() -> Iterator[None]:
    with mock.patch("statemachine.cluster.control.MAX_STEP_MS", MAX_STEP_S * 1_000):
        yield


def count_outcomes(kind: str, node_count: int, elo: int) -> Counter[Outcome]:
    runs = (VerdictRun(node_count, seed, elo, is_gated=kind == "gating") for seed in range(RUNS // 2))
    outcomes = Counter(run.run_gating_test() if kind == "gating" else run.run_ab_test() for run in runs)
    print(f"{kind}, {node_count} nodes, {elo} Elo:", ", ".join(f"{outcomes[outcome]} {outcome}" for outcome in Outcome))
    return outcomes


@pytest.mark.parametrize("node_count", [2, 3, 10])
@pytest.mark.parametrize("kind", ["gating", "A/B"])
def test_a_dishonest_node_does_not_raise_the_error_rate(kind: str, node_count: int) -> None:
    equal, stronger = (count_outcomes(kind, node_count, elo) for elo in (0, ELO1))
    assert equal[Outcome.PASSED] + stronger[Outcome.FAILED] <= NOMINAL_ERROR_RATE * RUNS
    if node_count > 2:  # Nothing shows which of two nodes is right.
        assert equal[Outcome.UNDECIDED] == stronger[Outcome.UNDECIDED] == 0


@pytest.mark.parametrize("node_count", [1, 2, 3, 10])
@pytest.mark.parametrize("workload", WORKLOADS)
def test_honest_nodes_promote_a_stronger_model_within_minutes(workload: str, node_count: int) -> None:
    delay_s = fmean(
        measure_promotion_delay_s(WORKLOADS[workload](node_count, START_S), node_count, seed, GENERATIONS, GAIN_ELO)
        for seed in range(HONEST_RUNS)
    )
    print(f"{workload}, {node_count} honest nodes: {delay_s:.1f} s from a new model to its promotion")
    assert delay_s <= MAX_PROMOTION_DELAY_S

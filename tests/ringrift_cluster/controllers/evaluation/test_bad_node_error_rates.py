"""The error rates of an SPRT when one node always pushes toward the wrong verdict.

The verdicts, exclusions and doubts come from the real decision rules. The simulation combines them as `verdict_checks`
does and avoids nodes as `node_objections` does, because the real controllers are too slow for this many tests.
`make simulate-sprt` runs the simulation and prints its figures.
"""

from __future__ import annotations

import heapq
from collections import Counter
from random import Random
from typing import NamedTuple

import pytest
from msgspec.structs import replace

from ringrift_cluster.scheduler.node_objections import MAX_AVOIDED_SUSPECTS
from statemachine.commands.plans import OneSidedSprt
from statemachine.evaluation.elo import expected_score
from statemachine.evaluation.node_comparison import Doubt, NodeComparison
from statemachine.evaluation.samples import build_sample
from statemachine.evaluation.sprt import log_likelihood_ratio
from statemachine.evaluation.verdicts import compute_ab_test_verdict
from statemachine.schema.matches import Faults
from statemachine.tallies import NodeResults, sum_node_results, total_games
from statemachine.types import Format, HoldKind, Tally
from tests.support.match_plans import build_plan

pytestmark = pytest.mark.long("simulate-sprt")

TESTS, PAIRS_PER_JOB, ELO1 = 2_000, 8, 70
#: The share of draws between equal players.
DRAW_RATE = 0.3
MAX_ERROR_RATE = 0.065
BAD_NODE = "node0"
PLAN = replace(build_plan(Format.SEQUENTIAL, ("patch", "base"), games=10**6), sprt=OneSidedSprt(0, 1000 * ELO1))


class Defect(NamedTuple):
    """How a node treats the player that should win the test."""

    bias_elo: int = 0
    #: The share of games that the player loses by a crash or on time. The node reports these faults.
    fault_rate: float = 0.0
    fault: str = "crashes"
    speed: int = 1


NO_DEFECT = Defect()
DEFECTS = {
    "healthy": NO_DEFECT,
    "crashes": Defect(fault_rate=1.0, speed=10),
    "time-losses": Defect(fault_rate=0.2, fault="time_losses"),
    "large-bias": Defect(bias_elo=400),
    "small-bias": Defect(bias_elo=2 * ELO1),
}


class Figures(NamedTuple):
    """The means over all tests of one scenario."""

    #: The share of tests with the wrong verdict, or without a verdict.
    error_rate: float
    #: The finished games of a test, including voided games.
    games: float
    bad_node_exclusion_rate: float
    false_exclusion_rate: float


_verdicts_by_histogram: dict[tuple[int, ...], str] = {}


def decide_test(results: NodeResults) -> str:
    """Return the real verdict. All games are played in pairs, so the verdict depends only on the histogram."""
    if results.histogram not in _verdicts_by_histogram:
        # The exact LLR is slow, so it is computed only if its approximation is anywhere near the bounds of 2.94.
        approximate_llr = log_likelihood_ratio(build_sample(results.tally, results.histogram), 0, ELO1)
        verdict = compute_ab_test_verdict(PLAN, results) if abs(approximate_llr) > 2.2 else ""
        _verdicts_by_histogram[results.histogram] = verdict
    return _verdicts_by_histogram[results.histogram]


def play_job(rng: Random, defect: Defect, *, is_h1_true: bool) -> NodeResults:
    score = expected_score(ELO1 - defect.bias_elo if is_h1_true else defect.bias_elo)
    draw_rate = DRAW_RATE * 4 * score * (1 - score)
    weights = (1 - score - draw_rate / 2, draw_rate, score - draw_rate / 2)
    half_points = rng.choices((0, 1, 2), weights, k=2 * PAIRS_PER_JOB)
    faults = Faults()
    if defect.fault_rate:
        forfeited_games = [game for game in range(len(half_points)) if rng.random() < defect.fault_rate]
        for game in forfeited_games:
            half_points[game] = 0 if is_h1_true else 2
        faults = Faults(**{f"{defect.fault}_{'a' if is_h1_true else 'b'}": len(forfeited_games)})
    histogram = [0] * 5
    for game in range(0, len(half_points), 2):
        histogram[half_points[game] + half_points[game + 1]] += 1
    tally = Tally(1, 1, half_points.count(2), half_points.count(0), half_points.count(1))
    return NodeResults((tally,), tuple(histogram), faults)


class SimulatedTest:
    """One A/B test on nodes that each run one job at a time."""

    def __init__(self, rng: Random, node_count: int, defect: Defect, *, is_h1_true: bool) -> None:
        self._rng = rng
        self._defect = defect
        self._is_h1_true = is_h1_true
        self._usable_nodes = [f"node{number}" for number in range(node_count)]
        self._results_by_node: dict[str, NodeResults] = {}
        #: A heap of the end time and the node of each running job.
        self._jobs: list[tuple[float, str]] = []
        self._now = 0.0
        self.excluded_nodes: list[str] = []
        self.games = 0

    def run_without_checks(self) -> str:
        total = NodeResults()
        while not decide_test(total):
            self._start_jobs(None)
            _, job_results = self._finish_next_job()
            total = sum_node_results((total, job_results))
        return decide_test(total)

    def run_with_checks(self, *, leave_one_out: bool) -> str:
        """Return the winner, or "" if the only two remaining nodes disagree."""
        doubt = None
        while True:
            self._start_jobs(doubt)
            node, job_results = self._finish_next_job()
            earlier_results = self._results_by_node.get(node, NodeResults())
            self._results_by_node[node] = sum_node_results((earlier_results, job_results))
            comparison = self._exclude_deviating_nodes()
            doubt = comparison.find_doubt(decide_test, suspects_all_nodes=leave_one_out)
            if doubt is not None and doubt.kind is HoldKind.CONFLICTING_NODES and len(self._usable_nodes) == 2:
                return ""
            if doubt is None or len(self._usable_nodes) == 1:
                verdict = decide_test(sum_node_results(self._results_by_node.values()))
                if verdict:
                    return verdict

    def _get_defect(self, node: str) -> Defect:
        return self._defect if node == BAD_NODE else NO_DEFECT

    def _start_jobs(self, doubt: Doubt | None) -> None:
        avoided_nodes: tuple[str, ...] = ()
        if doubt is not None and (doubt.kind is not HoldKind.SUSPECT_NODE or len(doubt.nodes) <= MAX_AVOIDED_SUSPECTS):
            avoided_nodes = doubt.nodes
        preferred_nodes = [node for node in self._usable_nodes if node not in avoided_nodes]
        busy_nodes = {node for _, node in self._jobs}
        for node in preferred_nodes or self._usable_nodes:
            if node not in busy_nodes:
                duration = self._rng.uniform(0.7, 1.3) / self._get_defect(node).speed
                heapq.heappush(self._jobs, (self._now + duration, node))

    def _finish_next_job(self) -> tuple[str, NodeResults]:
        self._now, node = heapq.heappop(self._jobs)
        job_results = play_job(self._rng, self._get_defect(node), is_h1_true=self._is_h1_true)
        self.games += total_games(job_results.tally)
        return node, job_results

    def _exclude_deviating_nodes(self) -> NodeComparison:
        """Void the games and stop the job of each deviating node. Return the comparison of the remaining nodes."""
        comparison = NodeComparison(self._results_by_node)
        while exclusion := comparison.find_node_to_exclude():
            self.excluded_nodes.append(exclusion.node)
            self._usable_nodes.remove(exclusion.node)
            del self._results_by_node[exclusion.node]
            self._jobs = sorted(job for job in self._jobs if job[1] != exclusion.node)
            comparison = NodeComparison(self._results_by_node)
        return comparison


def measure_scenario(node_count: int, defect_name: str, checks: str, *, is_h1_true: bool) -> Figures:
    """Simulate `TESTS` tests and print their figures. `checks` is `none`, `default` or `leave-one-out`."""
    scenario = f"{node_count} nodes, {defect_name}, checks: {checks}, {'H1' if is_h1_true else 'H0'} is true"
    rng = Random(scenario)
    defect = DEFECTS[defect_name]
    bad_nodes = set() if defect is NO_DEFECT else {BAD_NODE}
    totals: Counter[str] = Counter()
    for _ in range(TESTS):
        test = SimulatedTest(rng, node_count, defect, is_h1_true=is_h1_true)
        if checks == "none":
            winner = test.run_without_checks()
        else:
            winner = test.run_with_checks(leave_one_out=checks == "leave-one-out")
        totals["error_rate"] += winner != ("patch" if is_h1_true else "base")
        totals["games"] += test.games
        totals["bad_node_exclusion_rate"] += not bad_nodes.isdisjoint(test.excluded_nodes)
        totals["false_exclusion_rate"] += not bad_nodes.issuperset(test.excluded_nodes)
    figures = Figures(*(totals[name] / TESTS for name in Figures._fields))
    print(
        f"{scenario}: wrong verdicts {figures.error_rate:.2%}, {figures.games:.0f} games, bad node excluded "
        f"{figures.bad_node_exclusion_rate:.2%}, healthy node excluded {figures.false_exclusion_rate:.2%}"
    )
    return figures


at_each_bound = pytest.mark.parametrize("is_h1_true", [False, True], ids=["H0", "H1"])
in_each_cluster = pytest.mark.parametrize("node_count", [3, 20])


@at_each_bound
@in_each_cluster
@pytest.mark.parametrize("defect_name", ["crashes", "time-losses", "large-bias"])
def test_one_bad_node_does_not_decide_a_test(defect_name: str, node_count: int, is_h1_true: bool) -> None:
    assert measure_scenario(node_count, defect_name, "default", is_h1_true=is_h1_true).error_rate <= MAX_ERROR_RATE


@at_each_bound
@pytest.mark.parametrize(("node_count", "checks"), [(20, "default"), (20, "leave-one-out"), (3, "leave-one-out")])
def test_a_small_silent_bias_needs_many_nodes_or_leave_one_out(node_count: int, checks: str, is_h1_true: bool) -> None:
    assert measure_scenario(node_count, "small-bias", checks, is_h1_true=is_h1_true).error_rate <= MAX_ERROR_RATE


@at_each_bound
def test_the_default_checks_limit_a_small_silent_bias_among_three_nodes(is_h1_true: bool) -> None:
    """This scenario exceeds `MAX_ERROR_RATE`, as the manual states. The bound only detects a regression."""
    assert measure_scenario(3, "small-bias", "default", is_h1_true=is_h1_true).error_rate <= 0.11


@at_each_bound
@in_each_cluster
@pytest.mark.parametrize("checks", ["none", "default", "leave-one-out"])
def test_a_healthy_cluster_keeps_its_error_rates_and_its_nodes(checks: str, node_count: int, is_h1_true: bool) -> None:
    figures = measure_scenario(node_count, "healthy", checks, is_h1_true=is_h1_true)
    assert figures.error_rate <= MAX_ERROR_RATE
    assert figures.false_exclusion_rate <= 0.005

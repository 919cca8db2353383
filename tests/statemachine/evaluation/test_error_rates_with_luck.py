"""The error rates of tests whose pairs of games have the same dice, so that luck splits most pairs 1:1.

`make simulate-sprt` runs the simulation and prints its figures. The bounds are checked after every 20 games.
"""

from __future__ import annotations

from functools import cache

import numpy as np
import pytest

from statemachine.evaluation.abtests import MIN_GAMES, estimate_elo_difference
from statemachine.evaluation.node_comparison import NodeComparison
from statemachine.evaluation.samples import ScoreSample, build_sample
from statemachine.evaluation.sprt import Sprt
from statemachine.tallies import NodeResults, sum_histograms
from tests.support.lucky_pairs import draw_pairs, tally_pairs

pytestmark = [pytest.mark.long("simulate-sprt"), pytest.mark.parametrize("decisive_share", [0.5, 0.25, 0.05, 0.005])]

TESTS, PAIRS_PER_JOB = 2_000, 10
#: The nominal 5 % and two standard errors of the simulation.
MAX_ERROR_RATE = 0.06
SPRTS = {
    "gate": Sprt(0, 70, 0.05, 0.05, exact=True),
    "mature gate": Sprt(0, 35, 0.05, 0.05, exact=True),
    "regression": Sprt(-70, 0, 0.05, 0.05, exact=True),
    "gate with luck": Sprt(-70, 0, 0.05, 0.001, exact=True),
    "A/B": Sprt(0, 35, 0.025, 0.05, exact=True, two_sided=True),
}


def build_pair_sample(histogram: tuple[int, ...]) -> ScoreSample:
    return build_sample(tally_pairs(histogram), histogram)


@cache
def compute_llr(test: Sprt, histogram: tuple[int, ...]) -> float:
    return test.llr(build_pair_sample(histogram))


def simulate_test(test: Sprt, elo: float, decisive_share: float, rng: np.random.Generator) -> tuple[bool, int]:
    """Return whether H1 was accepted, and the number of games."""
    lower, upper = test.bounds
    histogram = draw_pairs(rng, elo, decisive_share, MIN_GAMES // 2)
    while lower < (llr := compute_llr(test, histogram)) < upper:
        histogram = sum_histograms(histogram, draw_pairs(rng, elo, decisive_share, PAIRS_PER_JOB), 1)
    return llr >= upper, 2 * sum(histogram)


@pytest.mark.parametrize("is_h1_true", [False, True], ids=["H0", "H1"])
@pytest.mark.parametrize("name", SPRTS)
def test_a_sequential_test_keeps_its_error_rates(name: str, is_h1_true: bool, decisive_share: float) -> None:
    test, rng = SPRTS[name], np.random.default_rng(1)
    elo = test.elo1 if is_h1_true else test.elo0
    accepted, games = np.array([simulate_test(test, elo, decisive_share, rng) for _ in range(TESTS)]).T
    error_rate = np.mean(accepted != is_h1_true)
    print(f"{name}, {elo} Elo, {decisive_share} decisive: error rate {error_rate:.2%}, {games.mean():.0f} games")
    nominal_rate = test.beta if is_h1_true else 0.05
    assert error_rate <= nominal_rate + 2 * (nominal_rate / TESTS) ** 0.5


@pytest.mark.parametrize("elo", [0, 1.5, 5, 35])
@pytest.mark.parametrize("pairs", [50, 500])
def test_the_confidence_interval_keeps_its_coverage(pairs: int, elo: float, decisive_share: float) -> None:
    rng = np.random.default_rng(1)
    samples = (build_pair_sample(draw_pairs(rng, elo, decisive_share, pairs)) for _ in range(TESTS))
    estimates = [estimate_elo_difference(sample, 0.05) for sample in samples]
    miss_rate = np.mean([not estimate.low <= elo <= estimate.high for estimate in estimates])
    print(f"{pairs} pairs, {elo} Elo, {decisive_share} decisive: the interval misses in {miss_rate:.2%}")
    # A normal approximation understates a true difference that rests on a few pairs.
    has_few_decisive_pairs = pairs * decisive_share < 20
    assert miss_rate <= (0.15 if elo and has_few_decisive_pairs else MAX_ERROR_RATE)


def test_a_few_decisive_pairs_do_not_exclude_a_healthy_node(decisive_share: float) -> None:
    rng = np.random.default_rng(1)
    for _ in range(TESTS):
        histograms = {f"node-{pairs}": draw_pairs(rng, 0, decisive_share, pairs) for pairs in (10, 50, 500)}
        results = {node: NodeResults(tally=tally_pairs(bins), histogram=bins) for node, bins in histograms.items()}
        assert NodeComparison(results).find_node_to_exclude() is None

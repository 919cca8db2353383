"""The sequential probability ratio test (SPRT): sign, symmetry, bounds and measured error rates."""

from __future__ import annotations

import math
import random

import msgspec
import pytest

from statemachine.commands.gauntlets import StartGauntlet
from statemachine.evaluation.samples import build_sample
from statemachine.evaluation.sprt import MIN_VARIANCE, build_gauntlet_sprt, evaluate_sprt, log_likelihood_ratio
from statemachine.schema.gauntlets import Gauntlet, GauntletStatus
from statemachine.types import Tally
from tests.support.state_machine import digest_of

SPEC = StartGauntlet("g", "square8_2p", digest_of("new"), "random", elo0=0, elo1=70, floor_games=40, cap_games=4_000)


def gauntlet(histogram, spec=SPEC) -> Gauntlet:
    """A running gauntlet of two-player pairs with this pentanomial histogram."""
    points = sum(h * n for h, n in enumerate(histogram))
    games = 2 * sum(histogram)
    wins, odd = divmod(points, 2)
    tally = Tally(1, 1, wins, games - wins - odd, odd)
    return Gauntlet(spec, GauntletStatus.RUNNING, 1, 0, (tally,), tuple(histogram))


def ratio(histogram, elo0, elo1) -> float:
    """The log-likelihood ratio of groups of two-player games."""
    return log_likelihood_ratio(build_sample(gauntlet(histogram).tally, histogram), elo0, elo1)


def test_a_winner_has_a_positive_ratio_and_a_loser_a_negative_one():
    assert ratio((0, 2, 10, 20, 8), 0, 70) > 0
    assert ratio((8, 20, 10, 2, 0), 0, 70) < 0


def test_the_ratio_is_symmetric_about_the_middle_of_both_hypotheses():
    histogram = (3, 5, 20, 14, 8)
    assert ratio(histogram, -35, 35) == pytest.approx(-ratio(histogram[::-1], -35, 35))
    assert ratio((5, 5, 5, 5, 5), -35, 35) == pytest.approx(0, abs=1e-9)


def test_the_ratio_grows_with_the_number_of_groups_of_one_mixture():
    once, tenfold = ratio((0, 2, 10, 20, 8), 0, 70), ratio((0, 20, 100, 200, 80), 0, 70)
    assert tenfold == pytest.approx(10 * once, rel=1e-2)


def test_correlated_games_of_one_opening_weigh_less_than_independent_ones():
    """Pairs in which one player wins both games have a higher variance, so the same score is weaker evidence."""
    correlated, independent = (40, 0, 0, 0, 60), (4, 16, 30, 36, 14)
    scores = [sum(h * n for h, n in enumerate(x)) / (4 * sum(x)) for x in (correlated, independent)]
    assert scores[0] == scores[1]
    assert 0 < ratio(correlated, 0, 70) < ratio(independent, 0, 70)


def test_the_normal_approximation_is_the_formula_it_claims_to_be():
    histogram = (10, 20, 40, 20, 30)
    n = sum(histogram)
    mean = sum(h / 4 * k for h, k in enumerate(histogram)) / n
    variance = sum(k * (h / 4 - mean) ** 2 for h, k in enumerate(histogram)) / n
    s0, s1 = 0.5, 1 / (1 + 10 ** (-70 / 400))
    assert ratio(histogram, 0, 70) == pytest.approx(n * (s1 - s0) * (2 * mean - s0 - s1) / (2 * variance), rel=1e-3)


@pytest.mark.parametrize("histogram", [(), (0, 0, 0, 0, 0)])
def test_nothing_played_says_nothing(histogram):
    assert ratio(histogram, 0, 70) == 0.0


def test_identical_groups_use_a_minimum_variance():
    s1 = 1 / (1 + 10 ** (-70 / 400))
    assert ratio((0, 0, 50, 0, 0), 0, 70) == pytest.approx(50 * (s1 - 0.5) * (0.5 - s1) / (2 * MIN_VARIANCE), rel=1e-3)
    assert math.isfinite(ratio((0, 0, 0, 0, 500), 0, 70))


def test_bounds_are_walds():
    lower, upper = build_gauntlet_sprt(gauntlet((0, 0, 1, 0, 0))).bounds
    assert (lower, upper) == (pytest.approx(math.log(0.05 / 0.95)), pytest.approx(math.log(0.95 / 0.05)))


def test_below_the_floor_the_test_is_open_however_clear_it_looks():
    reading = evaluate_sprt(gauntlet((0, 0, 0, 0, 19)))
    assert (reading.verdict, reading.games, reading.groups, reading.score) == ("", 38, 19, 1.0)
    assert evaluate_sprt(gauntlet((0, 0, 0, 0, 20))).verdict == "accepted"
    assert evaluate_sprt(gauntlet((20, 0, 0, 0, 0))).verdict == "rejected"


def test_nothing_played_is_an_open_test():
    empty = Gauntlet(SPEC, GauntletStatus.RUNNING, 1, 0)
    assert (evaluate_sprt(empty).verdict, evaluate_sprt(empty).score, evaluate_sprt(empty).games) == ("", 0.5, 0)


def test_results_are_compared_with_what_an_equal_side_took():
    test = gauntlet((40, 20, 40))
    equal = build_sample(test.tally, test.histogram)
    assert abs(evaluate_sprt(test, equal).llr) < abs(evaluate_sprt(test).llr), "what was measured is uncertain"
    weaker = build_sample(gauntlet((80, 10, 10)).tally, (80, 10, 10))
    assert evaluate_sprt(test, weaker).llr > evaluate_sprt(test, equal).llr


def test_at_the_cap_an_undecided_test_is_inconclusive():
    spec = StartGauntlet("g", "square8_2p", digest_of("new"), "random", elo1=70, floor_games=4, cap_games=60)
    undecided = (3, 7, 7, 9, 4)
    assert evaluate_sprt(gauntlet(undecided, spec)).verdict == "inconclusive"
    assert evaluate_sprt(gauntlet((3, 7, 7, 8, 4), spec)).verdict == ""


def test_a_readings_evidence_passes_the_bound_exactly_when_the_reading_did():
    for wins in range(20, 60):
        reading = evaluate_sprt(gauntlet((10, 0, 0, 10, wins)))
        evidence = reading.to_verdict_evidence("g")
        assert (evidence.llr_milli >= evidence.upper_milli) == (reading.llr >= reading.upper)
        assert (evidence.games, evidence.groups, evidence.gauntlet) == (reading.games, reading.groups, "g")


def outcome(elo: float, rng: random.Random, draws: float = 0.2) -> str:
    """Simulate an SPRT until its verdict, using pairs whose opening favours one side."""
    histogram = [0] * 5
    score = 1 / (1 + 10 ** (-elo / 400))
    while True:
        lean = rng.uniform(-0.2, 0.2)
        points = 0
        for side in (lean, -lean):
            p = score + side
            win = p - draws / 2
            r = rng.random()
            points += 2 if r < win else 1 if r < win + draws else 0
        histogram[points] += 1
        if sum(histogram) % 10 == 0:
            verdict = evaluate_sprt(gauntlet(histogram)).verdict
            if verdict:
                return verdict


@pytest.mark.many_cases
@pytest.mark.parametrize(("elo", "wrong"), [(0, "accepted"), (70, "rejected")])
def test_the_error_rates_are_about_those_that_were_asked_for(elo, wrong):
    rng = random.Random(2024)
    runs = 400
    mistakes = sum(outcome(elo, rng) == wrong for _ in range(runs))
    assert mistakes / runs <= 0.05 * 1.5
    assert mistakes > 0, "a test without any mistake is not the one that was asked for"


@pytest.mark.parametrize(("games", "accepted", "rejected"), [(20, 16, 4), (50, 35, 20), (100, 62, 47)])
def test_the_power_of_a_short_sprt_matches_its_description(games, accepted, rejected):
    """Uses pairs of independent games without draws and the default bounds (see the gauntlet modes)."""
    spec = msgspec.structs.replace(SPEC, floor_games=games, cap_games=games)

    def verdict(points: int) -> str:
        share, groups = points / games, games // 2
        both, none = round(groups * share**2), round(groups * (1 - share) ** 2)
        return evaluate_sprt(gauntlet((none, 0, groups - both - none, 0, both), spec)).verdict

    verdicts = [verdict(points) for points in range(games + 1)]
    assert verdicts.index("accepted") == accepted
    assert games - verdicts[::-1].index("rejected") == rejected
    assert set(verdicts[rejected + 1 : accepted]) == {"inconclusive"}

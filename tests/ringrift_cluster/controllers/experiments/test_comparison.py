"""Comparison of branches with known true strength: property tests for bounds, and simulations for error rates."""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Callable

import numpy as np
import pytest
from hypothesis import given
from hypothesis import strategies as st

from ringrift_cluster.controllers.experiments.comparison import (
    EloComparisonResult,
    RunToRunEloDeviation,
    average_elo_over_end_of_run,
    compare_champions,
    compare_mean_elo_of_runs,
    estimate_detectable_elo_difference,
    get_timeline_value_at,
    t_quantile,
)
from statemachine.evaluation.elo import compute_rankings, expected_score
from statemachine.schema.matches import PairStanding
from statemachine.tallies import ConfigResults
from statemachine.types import Tally
from tests.support.messages import numbers_in

#: Standard error of a rating after 600 games.
RATING = 14.0
CASES = 1_000

elos = st.floats(-3_000, 3_000)
some_runs = st.lists(elos, min_size=1, max_size=6)


def rates(compare: Callable[[np.random.Generator], EloComparisonResult], cases: int = CASES) -> dict[str, float]:
    """Return the frequency of each verdict over many simulated cases."""
    rng = np.random.default_rng(1)
    found = Counter(compare(rng).verdict for _ in range(cases))
    return {verdict: count / cases for verdict, count in found.items()}


def runs_of(rng: np.random.Generator, count: int, spread: float, elo: float = 0.0) -> list[float]:
    """Simulate the measured ratings of `count` runs with the same settings."""
    numbers: list[float] = rng.normal(elo, math.hypot(spread, RATING), count).tolist()
    return numbers


def check(found: EloComparisonResult) -> None:
    """Check that the verdict holds for the whole confidence interval."""
    better, worse = found.low > 0, found.high < 0
    assert found.verdict == ("better" if better else "worse" if worse else "undecided")
    assert found.low <= found.difference <= found.high


@given(elos, st.floats(0, 500))
def test_one_run_of_each_only_tells_which_champion_is_stronger(elo: float, stderr: float) -> None:
    found = compare_champions("g31", "g28", elo, stderr)
    check(found)
    assert (found.about, found.runs) == ("champions", (1, 1))
    mirrored = compare_champions("g28", "g31", -elo, stderr)
    assert (mirrored.low, mirrored.high) == (-found.high, -found.low)
    if found.verdict != "undecided":
        assert mirrored.sentence == found.sentence


@given(some_runs, some_runs, st.lists(some_runs, max_size=3))
def test_a_verdict_needs_the_whole_interval_and_several_runs(
    runs: list[float], others: list[float], earlier: list[list[float]]
) -> None:
    found = compare_mean_elo_of_runs("fast", runs, others, earlier=earlier)
    assert found.about == "settings"
    if min(len(runs), len(others)) < 2:
        assert (found.verdict, found.low, found.high) == ("undecided", -2_000, 2_000)
    else:
        assert found.low <= found.difference <= found.high or found.low == -2_000
    if found.verdict != "undecided":
        check(found)
    mirrored = compare_mean_elo_of_runs("fast", others, runs, earlier=earlier)
    assert (mirrored.low, mirrored.high) == (-found.high, -found.low)


def test_at_most_one_in_twenty_equal_champions_is_called_stronger() -> None:
    """Ratings use 400 games between the champions, and fewer that link them to a baseline via a weaker model."""
    old, ours, theirs = (f"{name}@{'0' * 64}" for name in "abc")

    def meeting(rng: np.random.Generator, a: str, b: str, games: int, elo: float) -> PairStanding:
        won = int(rng.binomial(games, expected_score(elo)))
        return PairStanding("", a, b, (Tally(1, 1, won, games - won, 0),))

    def compare(rng: np.random.Generator) -> EloComparisonResult:
        rows = (
            meeting(rng, ours, theirs, 400, 0),
            meeting(rng, old, theirs, 100, -200),
            meeting(rng, old, "random", 100, 300),
        )
        row = next(
            row for row in compute_rankings(ConfigResults("", rows, {}), {theirs: 0.0}) if row.participant == ours
        )
        assert 15 < row.stderr < 19
        return compare_champions("g31", "g28", row.elo, row.stderr)

    assert 0.935 <= rates(compare)["undecided"] <= 0.99


@pytest.mark.parametrize(
    ("comparison", "verdict", "difference", "interval"),
    [
        (compare_champions("g31", "g28", 62, 17.2), "better", 62, (28, 96)),
        (compare_champions("g31", "g28", 12, 17.2), "undecided", 12, (-22, 46)),
        (compare_mean_elo_of_runs("fast", [130, 165, 95], [0, 20, -20]), "better", 130, (58, 202)),
        (compare_mean_elo_of_runs("slow", [0, 20, -20, 0], [130, 165, 95]), "worse", -130, (-205, -55)),
        (compare_mean_elo_of_runs("fast", [40, 85, -5], [0, 30, -30]), "undecided", 40, (-52, 132)),
    ],
)
def test_a_comparison_states_its_difference_and_interval(
    comparison: EloComparisonResult, verdict: str, difference: int, interval: tuple[int, int]
) -> None:
    assert (comparison.verdict, comparison.difference) == (verdict, difference)
    assert (comparison.low, comparison.high) == interval
    assert {difference, *interval} <= numbers_in(comparison.sentence)


@pytest.mark.system
@pytest.mark.parametrize("runs", [2, 3, 5])
@pytest.mark.parametrize("spreads", [(20, 20), (40, 80)])
def test_at_most_one_in_twenty_equal_settings_is_called_different(runs: int, spreads: tuple[int, int]) -> None:
    def compare(rng: np.random.Generator) -> EloComparisonResult:
        return compare_mean_elo_of_runs("", *(runs_of(rng, runs, spread) for spread in spreads))

    assert rates(compare)["undecided"] >= 0.945


@pytest.mark.system
@pytest.mark.parametrize("runs", [2, 3, 5])
def test_earlier_runs_help_to_find_a_difference_and_add_no_error(runs: int) -> None:
    def compare(rng: np.random.Generator, elo: float, with_earlier: bool) -> EloComparisonResult:
        earlier = [runs_of(rng, 3, 40, 300 * n) for n in range(5)]
        ours, theirs = runs_of(rng, runs, 40, elo), runs_of(rng, runs, 40)
        return compare_mean_elo_of_runs("", ours, theirs, earlier=earlier if with_earlier else ())

    assert rates(lambda rng: compare(rng, 0, True))["undecided"] >= 0.945
    finds = estimate_detectable_elo_difference(runs, RunToRunEloDeviation(math.hypot(40, RATING), 10))
    assert rates(lambda rng: compare(rng, finds, True))["better"] == pytest.approx(0.8, abs=0.04)
    assert rates(lambda rng: compare(rng, finds, False))["better"] < 0.77


@pytest.mark.system
@pytest.mark.parametrize(("runs", "spread", "elo"), [(2, 20, 251), (3, 20, 86), (3, 80, 284), (5, 40, 88)])
def test_the_stated_detectable_difference_has_80_percent_power(runs: int, spread: int, elo: int) -> None:
    finds = estimate_detectable_elo_difference(runs, RunToRunEloDeviation(math.hypot(spread, RATING)))
    assert finds == pytest.approx(elo, rel=0.02)

    def compare(rng: np.random.Generator) -> EloComparisonResult:
        return compare_mean_elo_of_runs("", runs_of(rng, runs, spread, finds), runs_of(rng, runs, spread))

    assert rates(compare)["better"] == pytest.approx(0.8, abs=0.04)


@pytest.mark.parametrize(
    ("freedom", "quantile"), [(1, 12.7062), (1.5, 6.0167), (2, 4.3027), (3, 3.1824), (10, 2.2281), (1e5, 1.9600)]
)
def test_student_t_quantiles_match_published_tables(freedom: float, quantile: float) -> None:
    assert t_quantile(0.05, freedom) == pytest.approx(quantile, rel=1e-4)


def test_a_line_of_champions_is_read_at_a_machine_time() -> None:
    line = [(0.0, "g1"), (5.0, "g2"), (5.0, "g3"), (9.0, "g4")]
    assert [get_timeline_value_at(line, spent) for spent in (-1, 0, 4.9, 5, 100)] == [None, "g1", "g1", "g3", "g4"]


def test_a_run_score_is_its_mean_champion_rating_in_the_last_quarter() -> None:
    line = [(0.0, 0.0), (100.0, 100.0), (135.0, 200.0), (139.0, 600.0), (150.0, 9_000.0)]
    assert average_elo_over_end_of_run(line, 100, 140) == (5 * 100 + 4 * 200 + 1 * 600) / 10
    assert average_elo_over_end_of_run(line, 140, 140) == 600
    assert average_elo_over_end_of_run(line[2:], 100, 140) == (4 * 200 + 1 * 600) / 5
    assert average_elo_over_end_of_run(line, -8, -4) is None


@given(st.lists(st.tuples(st.floats(0, 100), elos), min_size=1, max_size=8), st.floats(0, 50), st.floats(0, 50))
def test_a_run_score_lies_between_the_ratings_of_its_champions(
    line: list[tuple[float, float]], start: float, more: float
) -> None:
    line.sort()
    found = average_elo_over_end_of_run(line, start, start + more)
    had = [elo for at, elo in line if at <= start + more]
    if found is None:
        assert not had
    else:
        assert min(had) - 1e-6 <= found <= max(had) + 1e-6

"""Ratings stay close to known strengths over long runs, in which the real controllers choose the games."""

from __future__ import annotations

from itertools import chain
from statistics import fmean

import pytest

from tests.simulation.ratings.outcomes import average_outcomes, list_scenarios, simulate_run

LONG = pytest.mark.long("simulate-ratings")


@pytest.mark.parametrize(
    ("generations", "runs"),
    [
        pytest.param(10, 12, marks=pytest.mark.long("simulate-scheduling")),
        pytest.param(100, 8, marks=LONG),
        pytest.param(1000, 2, marks=LONG),
    ],
)
def test_the_gain_of_the_second_half_is_accurate_and_the_intervals_hold(generations: int, runs: int) -> None:
    """A short run, or one without a gate, has too few games for 30 Elo. The mean of several runs must be accurate."""
    outcomes = {
        scenario: [simulate_run(scenario, seed) for seed in range(runs)] for scenario in list_scenarios(generations)
    }
    means = {scenario: average_outcomes(runs_of_scenario) for scenario, runs_of_scenario in outcomes.items()}
    assert {scenario: mean for scenario, mean in means.items() if not mean.is_gain_accurate} == {}
    assert fmean(mean.coverage for mean in means.values()) >= 0.9
    accurate_share = fmean(outcome.is_gain_accurate for outcome in chain(*outcomes.values()))
    assert accurate_share >= (0.7 if generations == 10 else 0.85)

"""The error rates of the one-sided SPRT when 200 jobs are in flight and results arrive in order of completion.

Decisive games are shorter than draws, and the first player's wins are the shortest, so early results are biased.
`make simulate-sprt` runs the simulation and prints its figures.
"""

from __future__ import annotations

import numpy as np
import pytest

from statemachine.evaluation.abtests import MIN_GAMES
from statemachine.evaluation.elo import expected_score
from statemachine.evaluation.likelihood import NORMALIZED_ELO_SCALE
from statemachine.evaluation.samples import ScoreSample
from statemachine.evaluation.sprt import Sprt

pytestmark = pytest.mark.long("simulate-sprt")

TESTS, SLOTS, PAIRS_PER_JOB, JOBS_PER_SLOT = 2_000, 200, 3, 24
SCORES = np.linspace(0, 1, 5)
EQUAL_PAIRS = np.array([0.01, 0.23, 0.52, 0.23, 0.01])
#: The mean duration in seconds of a pair with 0 to 2 points.
PAIR_SECONDS = np.array([45, 55, 70, 50, 35])


def pair_probabilities(elo: float, *, normalized: bool) -> np.ndarray:
    """Tilt `EQUAL_PAIRS` until the first player's advantage is `elo`."""
    low, high = -1.0, 1.0
    for _ in range(50):
        tilt = (low + high) / 2
        probabilities = EQUAL_PAIRS * (1 + tilt * (SCORES - 0.5))
        mean = probabilities @ SCORES
        deviation = np.sqrt(2 * probabilities @ (SCORES - mean) ** 2)
        target = 0.5 + elo * deviation / NORMALIZED_ELO_SCALE if normalized else expected_score(elo)
        low, high = (tilt, high) if mean < target else (low, tilt)
    return probabilities


def simulate(test: Sprt, probabilities: np.ndarray, rng: np.random.Generator) -> tuple[bool, int]:
    """Check the bounds after every job. Return whether H1 was accepted, and the number of games."""
    lower, upper = test.bounds
    speeds, clocks = rng.uniform(0.5, 2, (SLOTS, 1)), np.zeros((SLOTS, 1))
    late_jobs, late_times, totals = np.zeros((0, 5), int), np.zeros(0), np.zeros(5, int)
    while True:
        new_jobs = rng.multinomial(PAIRS_PER_JOB, probabilities, (SLOTS, JOBS_PER_SLOT))
        end_times = clocks + np.cumsum(new_jobs @ PAIR_SECONDS * rng.uniform(0.7, 1.3, new_jobs.shape[:2]) / speeds, 1)
        clocks = end_times[:, -1:]
        jobs, times = np.concatenate([late_jobs, new_jobs.reshape(-1, 5)]), np.append(late_times, end_times)
        order = np.argsort(times)
        # Results after the earliest slot's last job must wait until that slot's next jobs are drawn.
        arrived, late = np.split(order, [np.count_nonzero(times <= clocks.min())])
        counts = totals + np.cumsum(jobs[arrived], 0)
        late_jobs, late_times, totals = jobs[late], times[late], counts[-1]
        for row in counts[may_decide(test, counts)].tolist():
            llr = test.llr(ScoreSample(tuple(zip(SCORES.tolist(), row, strict=True)), group_games=2))
            if not lower < llr < upper:
                return llr >= upper, 2 * sum(row)


def may_decide(test: Sprt, counts: np.ndarray) -> np.ndarray:
    """Select the rows of pair counts whose approximate LLR is near a bound, because the exact LLR is slower."""
    pairs = counts.sum(1)
    mean = counts @ SCORES / pairs
    variance = np.maximum(counts @ SCORES**2 / pairs - mean**2, 1e-6)
    s0, s1 = (
        0.5 + elo * np.sqrt(2 * variance) / NORMALIZED_ELO_SCALE if test.normalized else expected_score(elo)
        for elo in (test.elo0, test.elo1)
    )
    llr = pairs * (s1 - s0) * (2 * mean - s0 - s1) / (2 * variance)
    margin = 0.02 + 50 / pairs
    return (2 * pairs >= MIN_GAMES) & (np.abs(llr) > test.bounds[1] - margin)


@pytest.mark.parametrize("is_h1_true", [False, True], ids=["H0", "H1"])
@pytest.mark.parametrize(("elo0", "elo1", "normalized"), [(0, 5, False), (-6, 2, True)], ids=["logistic", "normalized"])
def test_each_error_rate_is_at_most_six_percent(elo0: float, elo1: float, normalized: bool, is_h1_true: bool) -> None:
    test = Sprt(elo0, elo1, 0.05, 0.05, exact=True, normalized=normalized)
    probabilities = pair_probabilities(elo1 if is_h1_true else elo0, normalized=normalized)
    rng = np.random.default_rng([1, normalized, is_h1_true])
    accepted, games = np.array([simulate(test, probabilities, rng) for _ in range(TESTS)]).T
    error_rate = np.mean(accepted != is_h1_true)
    print(f"error rate {error_rate:.2%}, mean length {games.mean():.0f} games")
    assert error_rate <= 0.06

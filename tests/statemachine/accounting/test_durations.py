"""The duration of a job is estimated as a start-up and a time per game."""

from __future__ import annotations

import random

import pytest

from statemachine.accounting.durations import MAX_SAMPLES, add_sample, estimate_duration
from statemachine.evaluation.samples import build_sample
from statemachine.schema.timings import JobSample, Timing
from statemachine.types import Tally


def measure(*samples: tuple[int, int], prepare_ms: int = 0, timing: Timing | None = None) -> Timing:
    for size, run_ms in samples:
        timing = add_sample(
            timing, JobSample(size, prepare_ms, run_ms), "games", run_ms + (timing.at_ms if timing else 0)
        )
    assert timing is not None
    return timing


@pytest.mark.parametrize("seed", range(40))
def test_noisy_jobs_reveal_the_start_up(seed: int) -> None:
    rng = random.Random(seed)
    start_ms, game_ms = rng.choice((500, 10_000, 60_000)), rng.choice((1, 20, 300))
    games = 10 * start_ms // game_ms
    sizes = [max(games // 50, 1), *[games] * 30]
    estimate = estimate_duration(measure(*((n, int((start_ms + n * game_ms) * rng.uniform(0.9, 1.1))) for n in sizes)))
    assert estimate.start_ms == pytest.approx(start_ms, rel=0.25)
    assert estimate.estimate_size(20 * start_ms) == pytest.approx(19 * start_ms / game_ms, rel=0.15)


def test_jobs_of_one_size_reveal_no_start_up() -> None:
    timing = measure((100, 5_000), (110, 5_100), prepare_ms=300)
    assert timing.fixed_ms is None
    assert [estimate_duration(timing, assumed).start_ms for assumed in (0, 2_000, 10**6)] == [300, 2_300, 5_300]


def test_a_program_that_only_starts_gets_larger_jobs_step_by_step() -> None:
    estimate = estimate_duration(measure((1, 31_000), (4, 31_000)))
    assert estimate.start_ms == 31_000
    assert 4 < estimate.estimate_size(20_000) < estimate.estimate_size(155_000) == 16


def test_a_cold_first_job_is_forgotten() -> None:
    timing = measure((10, 60_000), *[(100, 3_000)] * MAX_SAMPLES, (10, 1_200))
    assert timing.fixed_ms == pytest.approx(1_000, rel=0.05)


def test_a_burst_of_jobs_from_the_fast_machines_hardly_changes_the_speed() -> None:
    timing, sizes = None, []
    for second in range(60, 1_200, 60):
        # Thirty machines finish every minute, and thirty slower machines every third minute.
        for run_ms in [180_000] * 30 * (second % 180 == 0) + [60_000] * 30:
            timing = add_sample(timing, JobSample(100, 0, run_ms), "games", 1_000 * second)
        sizes.append(estimate_duration(timing).estimate_size(90_000))
    assert sizes[-6:] == pytest.approx([100] * 6, rel=0.1)


@pytest.mark.parametrize(("run_ms", "smallest_ms"), [(1_800, 1_200), (600, 900), (30_000, 30_000), (100, 100)])
def test_only_a_large_change_of_the_start_up_is_accepted_at_once(run_ms: int, smallest_ms: int) -> None:
    assert measure((1, 1_000), (1, run_ms)).smallest.run_ms == smallest_ms


def test_another_unit_starts_a_new_measurement() -> None:
    sample = JobSample(7, 0, 1_000)
    assert add_sample(measure((1, 500), (9, 900)), sample, "steps", 5) == add_sample(None, sample, "steps", 5)


@pytest.mark.parametrize(
    ("tally", "is_clear_loss"),
    [
        ((), False),
        ((Tally(1, 1, 36, 64, 0),), False),
        ((Tally(1, 1, 34, 66, 0),), True),
        ((Tally(1, 1, 0, 8, 0),), False),
        ((Tally(1, 1, 0, 10, 90),), True),
        ((Tally(1, 1, 90, 10, 0),), False),
        ((Tally(1, 3, 25, 75, 0),), False),
        ((Tally(1, 3, 10, 190, 0),), True),
    ],
)
def test_a_clear_loss_is_three_standard_errors_below_the_score_of_the_seats(tally, is_clear_loss: bool) -> None:
    assert build_sample(tally, ()).is_clearly_below(0) is is_clear_loss

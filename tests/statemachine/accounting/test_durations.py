"""The duration of a job is estimated as a start-up and a time per game."""

from __future__ import annotations

import random

import pytest

from statemachine.accounting.durations import MAX_SAMPLES, add_sample, estimate_duration
from statemachine.accounting.job_sizes import PROBE_INTERVAL
from statemachine.evaluation.samples import build_sample
from statemachine.feature_levels import STEADY_START_UPS
from statemachine.feature_levels import SUPPORTED_FEATURE_LEVEL as LEVEL
from statemachine.schema.timings import JobSample, Timing
from statemachine.types import Tally


def measure(*samples: tuple[int, int], prepare_ms: int = 0, timing: Timing | None = None, level: int = LEVEL) -> Timing:
    for size, run_ms in samples:
        now_ms = run_ms + (timing.at_ms if timing else 0)
        timing = add_sample(timing, JobSample(size, prepare_ms, run_ms), "games", now_ms, level)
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


@pytest.mark.parametrize(("level", "fixed_ms"), [(LEVEL, 4_000), (STEADY_START_UPS - 1, 0)])
def test_large_jobs_on_a_busy_machine_hardly_lower_the_start_up(level: int, fixed_ms: int) -> None:
    idle_timing = measure((100, 14_000), (900, 94_000), level=level)
    assert idle_timing.fixed_ms == 4_000
    busy_timing = measure(*[(900, 188_000)] * MAX_SAMPLES, timing=idle_timing, level=level)
    assert busy_timing.fixed_ms == pytest.approx(fixed_ms, rel=0.2)


def test_a_start_up_that_a_fast_period_has_inflated_returns() -> None:
    fast_timing = measure((100, 14_000), (900, 94_000), *[(900, 47_000)] * 30)
    assert fast_timing.fixed_ms > 8_000
    assert measure(*[(900, 94_000)] * 300, timing=fast_timing).fixed_ms == pytest.approx(4_000, rel=0.1)


def test_a_start_up_that_a_busy_machine_has_hidden_appears_later() -> None:
    busy_timing = measure((100, 14_000), (200, 48_000))
    assert busy_timing.fixed_ms == 0
    assert measure(*[(200, 24_000)] * 12, timing=busy_timing).fixed_ms == pytest.approx(4_000, rel=0.1)


def test_small_jobs_lower_the_start_up_step_by_step() -> None:
    timing = measure((10, 5_000), (900, 94_000))
    estimates_ms = []
    for _ in range(12):
        timing = measure(*[(900, 92_000)] * 5, (10, 3_000), timing=timing)
        estimates_ms.append(timing.fixed_ms)
    assert estimates_ms == sorted(estimates_ms, reverse=True)
    assert estimates_ms[0] > 3_000
    assert estimates_ms[-1] == pytest.approx(2_000, rel=0.1)


@pytest.mark.parametrize("probe_interval", [PROBE_INTERVAL, 1_000])
@pytest.mark.parametrize("seed", range(20))
def test_a_changing_load_never_makes_the_start_up_jump_down(seed: int, probe_interval: int) -> None:
    rng = random.Random(seed)
    timing, load = measure((100, 14_000), (900, 94_000)), 1.0
    for number in range(1, 200):
        load = rng.uniform(1, 2.5) if rng.random() < 0.1 else load
        size = 900 if number % probe_interval else 100
        earlier_ms = timing.fixed_ms
        timing = measure((size, int(load * (4_000 + 100 * size))), timing=timing)
        assert 0.7 * earlier_ms <= timing.fixed_ms <= 2.5 * 14_000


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
            timing = add_sample(timing, JobSample(100, 0, run_ms), "games", 1_000 * second, LEVEL)
        sizes.append(estimate_duration(timing).estimate_size(90_000))
    assert sizes[-6:] == pytest.approx([100] * 6, rel=0.1)


@pytest.mark.parametrize(("run_ms", "smallest_ms"), [(1_800, 1_200), (600, 900), (30_000, 30_000), (100, 100)])
def test_only_a_large_change_of_the_start_up_is_accepted_at_once(run_ms: int, smallest_ms: int) -> None:
    assert measure((1, 1_000), (1, run_ms)).smallest.run_ms == smallest_ms


def test_another_unit_starts_a_new_measurement() -> None:
    sample = JobSample(7, 0, 1_000)
    first_timing = add_sample(None, sample, "steps", 5, LEVEL)
    assert add_sample(measure((1, 500), (9, 900)), sample, "steps", 5, LEVEL) == first_timing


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

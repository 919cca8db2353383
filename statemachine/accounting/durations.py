"""Estimates the duration of a job as a start-up time and a time per game or optimizer step.

Unless a program reports the time of its steps, its start-up is extrapolated from a small job and a large job. The
small job bounds the error, because the start-up cannot exceed its duration.
"""

from __future__ import annotations

from operator import attrgetter
from statistics import median_low
from typing import NamedTuple

from msgspec import UNSET
from msgspec.structs import replace

from statemachine.feature_levels import STEADY_START_UPS
from statemachine.schema.timings import JobSample, PipelineTimings, Timing, WeightedJobs

#: Number of recent jobs from which the start-up is estimated. The speed is an average over at least this many jobs.
MAX_SAMPLES = 12
#: The average also covers this many job durations, because machines of one device type can differ in speed, and the
#: latest jobs may all have run on the fastest.
AVERAGED_DURATIONS = 4
#: The time for loading a window is estimated from fewer jobs, because the window grows.
LOAD_SAMPLES = 3
#: The start-up is extrapolated only from jobs whose sizes differ by at least this factor.
MIN_SIZE_RATIO = 2
#: The average job is less noisy than the largest, and replaces it once it is this many times as large as the small job.
MIN_AVERAGE_SIZE_RATIO = 8
#: Small jobs whose durations differ by more than this factor show that the program has changed.
MAX_MACHINE_RATIO = 3
#: A new measurement moves an estimate one part in this many of the way, because machines and their load differ.
SMOOTHING_DIVISOR = 4
#: The same for a large job that suggests a shorter start-up.
DECAY_DIVISOR = 64
#: At least this fraction of a run counts as work, even if the job seems to be all start-up.
MIN_WORK_DIVISOR = 8
MAX_GROWTH_FACTOR = 4
#: A job that takes over twice or under half as long as expected has run on a machine of another speed.
MAX_DEVIATION_PERCENT = 200
#: Until training is measured on a new node, that node may be this many times as slow as the previous node.
MAX_NODE_SLOWDOWN = 10
#: Reports are delayed by about this much, so the ratio of two shorter durations means little.
JITTER_MS = 1_000


class DurationEstimate(NamedTuple):
    """A job of `size` units takes `start_ms` + `work_ms`."""

    start_ms: int
    size: int
    work_ms: int
    #: The duration of these units including the start-up of their jobs, and the size of the largest recent job.
    run_ms: int
    largest_size: int

    def estimate_duration_ms(self, size: int) -> int:
        return self.start_ms + size * self.work_ms // self.size

    def convert_to_games(self, units_per_game: int) -> DurationEstimate:
        """Return the estimate in games, if each game has several of the units of this estimate."""
        return self._replace(
            work_ms=self.work_ms * units_per_game,
            run_ms=self.run_ms * units_per_game,
            largest_size=self.largest_size // units_per_game,
        )

    def estimate_size(self, duration_ms: int) -> int:
        """Return the size of a job with this duration. If start-up takes over half of it, the job lasts longer."""
        work_ms = max(duration_ms - self.start_ms, duration_ms // 2)
        # Noise can make most of a job look like start-up. A size that relies on the start-up therefore grows in steps.
        max_size = max(MAX_GROWTH_FACTOR * self.largest_size, work_ms * self.size // self.run_ms)
        return max(min(work_ms * self.size // self.work_ms, max_size), 1)


def add_sample(timing: Timing | None, sample: JobSample, unit: str, now_ms: int, level: int) -> Timing:
    if timing is None or timing.unit != unit or _is_outdated(timing.smallest, sample):
        weighted = _add_weighted_job(WeightedJobs(), sample, 0)
        return Timing(unit, sample, (sample,), weighted, _measure_fixed_ms((sample,)), now_ms)
    recent = (*timing.recent, sample)[-MAX_SAMPLES:]
    smallest = _choose_smallest_job(timing.smallest, sample)
    weighted = _add_weighted_job(timing.weighted, sample, now_ms - timing.at_ms)
    large_job = average_job = JobSample(weighted.size // weighted.count, 0, weighted.run_ms // weighted.count)
    if average_job.size < MIN_AVERAGE_SIZE_RATIO * smallest.size:
        large_job = max(reversed(recent), key=attrgetter("size"))
    fixed_ms = timing.fixed_ms
    if sample.step_ms is not UNSET:
        fixed_ms = _measure_fixed_ms(recent)
    elif large_job.size >= MIN_SIZE_RATIO * smallest.size:
        if fixed_ms is None or smallest is sample or level < STEADY_START_UPS:
            fixed_ms = _extrapolate_fixed_ms(smallest, large_job)
        else:
            # The estimate rises faster than it falls, so the noise of single jobs would inflate it.
            large_job = average_job if average_job.size >= MIN_SIZE_RATIO * smallest.size else large_job
            fixed_ms = _revise_fixed_ms(fixed_ms, sample, smallest, large_job)
    return Timing(unit, smallest, recent, weighted, fixed_ms, now_ms)


def _measure_fixed_ms(samples: tuple[JobSample, ...]) -> int | None:
    durations_ms = [sample.run_ms - sample.step_ms for sample in samples if sample.step_ms is not UNSET]
    return median_low(durations_ms) if durations_ms else None


def _extrapolate_fixed_ms(small_job: JobSample, large_job: JobSample) -> int:
    extra_ms = max(large_job.run_ms - small_job.run_ms, 0)
    return max(small_job.run_ms - small_job.size * extra_ms // (large_job.size - small_job.size), 0)


def _revise_fixed_ms(fixed_ms: int, sample: JobSample, smallest: JobSample, large_job: JobSample) -> int:
    """Only a new small job lowers the estimate quickly.

    An earlier small job may have run on a less busy machine. Beside that job, the slower large jobs would seem to
    leave no time for a start-up.
    """
    if sample.size == smallest.size:
        return _move_towards(fixed_ms, _extrapolate_fixed_ms(sample, large_job))
    extrapolated_ms = _extrapolate_fixed_ms(smallest, large_job)
    return _move_towards(fixed_ms, extrapolated_ms, DECAY_DIVISOR if extrapolated_ms < fixed_ms else SMOOTHING_DIVISOR)


def _move_towards(estimate_ms: int, measured_ms: int, divisor: int = SMOOTHING_DIVISOR) -> int:
    return estimate_ms + (measured_ms - estimate_ms) // divisor


def _is_outdated(smallest: JobSample, sample: JobSample) -> bool:
    """A larger job that took half as long shows that the small job ran with a cold cache, or ran an older program."""
    return sample.size > smallest.size and 2 * sample.run_ms < smallest.run_ms


def _choose_smallest_job(smallest: JobSample, sample: JobSample) -> JobSample:
    shorter_ms, longer_ms = sorted((smallest.run_ms, sample.run_ms))
    if sample.size == smallest.size and longer_ms <= MAX_MACHINE_RATIO * shorter_ms:
        return replace(sample, run_ms=_move_towards(smallest.run_ms, sample.run_ms))
    return sample if sample.size <= smallest.size else smallest


def _add_weighted_job(jobs: WeightedJobs, sample: JobSample, elapsed_ms: int) -> WeightedJobs:
    period_ms = max(AVERAGED_DURATIONS * jobs.run_ms // max(jobs.count, 1), MAX_SAMPLES * elapsed_ms, 1)
    kept_ms = period_ms - elapsed_ms
    return WeightedJobs(
        jobs.count * kept_ms // period_ms + 1_000,
        jobs.size * kept_ms // period_ms + 1_000 * sample.size,
        jobs.run_ms * kept_ms // period_ms + 1_000 * sample.run_ms,
    )


def estimate_duration(timing: Timing, assumed_fixed_ms: int = 0) -> DurationEstimate:
    """Return the estimate for the next job. `assumed_fixed_ms` applies until the fixed part has been measured."""
    samples = timing.recent
    fixed_ms = assumed_fixed_ms if timing.fixed_ms is None else timing.fixed_ms
    fixed_ms = min(fixed_ms, median_low(sample.run_ms for sample in samples))
    jobs = timing.weighted
    work_ms = max(jobs.run_ms - jobs.count * fixed_ms, jobs.run_ms // MIN_WORK_DIVISOR, 1)
    # The median ignores a job that had to wait for a build.
    prepare_ms = median_low(sample.prepare_ms for sample in samples) + estimate_load_ms(timing)
    largest_size = max(sample.size for sample in samples)
    return DurationEstimate(prepare_ms + fixed_ms, jobs.size, work_ms, max(jobs.run_ms, 1), largest_size)


def estimate_load_ms(timing: Timing) -> int:
    """Return the part of a trainer's start-up in which it loads its window."""
    return median_low(sample.load_ms or 0 for sample in timing.recent[-LOAD_SAMPLES:])


def measure_deviation_percent(timing: Timing, sample: JobSample) -> int:
    """Return the ratio between a job's duration and the nearest duration that a timing explains, from 100 upwards."""
    jobs = timing.weighted
    mean_ms = jobs.run_ms // jobs.count
    # Until the fixed part is measured, it can be anything from none to all of a job.
    fixed_parts_ms = (0, mean_ms) if timing.fixed_ms is None else (min(timing.fixed_ms, mean_ms),)
    durations_ms = [part_ms + (mean_ms - part_ms) * sample.size * jobs.count // jobs.size for part_ms in fixed_parts_ms]
    expected_ms = min(max(sample.run_ms, min(durations_ms)), max(durations_ms))
    shorter_ms, longer_ms = sorted((expected_ms + JITTER_MS, sample.run_ms + JITTER_MS))
    return 100 * longer_ms // shorter_ms


def measure_slowdowns_percent(timings: PipelineTimings) -> dict[str, int]:
    """Return each speed group's time per self-play game, as a percentage of the fastest group's time."""
    fixed_ms = get_selfplay_fixed_ms(timings)
    estimates = {group: estimate_duration(timing, fixed_ms) for group, timing in timings.selfplay.items()}
    game_ns = {group: max(1_000_000 * estimate.work_ms // estimate.size, 1) for group, estimate in estimates.items()}
    fastest_ns = min(game_ns.values(), default=1)
    return {group: 100 * group_ns // fastest_ns for group, group_ns in game_ns.items()}


def get_selfplay_fixed_ms(timings: PipelineTimings) -> int:
    """Return the fixed part of self-play, which is the best guess for a config's other programs and devices."""
    return max((timing.fixed_ms or 0 for timing in timings.selfplay.values()), default=0)

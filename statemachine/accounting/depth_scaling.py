"""Keeps the measurements of self-play comparable while its search depth changes.

If a config has a depth and independent stages, the size of a timed job is its games times its depth. Jobs of all depths
therefore share one timing. Speeds stay in games per hour, and all speeds of a config refer to the same depth.
"""

from __future__ import annotations

from msgspec import UNSET
from msgspec.structs import replace

from statemachine.accounting.program_limits import apply_size_limit
from statemachine.feature_levels import AUTOMATIC_DEPTH
from statemachine.schema.jobs import Job
from statemachine.schema.timings import JobSample, PipelineTimings, Timing
from statemachine.settings.search_depth import SIMULATIONS, read_config_depth, read_depth
from statemachine.state import State
from statemachine.txn import Txn
from statemachine.types import MAX_COUNT


def find_current_depth(state: State, key: str) -> int:
    """Return the depth of a config's next self-play item, or 0 if the config has no single depth."""
    depth = apply_size_limit(state, key, SIMULATIONS, read_config_depth(state.configs()[key]))
    return max(depth, read_config_depth(state.stored_configs[key]))


def count_units_per_game(row: PipelineTimings, depth: int) -> int:
    """Return the size that a game of this depth has in the timings. A depth of 0 is unknown."""
    return (depth or row.simulations) if row.simulations else 1


def read_job_depth(state: State, job: Job) -> int:
    return read_depth(state.work[job.work].spec.params)


def align_speeds_with_job(txn: Txn, job: Job, speed: int, earlier_speed: int) -> bool:
    """Convert a config's speeds at the first job of a new depth. Return whether they refer to the job's depth.

    `earlier_speed` is the stored speed of such a job, or 0. The cost of a search is not proportional to its depth, so
    only the measured ratio keeps the speeds comparable that decide how many jobs share a GPU.
    """
    state, key = txn.state, job.config
    row = state.timings.get(key)
    if job.work_type != "selfplay" or row is None or not row.simulations:
        return True
    depth = count_units_per_game(row, read_job_depth(state, job))
    if depth == row.simulations:
        return True
    if depth != find_current_depth(state, key):
        return False
    numerator, denominator = (speed, earlier_speed) if speed and earlier_speed else (row.simulations, depth)
    txn.timings.put(key, replace(row, simulations=depth))
    for name, measurement in sorted(state.index.speeds.get(key, {}).items()):
        if measurement.work_type == "selfplay":
            rates = tuple(min(rate * numerator // denominator, MAX_COUNT) for rate in measurement.games_per_hour)
            txn.speeds.change(name, games_per_hour=rates)
    return True


def update_timing_unit(txn: Txn, job: Job) -> None:
    """Start or stop timing a config's self-play by depth. Call this before a finished job is measured."""
    state, key = txn.state, job.config
    if job.work_type != "selfplay" or key not in state.stored_configs or not txn.cluster.supports(AUTOMATIC_DEPTH):
        return
    row = txn.timings.get(key) or PipelineTimings(key)
    depth = find_current_depth(state, key) if state.stored_configs[key].training.is_independent else 0
    if row.simulations and not depth:
        txn.timings.put(key, replace(row, selfplay={}, speed_groups=UNSET, simulations=UNSET))
    elif depth and not row.simulations:
        # The setting may just have changed, so this job is the better evidence for the depth of the earlier jobs.
        earlier_depth = read_job_depth(state, job) or depth
        timings = {group: _multiply_sizes(timing, earlier_depth) for group, timing in row.selfplay.items()}
        txn.timings.put(key, replace(row, selfplay=timings, simulations=earlier_depth))


def _multiply_sizes(timing: Timing, factor: int) -> Timing:
    def multiply_size(sample: JobSample) -> JobSample:
        return replace(sample, size=min(sample.size * factor, MAX_COUNT))

    jobs = timing.weighted
    weighted = replace(jobs, size=min(jobs.size * factor, jobs.count * MAX_COUNT))
    recent = tuple(map(multiply_size, timing.recent))
    return replace(timing, smallest=multiply_size(timing.smallest), recent=recent, weighted=weighted)

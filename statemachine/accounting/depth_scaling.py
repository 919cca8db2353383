"""Keeps the measurements of self-play comparable while its search depth changes.

Once a config has had an automatic depth, the size of a timed job is its games times its depth. Jobs of all depths
therefore share one timing. Speeds stay in games per hour, and are converted to the current depth.
"""

from __future__ import annotations

from msgspec import UNSET
from msgspec.structs import replace

from statemachine.accounting.program_limits import apply_size_limit
from statemachine.schema.jobs import Job
from statemachine.schema.timings import PipelineTimings
from statemachine.settings.search_depth import SIMULATIONS, is_depth_automatic, read_config_depth, read_depth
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


def convert_to_measured_depth(state: State, job: Job, games_per_hour: int) -> int:
    """Return the speed that a job would have had at the depth to which its config's speeds refer."""
    row = state.timings.get(job.config)
    if job.work_type != "selfplay" or row is None or not row.simulations:
        return games_per_hour
    return _convert_speed(games_per_hour, count_units_per_game(row, read_job_depth(state, job)), row.simulations)


def _convert_speed(games_per_hour: int, old_depth: int, new_depth: int) -> int:
    return min(games_per_hour * old_depth // new_depth, MAX_COUNT)


def update_measured_depth(txn: Txn, job: Job) -> None:
    """Convert a config's measurements to its current depth. Call this before a finished job is measured."""
    state, key = txn.state, job.config
    if job.work_type != "selfplay" or key not in state.stored_configs:
        return
    row = txn.timings.get(key) or PipelineTimings(key)
    old_depth = row.simulations or 0
    depth = find_current_depth(state, key) if old_depth or is_depth_automatic(state.stored_configs[key]) else 0
    if depth == old_depth:
        return
    if not depth or not old_depth:
        # The unit of the timings changes.
        txn.timings.put(key, replace(row, selfplay={}, speed_groups=UNSET, simulations=depth or UNSET))
        return
    txn.timings.put(key, replace(row, simulations=depth))
    for name, speed in sorted(state.index.speeds.get(key, {}).items()):
        if speed.work_type == "selfplay":
            rates = tuple(_convert_speed(rate, old_depth, depth) for rate in speed.games_per_hour)
            txn.speeds.change(name, games_per_hour=rates)

"""Measures the speed of finished jobs in games per hour, and uses it to choose the number of games for new jobs.

Speed is tracked per work type, config, device and number of jobs that share the GPU, as the median of the most recent
jobs. A job is counted only if the same number of jobs shared its GPU when it started and when it finished.

If an item's `games` parameter is `auto`, the number is chosen when the item is assigned to a node or worker: the number
of games that the device can play in the config's target job duration. A retry on another device may get a different
number. `job_sizes` chooses the number for a config whose stages are independent.
"""

from __future__ import annotations

from statistics import median_high
from typing import Any

from msgspec import UNSET, UnsetType
from msgspec.structs import replace

from statemachine.accounting import job_sizes
from statemachine.accounting.depth_scaling import align_speeds_with_job
from statemachine.accounting.program_limits import limit_job_games
from statemachine.commands.work import AddWork
from statemachine.feature_levels import SPEED_MEASUREMENT
from statemachine.schema.figures import Speed, speed_key
from statemachine.schema.jobs import Job
from statemachine.schema.work import Work
from statemachine.state import State
from statemachine.txn import TransactionTable, Txn
from statemachine.types import Params

#: The value of the `games` parameter that selects the number of games from the device's speed.
AUTO = "auto"
#: The device of a job without a GPU.
CPU_DEVICE = "cpu"
#: Number of recent jobs over which the median speed is computed.
MAX_JOBS = 5
#: Maximum number of rows in a bounded table. A new row then evicts the least recently written row.
MAX_ROWS = 4_096
#: The first job of a config on a device plays `games_per_job` divided by this, so that its speed is measured quickly.
FIRST_JOB_DIVISOR = 8
#: A job lasts at least `job_ms` divided by this, however many configs are waiting, because starting a job takes time.
MIN_DURATION_DIVISOR = 4
#: Number of games for a job whose config has no settings.
DEFAULT_GAMES = 50
HOUR_MS = 3_600_000


def get_params_with_job_game_count(work: Work, job: Job) -> Params:
    """Return the item's parameters, with `games` set to the number chosen for this job."""
    params = work.spec.params
    return {**params, "games": str(job.games)} if job.games else params


def copy_item_with_job_params(work: Work, job: Job) -> Work:
    """Return the work item with the parameters that this job runs it with."""
    params = get_params_with_job_game_count(work, job)
    return work if params is work.spec.params else replace(work, spec=replace(work.spec, params=params))


def count_jobs_sharing_gpus(txn: Txn, peer: str, gpus: tuple[str, ...], job: str = "") -> int:
    """Count the jobs that use these GPUs on a node, including `job`. Return 1 for a job without a GPU."""
    if not gpus or not txn.cluster.supports(SPEED_MEASUREMENT):
        return 1
    other_jobs_gpus = (txn.jobs.rows[name].gpus for name in txn.state.index.live_jobs_of(peer) if name != job)
    return 1 + sum(not set(gpus).isdisjoint(job_gpus) for job_gpus in other_jobs_gpus)


def job_device_name(state: State, peer: str, gpus: tuple[str, ...], claim: str) -> str:
    """Return the device that a job runs on: the name of its first GPU, `cpu`, or the worker that claimed the job."""
    if claim:
        return f"worker {peer}"
    node = state.peers.get(peer)
    if node is None or not gpus:
        return CPU_DEVICE
    return next((gpu.name for gpu in node.facts.gpus if gpu.uuid == gpus[0]), "gpu")


def median_games_per_hour(row: Speed | None) -> int:
    """Return the median speed in games per hour, or 0 if no speed has been measured."""
    return median_high(row.games_per_hour) if row else 0


def choose_games_per_job(txn: Txn, item: Work, device: str, node: str, sharers: int) -> int | UnsetType:
    """Return the number of games for a job that is about to be assigned, or UNSET if the item specifies the number."""
    spec = item.spec
    if spec.params.get("games") != AUTO or not txn.cluster.supports(SPEED_MEASUREMENT):
        return UNSET
    config = txn.state.config(spec.config)
    if config is None:
        return DEFAULT_GAMES
    selfplay = config.selfplay
    if config.training.is_independent and spec.work_type == "selfplay":
        games = job_sizes.choose_job_games(txn.state, spec.config, config, device, node, item)
        return limit_job_games(txn.state, spec.config, games)  # The limit also applies to a probe.
    if not selfplay.job_ms:
        return selfplay.games_per_job
    shared_speed = txn.speeds.get(speed_key(spec.work_type, spec.config, device, sharers))
    exclusive_speed = txn.speeds.get(speed_key(spec.work_type, spec.config, device, 1))
    speed = median_games_per_hour(shared_speed) or median_games_per_hour(exclusive_speed) // sharers
    if speed:
        games = speed * _target_job_duration_ms(txn, spec, selfplay.job_ms) // HOUR_MS
    else:
        games = selfplay.games_per_job // FIRST_JOB_DIVISOR
    # Playing more games than the next training job needs would delay that job.
    return max(min(games, config.training.games_between), 1)


def _target_job_duration_ms(txn: Txn, spec: AddWork, full_duration_ms: int) -> int:
    """Return the target job duration, shortened if there are more configs than jobs so that each config runs soon."""
    configs = txn.state.index.classes[spec.work_type]
    jobs = 1 + sum(group.live for group in configs.values())
    shortened_ms = full_duration_ms * min(jobs, len(configs)) // len(configs)
    return max(shortened_ms, full_duration_ms // MIN_DURATION_DIVISOR)


def record_job_speed(txn: Txn, job: Job, games: int) -> None:
    """Record the speed of a job that has just finished."""
    config = txn.state.config(job.config)
    if not (games and config and (duration_ms := job.measure_run_ms(txn.now_ms))):
        return
    sharer_count = job.sharers or 1
    if not txn.cluster.supports(SPEED_MEASUREMENT):
        return
    if count_jobs_sharing_gpus(txn, job.peer, job.gpus, job.job) != sharer_count:
        return
    device = job_device_name(txn.state, job.peer, job.gpus, job.claim)
    if config.training.is_independent and job.work_type == "selfplay":
        duration_ms = job_sizes.estimate_playing_ms(txn.state, job.config, config, device, job.peer, duration_ms)
        if not duration_ms:
            return
    key = speed_key(job.work_type, job.config, device, sharer_count)
    speed = games * HOUR_MS // duration_ms
    if not align_speeds_with_job(txn, job, speed, median_games_per_hour(txn.speeds.get(key))):
        return
    row = txn.speeds.get(key)
    if row is None:
        evict_oldest_row_if_table_full(txn.speeds)
        txn.speeds.put(key, Speed(job.work_type, job.config, device, sharer_count, (speed,), txn.now_ms))
    else:
        txn.speeds.change(key, games_per_hour=(*row.games_per_hour, speed)[-MAX_JOBS:], at_ms=txn.now_ms)


def evict_oldest_row_if_table_full(table: TransactionTable[Any]) -> None:
    """Delete the least recently written row if the table is full."""
    if len(table) >= MAX_ROWS:
        table.delete(min(table.rows, key=lambda key: (table.rows[key].at_ms, key)))

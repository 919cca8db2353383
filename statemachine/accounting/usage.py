"""The machine time used by each work type and config, on which fair-share scheduling is based.

A job is charged from its assignment until it finishes, whether or not it succeeds. The duration is multiplied by the
number of GPUs (1 for a CPU-only job) and divided by the number of jobs that share them. A lost job is not charged,
because its machine was unavailable.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable
from itertools import islice

from statemachine.accounting.speeds import evict_oldest_row_if_table_full
from statemachine.feature_levels import PROGRESS_TIMES, USAGE_ACCOUNTING
from statemachine.schema.figures import Totals, Usage, usage_key
from statemachine.schema.jobs import Job
from statemachine.state import State
from statemachine.txn import Txn

#: Half-life of recent usage.
HALF_LIFE_MS = 3_600_000
MIN_PROGRESS_MS = 60_000


def job_machine_ms(job: Job, now_ms: int) -> int:
    """Return the machine time that a job has used up to `now_ms`."""
    return (now_ms - job.granted_at_ms) * max(len(job.gpus), 1) // (job.sharers or 1)


def decayed_usage_ms(row: Usage, now_ms: int) -> int:
    """Return the recent usage of finished jobs, decayed to `now_ms`."""
    halvings, remainder_ms = divmod(now_ms - row.at_ms, HALF_LIFE_MS)
    decayed_ms = row.recent_ms >> min(halvings, 62)
    return decayed_ms - decayed_ms * remainder_ms // (2 * HALF_LIFE_MS)


def is_training_usage_above_selfplay(state: State, configs: Iterable[str]) -> bool:
    """Return whether these configs have used more machine time for training than for self-play."""
    ms_by_work_type = Counter[str]()
    for config in configs:
        for row in state.index.usage.get(config, {}).values():
            ms_by_work_type[row.work_type] += row.total_ms
    return ms_by_work_type["training"] > ms_by_work_type["selfplay"]


def record_job_usage(txn: Txn, job: Job, games: int = 0, *, has_result: bool = False) -> None:
    """Add a job that has just finished to the usage of its work type and config."""
    if not txn.cluster.supports(USAGE_ACCOUNTING):
        return
    now = txn.now_ms
    cost = job_machine_ms(job, job.granted_at_ms + job.measure_assigned_ms(now))
    on_gpu = bool(job.gpus)
    key = usage_key(job.work_type, job.config, on_gpu)
    row = txn.usage.get(key)
    progress_field = {}
    if txn.cluster.supports(PROGRESS_TIMES):
        has_progressed = has_result or (job.stop_class != "hung" and has_run_long_enough(txn.state, job, now))
        previous_progress_ms = row.last_progress_ms if row else 0
        progress_field["progress_at_ms"] = now if has_progressed else previous_progress_ms
    if row is None:
        evict_oldest_row_if_table_full(txn.usage)
        txn.usage.put(key, Usage(job.work_type, job.config, on_gpu, cost, cost, games, now, **progress_field))
        return
    txn.usage.change(
        key,
        total_ms=row.total_ms + cost,
        recent_ms=decayed_usage_ms(row, now) + cost,
        games=row.games + games,
        at_ms=now,
        **progress_field,
    )


def has_run_long_enough(state: State, job: Job, now_ms: int) -> bool:
    """Return whether a job counts as progress even if it fails.

    The job must outlast a crash on starting, and every attempt of the last item whose permanent failure is still open.
    """
    min_run_ms = MIN_PROGRESS_MS
    for _, name in islice(reversed(state.index.open_failures.get((job.work_type, job.config), ())), 1):
        attempts = (state.jobs.get(f"{name}.{number + 1}") for number in range(state.work[name].grants))
        run_times_ms = (row.finished_at_ms - row.started_at_ms for row in attempts if row and row.started_at_ms)
        min_run_ms += max(run_times_ms, default=0)
    return 0 < job.started_at_ms <= now_ms - min_run_ms


def config_totals(txn: Txn, config: str) -> Totals:
    return txn.totals.get(config) or Totals(config)

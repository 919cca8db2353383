"""The machine time that each work type and config has used: what shares are measured in.

A job counts for the time from its grant to its end, whether it succeeded or not: once for each of its GPUs, divided by
the jobs that shared them, and once without a GPU. A lost job counts nothing, since its machine was gone.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable

from statemachine.accounting.speeds import LEVEL, make_room
from statemachine.schema.figures import Totals, Usage, usage_key
from statemachine.schema.jobs import Job
from statemachine.state import State, Txn

#: what a job has used counts half after this time
HALF_LIFE_MS = 3_600_000


def cost_ms(job: Job, now_ms: int) -> int:
    """The machine time of a job until now."""
    return (now_ms - job.granted_at_ms) * max(len(job.gpus), 1) // (job.sharers or 1)


def recent_ms(row: Usage, now_ms: int) -> int:
    """What is left of the time that ended jobs have used, which fades."""
    halvings, rest = divmod(now_ms - row.at_ms, HALF_LIFE_MS)
    left = row.recent_ms >> min(halvings, 62)
    return left - left * rest // (2 * HALF_LIFE_MS)


def mostly_trains(state: State, configs: Iterable[str]) -> bool:
    """Whether the trainings of some configs have used more machine time than their selfplay."""
    used = Counter[str]()
    for config in configs:
        for row in state.index.usage.get(config, {}).values():
            used[row.work_type] += row.total_ms
    return used["training"] > used["selfplay"]


def count(txn: Txn, job: Job, games: int = 0) -> None:
    """Add a job that ends now."""
    if txn.cluster.feature_level < LEVEL:
        return
    now = txn.now_ms
    cost = cost_ms(job, now)
    on_gpu = bool(job.gpus)
    key = usage_key(job.work_type, job.config, on_gpu)
    row = txn.usage.get(key)
    if row is None:
        make_room(txn.usage)
        txn.usage.put(key, Usage(job.work_type, job.config, on_gpu, cost, cost, games, now))
        return
    txn.usage.change(
        key, total_ms=row.total_ms + cost, recent_ms=recent_ms(row, now) + cost, games=row.games + games, at_ms=now
    )


def totals_of(txn: Txn, config: str) -> Totals:
    return txn.totals.get(config) or Totals(config)

"""Keeps the machine time of jobs that are deleted early, so that the bill still covers `retention.work_ms`."""

from __future__ import annotations

from msgspec.structs import replace

from statemachine.accounting import price_shares
from statemachine.schema.job_times import JobTime
from statemachine.schema.jobs import Actual, Job
from statemachine.txn import Txn


def record_time_of_deleted_job(txn: Txn, job: Job) -> None:
    row = JobTime(
        config=job.config,
        peer=job.peer,
        gpus=len(job.gpus),
        cpu_slots=job.needs.cpu_slots,
        sharers=job.sharers or 1,
        start_ms=job.granted_at_ms,
        end_ms=job.finished_at_ms,
        jobs=1,
        run_ms=0 if job.actual is Actual.LOST else job.measure_assigned_ms(txn.now_ms),
    )
    if job.price_share:
        row = replace(row, weighted_shares=row.run_ms * price_shares.measure_share(txn.state, job))
    if earlier := txn.job_times.get(row.key):
        if earlier.weighted_shares:
            row = replace(row, weighted_shares=earlier.weighted_shares + (row.weighted_shares or 0))
        row = replace(
            row,
            start_ms=min(earlier.start_ms, row.start_ms),
            end_ms=max(earlier.end_ms, row.end_ms),
            jobs=earlier.jobs + 1,
            run_ms=earlier.run_ms + row.run_ms,
        )
    txn.job_times.put(row.key, row)

"""Extends a job's start lease, the short lease that lets the cluster requeue the item soon if this node dies.

The job process starts only after the cluster has confirmed the full lease, from which its grace period is derived.
"""

from __future__ import annotations

import contextlib

from msgspec import UNSET
from msgspec.structs import replace

from executors.agent.concurrency import run_in_background
from executors.agent.runner.steps.step import JobContext, JobStartError, PreparedJob
from statemachine.commands.jobs import RenewJobs
from statemachine.errors import Done
from statemachine.types import JobProgress


async def acquire_full_job_lease(runner: JobContext, prepared: PreparedJob) -> None:
    """Obtain the job's full lease. Raises JobStartError, or JobPreparationCancelled if the job is being stopped."""
    if runner.job.full_lease_ms and not await runner.stop_requests.await_interruptible_step(
        _request_full_lease_from_cluster(runner)
    ):
        runner.stop_requests.raise_if_cancelled()
        raise JobStartError("infrastructure", "the cluster did not extend the job's start lease")


async def _request_full_lease_from_cluster(runner: JobContext) -> bool:
    """Ask the cluster for the full lease, and return whether it was granted. Release the job if it must not start."""
    response = await runner.report_to_cluster(RenewJobs((JobProgress(*runner.key),)))
    if not isinstance(response, Done) or not isinstance(response.value, dict):
        return False
    if response.value["over"] or response.value["stop"]:
        runner.release_to_cluster("stop requested before the job started")
        return False
    runner.job = replace(runner.job, lease_ms=runner.job.full_lease_ms or runner.job.lease_ms, full_lease_ms=UNSET)
    runner.assignment = replace(runner.assignment, job=runner.job)
    return True


def extend_lease_during_downloads(runner: JobContext) -> contextlib.AbstractAsyncContextManager[object]:
    """Give the preparation in the `async with` block the full lease if it is slow because files are still arriving."""
    if not runner.job.full_lease_ms:
        return contextlib.nullcontext()
    return run_in_background(_extend_lease_if_downloading(runner))


async def _extend_lease_if_downloading(runner: JobContext) -> None:
    """Observe the third quarter of the start lease: late enough to notice a stall, and early enough for the request.

    All downloads of the node count, because the job's files may be queued behind others.
    """
    transfers, lease_s = runner.resources.store.transfers, runner.job.lease_ms / 1000

    def count_received_bytes() -> int:
        active_bytes = sum(download.received_bytes for download in transfers.active_downloads.values())
        return transfers.fetched_bytes + active_bytes

    await runner.resources.clock.sleep(lease_s / 2)
    bytes_before = count_received_bytes()
    await runner.resources.clock.sleep(lease_s / 4)
    if runner.job.full_lease_ms and count_received_bytes() > bytes_before:
        await _request_full_lease_from_cluster(runner)

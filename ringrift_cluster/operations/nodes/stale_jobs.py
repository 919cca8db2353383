"""Finds the jobs of unresponsive workers."""

from __future__ import annotations

from typing import Annotated

from msgspec import Meta

from ringrift_cluster.protocol.admin import (
    SavedRequest,
    StaleJob,
    StaleJobs,
)
from ringrift_cluster.protocol.base import View
from statemachine.cluster.reliability import is_node_reliable
from statemachine.indexes.deadlines import lease_end_ms
from statemachine.schema.jobs import Actual, Job
from statemachine.state import State

MAX_STALE_JOBS = 1_000


class StaleJobQuery(View, frozen=True, kw_only=True):
    silent_s: Annotated[
        float,
        Meta(ge=0, le=10**7, description="Only list external workers that have not reported for this many seconds."),
    ] = 30.0


STALE_JOBS_MESSAGE = (
    "nothing was reset: the work item of an unresponsive worker is requeued automatically when its lease expires; "
    "if you know that the worker is dead, send the request in the job's `reset` field to requeue the item now"
)


NO_STALE_JOBS_MESSAGE = (
    "all workers that hold work items are responsive; POST /admin/jobs/reset-stale?silent_s=0 lists every item "
    "held by an external worker, with the request that releases it"
)


def _build_job_reset_request(job: Job) -> SavedRequest:
    """Build the request that takes a job away from a dead worker without counting against `max_attempts`."""
    job_fields: dict[str, str | int] = {"job": job.job, "fence": job.fence}
    if job.actual is Actual.RUNNING:
        return SavedRequest("POST", "/work/fail", {**job_fields, "error_class": "lost", "error": "its worker is dead"})
    return SavedRequest("POST", "/work/release", {**job_fields, "reason": "its worker is dead"})


def find_stale_jobs(state: State, silent_ms: float) -> list[StaleJob]:
    """Return the jobs of unresponsive workers, longest unresponsive first."""
    stale = []
    for peer, job_ids in state.index.live_jobs.items():
        peer_record = state.peers.get(peer)
        is_reliable = peer_record is not None and is_node_reliable(peer_record)
        for job_id in job_ids:
            job = state.jobs[job_id]
            if job.replaced:
                continue  # The job holds no work item that a reset could release.
            lease_remaining_ms = lease_end_ms(job, state.peers) - state.now_ms
            unresponsive_ms = job.lease_ms - lease_remaining_ms
            status = peer_record.status if peer_record else "unknown"
            is_unresponsive = unresponsive_ms >= silent_ms if job.claim else not is_reliable
            if lease_remaining_ms <= 0 or is_unresponsive:
                stale.append(
                    StaleJob(
                        job_id,
                        job.work,
                        peer,
                        status,
                        lease_remaining_ms,
                        unresponsive_ms,
                        _build_job_reset_request(job),
                    )
                )
    return sorted(stale, key=lambda job: (-job.silent_ms, job.job))


def list_stale_jobs(state: State, query: StaleJobQuery) -> StaleJobs:
    """List the jobs of unresponsive workers.

    This request changes nothing, because the work items are requeued automatically when their leases expire. Each job
    is listed with a request that releases it immediately.
    """
    jobs = find_stale_jobs(state, 1000 * query.silent_s)
    detail = STALE_JOBS_MESSAGE if jobs else NO_STALE_JOBS_MESSAGE
    if len(jobs) > MAX_STALE_JOBS:
        detail = f"{len(jobs)} jobs are stale, and the {MAX_STALE_JOBS} longest unresponsive are listed; {detail}"
    return StaleJobs(jobs[:MAX_STALE_JOBS], detail)

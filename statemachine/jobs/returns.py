"""Takes up a lost job again when its node returns, so that a network outage costs no finished work.

A job whose lease expires is lost, and its item continues without it. The job may nevertheless be running or finished,
so it is *awaited*. If its node returns, it becomes a replaced job (see `replacements`), whose result counts if it is
the first. A job is given up when its node has left, or has rebooted without the job's result on its disk.
`returning_lines` has the rules for a shared job.
"""

from __future__ import annotations

from collections.abc import Collection

from msgspec import UNSET
from msgspec.structs import replace

from statemachine.feature_levels import AWAITED_RESULTS, CONTINUING_USER_JOBS, RETURNING_JOBS
from statemachine.jobs import replacements, returning_lines
from statemachine.schema.jobs import Actual, Desired, Job
from statemachine.schema.peers import PeerStatus
from statemachine.schema.work import LIVE_WORK, OPEN_WORK, Work, WorkStatus, get_last_job_id
from statemachine.txn import Txn
from statemachine.work import checkpoints
from statemachine.work.eligibility import EXCLUSIVE_TYPES
from statemachine.work.manual_retries import explain_why_branch_has_moved_on
from statemachine.work.overlaps import is_pipeline_selfplay
from statemachine.work.queue import cancel_dependents
from statemachine.work.replaced_jobs import (
    is_result_awaited,
    list_competing_jobs,
    list_items_that_job_could_finish,
    may_result_count,
)

#: The longest time for which dependents and the autoscaler wait for a lost job.
MAX_WAIT_MS = 86_400_000


def may_job_return(txn: Txn, job: Job) -> bool:
    """Return whether a job whose lease has just expired may yet deliver a result."""
    if not txn.cluster.supports(RETURNING_JOBS) or job.full_lease_ms or job.rank:
        return False
    if txn.work.require(job.work).shares and not txn.cluster.supports(CONTINUING_USER_JOBS):
        return False
    # A node that is alive can get other jobs, which would take this job's resources.
    return bool(job.claim) or txn.peers.require(job.peer).status is not PeerStatus.ALIVE


def await_lost_job(txn: Txn, job: Job) -> None:
    """Record that a job is awaited. `job` is the row from before the loss."""
    # Any other job has stopped itself, or must not start, because a second job may be running.
    may_continue = job.outlasts_lease and job.actual is Actual.RUNNING
    txn.jobs.change(job.job, desired_on_return=job.desired if may_continue else Desired.STOP)
    if txn.cluster.supports(AWAITED_RESULTS) and not job.claim:
        txn.jobs.change(job.job, awaited_until_ms=txn.now_ms + MAX_WAIT_MS)


def end_wait_for_job(txn: Txn, job: Job) -> None:
    """Cancel the dependents that have waited for a lost job."""
    item = txn.work.require(job.work)
    was_awaited = is_result_awaited(txn.state, item)
    txn.jobs.put(job.job, replace(job, awaited_until_ms=UNSET))
    if was_awaited:
        cancel_dependents(txn, item)


def expire_item_if_not_worth_repeating(txn: Txn, job: Job, reason: str) -> bool:
    """End the item of an awaited self-play job, and return whether it has ended.

    Any other self-play item serves as well, whereas a second job would repeat the games that this job may deliver.
    """
    item = txn.work.require(job.work)
    is_current = item.status is WorkStatus.RUNNING and item.job == job.job
    if not is_current or job.claim or job.gang or not is_pipeline_selfplay(item):
        return False
    if checkpoints.latest_checkpoint(txn.state, item) is not None:
        return False
    item = txn.work.change(
        item.work,
        status=WorkStatus.EXPIRED,
        job="",
        attempts=item.attempts - 1,
        finished_at_ms=txn.now_ms,
        reason=reason,
        error_class="lost",
    )
    txn.emit("WorkExpired", item.work, **txn.work_event_details(item.spec))
    cancel_dependents(txn, item)
    return True


def take_up_jobs_of_node(txn: Txn, peer: str) -> None:
    for job in _list_awaited_jobs(txn, peer):
        take_up_job(txn, job)


def take_up_job_of_external_worker(txn: Txn, name: str) -> None:
    """Take up a claimed job whose result has arrived late, if that result counts."""
    job = txn.jobs.require(name)
    if job.claim and job.desired_on_return and may_result_count(txn.state.work[job.work], job):
        take_up_job(txn, job)


def give_up_jobs_of_node(txn: Txn, peer: str, cause: str, spared_fences: Collection[int] = ()) -> None:
    for job in _list_awaited_jobs(txn, peer):
        if job.fence in spared_fences:
            continue
        txn.jobs.put(job.job, replace(job, desired_on_return=UNSET))
        if txn.cluster.supports(AWAITED_RESULTS):
            _record_abandonment(txn, job, cause)


def _record_abandonment(txn: Txn, job: Job, cause: str) -> None:
    """Replace the reasons that still promise a result."""
    reason = f"the job's lease expired on {job.peer}, and its result was given up: {cause}"[:1024]
    item = txn.work.require(job.work)
    has_ended_with_job = _has_item_ended_with_job(txn, item, job)
    if has_ended_with_job or (item.status is WorkStatus.PENDING and job.job == get_last_job_id(item)):
        txn.work.change(item.work, reason=reason)
    if has_ended_with_job or list_items_that_job_could_finish(txn.state, job):
        txn.emit("JobAbandoned", job.job, peer=job.peer, reason=cause[:200], **txn.work_event_details(job))
    end_wait_for_job(txn, txn.jobs.change(job.job, reason=reason))


def stop_jobs_of_node_on_return(txn: Txn, peer: str) -> None:
    for job in _list_awaited_jobs(txn, peer):
        txn.jobs.change(job.job, desired_on_return=Desired.STOP)


def _list_awaited_jobs(txn: Txn, peer: str) -> list[Job]:
    jobs = (txn.jobs.require(name) for _, name in txn.state.index.awaited_jobs.get(peer, ()))
    # The index is updated only after the command, which can have two heartbeats of one node.
    return [job for job in jobs if job.desired_on_return]


def take_up_job(txn: Txn, lost_job: Job) -> Job:
    """Make an awaited job live again, and return its item to it if the item has no other job."""
    item = txn.work.require(lost_job.work)
    has_ended_with_job = _has_item_ended_with_job(txn, item, lost_job)
    # The item of a gang stays with rank 0 until all members have ended.
    is_current = item.status in LIVE_WORK and item.job == lost_job.job
    txn.jobs.put(
        lost_job.job,
        replace(
            lost_job,
            actual=Actual.RUNNING if lost_job.started_at_ms else Actual.STARTING,
            desired_on_return=UNSET,
            awaited_until_ms=UNSET,
            replaced=UNSET if item.shares else not is_current,
            renewed_at_ms=txn.now_ms,
            returned_at_ms=txn.now_ms,
            progress_at_ms=txn.now_ms,
            finished_at_ms=0,
            # The targets may have deleted their copies while the job was lost.
            output_upload=replace(upload, copies={}) if (upload := lost_job.output_upload) else UNSET,
            reason="the job's lease expired before its node returned",
        ),
    )
    txn.emit("JobReturned", lost_job.job, peer=lost_job.peer, **txn.work_event_details(lost_job))
    if item.shares:
        returning_lines.take_up_shared_job(txn, lost_job)
        return txn.jobs.require(lost_job.job)
    if has_ended_with_job:
        item = txn.work.change(item.work, status=WorkStatus.PENDING, finished_at_ms=0)
    if item.status in OPEN_WORK and not item.replacements:
        item = txn.work.change(item.work, replacements=1)
    job = txn.jobs.require(lost_job.job)
    continues = lost_job.desired_on_return is Desired.RUN and _may_job_continue(txn, item, job)
    if continues:
        job = txn.jobs.change(job.job, desired=Desired.RUN, reason="")
    if has_ended_with_job or (continues and not item.job):
        replacements.reinstate_job(txn, job)
    return txn.jobs.require(job.job)


def _has_item_ended_with_job(txn: Txn, item: Work, job: Job) -> bool:
    """Return whether an item has ended only because the job was lost, and may be opened again."""
    if job.job != get_last_job_id(item) or item.grants == item.grants_before or job.replaced:
        return False
    if item.command:
        return item.status is WorkStatus.FAILED and bool(job.started_at_ms)
    is_expired_selfplay = item.status is WorkStatus.EXPIRED and is_pipeline_selfplay(item) and not item.spec.unique
    return is_expired_selfplay and not explain_why_branch_has_moved_on(txn.state, item)


def _may_job_continue(txn: Txn, item: Work, job: Job) -> bool:
    if job not in list_competing_jobs(txn.state, item):
        return False
    is_exclusive = job.work_type in EXCLUSIVE_TYPES
    return bool(item.job) or not is_exclusive or not txn.state.index.count_live_jobs(job.work_type, job.config)

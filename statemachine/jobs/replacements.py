"""Lets an item of the pipeline continue without a late job or one on an unreliable node, and return to that job.

    the job is replaced        the item returns to the queue with its checkpoints; the job keeps its lease and fence
    the job is reinstated      the item returns to the job; the replacement counts as replaced, and is stopped
    a replaced job completes   the job is reinstated first, unless the item has finished
    a replaced job fails       the item is not affected

An item completes once, so the result of only one job counts. The `replacement` controller decides when to act.
A lost job that returns is a replaced job too, whoever has added its item (see `returns`).
"""

from __future__ import annotations

from statemachine.cluster.reliability import is_node_reliable
from statemachine.commands.jobs import ReinstateJob, ReplaceJob, ReplaceLateJob
from statemachine.errors import Code, Refused
from statemachine.schema.jobs import LIVE_JOB, Actual, Desired, Job
from statemachine.schema.work import LIVE_WORK, Work, WorkStatus
from statemachine.transitions import handles
from statemachine.txn import Txn
from statemachine.work.overlaps import may_run_twice
from statemachine.work.queue import list_live_jobs_of_item
from statemachine.work.replaced_jobs import list_competing_jobs


def require_live_job_of_agent(txn: Txn, name: str, fence: int) -> Job:
    job = txn.jobs.require(name)
    if job.fence != fence or job.actual not in LIVE_JOB or job.claim:
        raise Refused(Code.CONFLICT, f"job {name!r} with fence {fence} is not an active job of a node's agent")
    return job


def require_unreliable_node(txn: Txn, job: Job) -> None:
    if is_node_reliable(txn.peers.require(job.peer)):
        raise Refused(Code.CONFLICT, f"job {job.job!r} stays on {job.peer}, because that node is reachable")


@handles(ReplaceJob)
def replace_job(txn: Txn, cmd: ReplaceJob) -> None:
    """Replace a job, or the members of a gang that remain after those on reliable nodes have ended."""
    job = require_live_job_of_agent(txn, cmd.job, cmd.fence)
    item = txn.work.require(job.work)
    if not may_run_twice(item):
        raise Refused(Code.INVALID, f"job {job.job!r} does not belong to the pipeline; wait until its lease expires")
    if job.replaced:
        return
    for member in list_live_jobs_of_item(txn, item):
        require_unreliable_node(txn, member)
    reason = f"{job.peer} stopped responding, so {job.job} is replaced"
    set_current_jobs_aside(txn, item, stop_reason=reason if job.gang else "")
    txn.emit("JobReplaced", job.job, peer=job.peer, **txn.work_event_details(job))
    # The job of a cancelled item is replaced too, because it would keep the next training item from starting.
    if item.status in LIVE_WORK:
        _requeue_item(txn, item, reason)


@handles(ReplaceLateJob)
def replace_late_job(txn: Txn, cmd: ReplaceLateJob) -> None:
    job = require_live_job_of_agent(txn, cmd.job, cmd.fence)
    item = txn.work.require(job.work)
    if not may_replace_late_job(item, job):
        raise Refused(
            Code.CONFLICT,
            f"job {job.job!r} cannot be replaced; expected a job of the pipeline on one node, whose item is unfinished "
            "and has had no replacement",
        )
    txn.jobs.change(job.job, replaced=True, late=True)
    txn.emit("JobLate", job.job, peer=job.peer, reason=cmd.reason, **txn.work_event_details(job))
    _requeue_item(txn, item, cmd.reason)


def may_replace_late_job(item: Work, job: Job) -> bool:
    """A gang would have to stop before its replacement could start, so it would not race."""
    is_current = item.status in LIVE_WORK and item.job == job.job and job.desired is Desired.RUN
    return is_current and may_run_twice(item) and not item.replacements and not job.gang


def _requeue_item(txn: Txn, item: Work, reason: str) -> None:
    txn.work.change(
        item.work,
        status=WorkStatus.PENDING,
        job="",
        attempts=count_ended_attempts(item),
        ready_at_ms=txn.now_ms,
        expires_at_ms=txn.now_ms + item.spec.ttl_ms if item.spec.ttl_ms else 0,
        reason=reason,
        error_class="lost",
        replacements=(item.replacements or 0) + 1,
    )


@handles(ReinstateJob)
def reinstate_job_of_returned_node(txn: Txn, cmd: ReinstateJob) -> None:
    job = require_live_job_of_agent(txn, cmd.job, cmd.fence)
    is_behind = job.actual is not Actual.RUNNING and txn.work.require(job.work).status is WorkStatus.RUNNING
    can_continue = job.desired is Desired.RUN and is_node_reliable(txn.peers.require(job.peer))
    if is_behind or not can_continue or not reinstate_job(txn, job):
        raise Refused(Code.CONFLICT, f"job {job.job!r} is not a replaced job that can continue on {job.peer}")


def reinstate_job(txn: Txn, job: Job) -> bool:
    """Make a replaced job the job of its item again. Return False if the item has no use for the job."""
    item = txn.work.require(job.work)
    if job not in list_competing_jobs(txn.state, item):
        return False
    reason = f"{job.peer} has returned, and its job is further along"
    if job.late:
        reason = f"the late job on {job.peer} is further along"
        txn.jobs.change(job.job, late=False)
    set_current_jobs_aside(txn, item, stop_reason=reason)
    txn.jobs.change(job.job, replaced=False)
    is_running = job.actual is Actual.RUNNING
    txn.work.change(
        item.work,
        status=WorkStatus.RUNNING if is_running else WorkStatus.CLAIMED,
        job=job.job,
        attempts=count_ended_attempts(item) + is_running,
        reason="",
        error_class="",
        reinstated_job=job.job,
    )
    txn.emit("JobReinstated", job.job, peer=job.peer, **txn.work_event_details(job))
    return True


def set_current_jobs_aside(txn: Txn, item: Work, *, stop_reason: str) -> None:
    for job in list_live_jobs_of_item(txn, item):
        if job.work == item.work:  # A shared job still has to report its other lines.
            txn.jobs.change(job.job, replaced=True)
        if stop_reason and job.desired is Desired.RUN:
            txn.jobs.change(job.job, desired=Desired.STOP, reason=stop_reason)


def count_ended_attempts(item: Work) -> int:
    """`attempts` includes the running job."""
    return item.attempts - (item.status is WorkStatus.RUNNING)

"""State transitions of jobs. A job is one execution of a work item on one node, guarded by a fencing token (fence).

    pending -> starting -> running -> succeeded | failed | stopped      reported by the agent, with the job's fence
    any live state -> lost                                              when the lease expires on the cluster clock
    lost -> starting | running                                          when its node returns (see `returns`)

A work item has at most one live job, or one gang of jobs (see `gangs`), apart from the jobs that the pipeline has
replaced (see `replacements`). While that job is live, the item is claimed, running or cancelled. Every report includes
the job ID and fence, and repeating a report returns the same response. A report with a stale fence is refused.
The report of a success is in `completion`.
"""

from __future__ import annotations

from statemachine import stored_texts
from statemachine.accounting import gap_time, price_shares
from statemachine.commands.gangs import ReportMemberReady
from statemachine.commands.jobs import (
    FailJob,
    ReleaseJob,
    RenewJobs,
    ReportJob,
    ReportUnknownJob,
    RestartJob,
    RevokeJob,
    StopJob,
)
from statemachine.errors import Code, Refused
from statemachine.feature_levels import JOB_REPLACEMENT, REWORDED_TEXTS, STOP_BEFORE_REQUEUE
from statemachine.indexes import deadlines
from statemachine.jobs import (
    command_results,
    gangs,
    input_waits,
    loss_reports,
    program_failures,
    replacements,
    retries,
    returning_lines,
    returns,
    shared_jobs,
    start_failures,
)
from statemachine.schema.jobs import JOB_TRANSITIONS, LIVE_JOB, Actual, Desired, Job, Restarts
from statemachine.schema.work import LIVE_WORK, WorkStatus
from statemachine.transitions import handles
from statemachine.txn import Txn
from statemachine.types import JobProgress
from statemachine.work.eligibility import missing_input_error
from statemachine.work.project_versions import describe_build_job_waits_for

#: Aliases for speed: each lookup of an enum member on its class costs a Python call.
_STARTING, _RUNNING = Actual.STARTING, Actual.RUNNING
_STOPPED, _FAILED, _LOST = Actual.STOPPED, Actual.FAILED, Actual.LOST
_CLAIMED, _WORK_RUNS = WorkStatus.CLAIMED, WorkStatus.RUNNING
_STOP = Desired.STOP


def get_job_checking_fencing_token(txn: Txn, job: str, fence: int) -> Job:
    """Return the job if `fence` is its current fencing token and the job is not lost. Otherwise raise Refused.

    An agent's report can arrive before the heartbeat with which its node returns, so it takes up an awaited job too.
    """
    row = txn.jobs.require(job)
    if row.fence != fence:
        raise Refused(
            Code.STALE_FENCE,
            f"the report for job {job!r} has fence {fence}, but the current fence is {row.fence}; "
            "discard the job's files",
        )
    if row.actual is _LOST:
        if row.desired_on_return and not row.claim:
            return returns.take_up_job(txn, row)
        raise Refused(
            Code.STALE_FENCE,
            f"job {job!r} was marked as lost at {row.finished_at_ms} ms ({row.reason}), so fence {fence} is no longer "
            "valid; discard the job's files",
        )
    return row


def refuse_illegal_status_change(job: Job, to: Actual) -> None:
    if (job.actual, to) not in JOB_TRANSITIONS:
        raise Refused(Code.ILLEGAL_TRANSITION, f"job {job.job!r} is {job.actual} and cannot become {to}")


@handles(ReportJob)
def record_job_status(txn: Txn, cmd: ReportJob) -> str:
    """Record that a job is `starting` or `running`. A running job counts as one attempt of its work item."""
    job = get_job_checking_fencing_token(txn, cmd.job, cmd.fence)
    if cmd.actual not in (_STARTING, _RUNNING):
        raise Refused(Code.INVALID, f"invalid reported job state {cmd.actual!r}; expected starting or running")
    new_state = _RUNNING if cmd.actual == _RUNNING else _STARTING
    if job.actual is new_state or (new_state is _STARTING and job.actual is _RUNNING):
        return job.desired
    refuse_illegal_status_change(job, new_state)
    if new_state is _STARTING:
        txn.jobs.change(job.job, actual=new_state)
    else:
        mark_running(txn, job)
    return job.desired


@handles(ReportMemberReady)
def record_gang_member_at_start_barrier(txn: Txn, cmd: ReportMemberReady) -> str:
    """Record that a gang member waits at the start barrier. Return the job's desired state."""
    gangs.mark_member_ready(txn, get_job_checking_fencing_token(txn, cmd.job, cmd.fence), cmd)
    return txn.jobs.require(cmd.job).desired


def mark_running(txn: Txn, row: Job) -> Job:
    """Mark a job as running, which counts as one attempt of its work item."""
    if row.gang:
        gangs.require_all_members_ready(row)
    if row.full_lease_ms:
        _extend_start_lease_to_full_duration(txn, row)
    now = txn.now_ms
    job = txn.jobs.change(row.job, actual=_RUNNING, started_at_ms=now, progress_at_ms=now)
    start_failures.record_successful_start(txn, job)
    work = txn.work.require(row.work)
    if work.status is _CLAIMED and not job.replaced:
        txn.work.change(work.work, status=_WORK_RUNS, attempts=work.attempts + 1)
        txn.emit("WorkStarted", row.work, job=row.job, peer=row.peer, **txn.work_event_details(row))
    return job


def _extend_start_lease_to_full_duration(txn: Txn, job: Job) -> None:
    """Replace a job's start lease with its full lease. This also extends the time within which the job must start."""
    if job.full_lease_ms:
        txn.jobs.change(job.job, lease_ms=job.full_lease_ms, full_lease_ms=0)


def update_job_progress(txn: Txn, update: JobProgress, peer: str) -> bool:
    """Update a job's progress counters. They never decrease, so reordered or repeated updates are harmless."""
    job = txn.jobs.get(update.job)
    if job is None or job.fence != update.fence or job.actual not in LIVE_JOB or job.peer != peer:
        return False
    if job.gang and job.gang.rank:
        return True  # Every member may print the same progress, which must be counted once.
    counter_names = sorted({*job.counts, *update.counts})
    counts = {name: max(job.counts.get(name, 0), update.counts.get(name, 0)) for name in counter_names}
    if counts != job.counts or (update.total and update.total != job.total):
        now = txn.now_ms
        longest_gap_ms = max(job.silence_ms, now - job.progress_at_ms) if job.progress_at_ms else 0
        total = update.total or job.total
        txn.jobs.change(job.job, counts=counts, total=total, progress_at_ms=now, silence_ms=longest_gap_ms)
    return True


@handles(RenewJobs)
def renew_leases(txn: Txn, cmd: RenewJobs) -> dict[str, list[str]]:
    """Renew the leases of jobs. Return the jobs whose fences are invalid and the jobs that should stop.

    A worker renews a lease only while it runs the job, so the first renewal also marks the job as running. An agent
    renews a job only to replace its start lease.
    """
    stale_jobs: list[str] = []
    stopping_jobs: list[str] = []
    for renewal in cmd.jobs:
        job = txn.jobs.get(renewal.job)
        if job is None or job.fence != renewal.fence or job.actual not in LIVE_JOB:
            stale_jobs.append(renewal.job)
            continue
        if job.claim and job.actual is not _RUNNING:
            job = mark_running(txn, job)
        txn.jobs.change(job.job, renewed_at_ms=txn.now_ms)
        update_job_progress(txn, renewal, job.peer)
        if job.desired is _STOP:
            stopping_jobs.append(job.job)
        elif job.full_lease_ms:
            _extend_start_lease_to_full_duration(txn, job)
    return {"over": stale_jobs, "stop": stopping_jobs}


@handles(RestartJob)
def record_program_restart(txn: Txn, cmd: RestartJob) -> str:
    """Record that a job's failed program is about to restart. Return `run`, or `stop_job` if it must not restart."""
    job = get_job_checking_fencing_token(txn, cmd.job, cmd.fence)
    if job.actual not in LIVE_JOB:
        raise Refused(
            Code.ILLEGAL_TRANSITION, f"cannot restart the program of job {job.job!r}: the job is {job.actual}"
        )
    if job.gang:
        raise Refused(Code.INVALID, f"job {job.job!r} belongs to a gang and cannot restart alone; report its failure")
    if job.desired is _STOP or cmd.count <= job.times_restarted:
        return job.desired
    if job.actual is not _RUNNING:
        mark_running(txn, job)
    now = txn.now_ms
    restarts = Restarts(cmd.count, now, cmd.error_class, cmd.error)
    # The restarted program counts from zero, so reset the progress counters and the hang timer.
    txn.jobs.change(job.job, restarts=restarts, counts={}, total={}, progress_at_ms=now)
    txn.emit(
        "JobRestarting",
        job.job,
        peer=job.peer,
        error_class=cmd.error_class,
        error=cmd.error[:200],
        **txn.work_event_details(job),
    )
    return job.desired


@handles(FailJob)
def fail_job(txn: Txn, cmd: FailJob) -> str:
    """Record a job's failure and return the new status of its work item."""
    job = get_job_checking_fencing_token(txn, cmd.job, cmd.fence)
    error_class, error = _classify_failure(job, cmd)
    new_state = _STOPPED if error_class == "stopped" else _FAILED
    if job.actual is new_state:
        return txn.work.require(job.work).status
    refuse_illegal_status_change(job, new_state)
    job = gap_time.record_run_time_in_gaps(txn, job, cmd.run_ms)
    failed_to_start = error_class == "infrastructure" and job.actual is not _RUNNING and job.desired is not _STOP
    is_excused = error_class == "infrastructure" and input_waits.may_be_delayed_by_another_node(txn, job)
    if failed_to_start and not is_excused and not missing_input_error(txn.state, txn.work.require(job.work)):
        start_failures.record_failed_start(txn, job, error)
    if job.gang:
        gangs.stop_gang_after_member_failure(txn, job, error_class, error, cmd.exit_code)
    txn.jobs.change(
        job.job,
        actual=new_state,
        desired=_STOP,
        finished_at_ms=gap_time.find_end_ms(txn, job, cmd.run_ms),
        exit_code=cmd.exit_code,
        error_class=error_class,
        error=error,
        **price_shares.close_share(txn, job),
    )
    loss_reports.register_loss_file(txn, job, cmd.loss_file)
    if cmd.results is not None:
        command_results.keep_results_of_unsuccessful_job(txn, job.job, (cmd.results,))
    elif job.keeps_results and not cmd.is_silent:
        txn.jobs.change(job.job, keeps_results=False)
    if new_state is _FAILED:
        # A gang counts a failure against only one node, when its last member has ended.
        if (
            error_class != "lost"
            and not is_excused
            and not job.gang
            and not job.replaced
            and not txn.work.require(job.work).is_ad_hoc
        ):
            program_failures.record_failure(txn, job, error_class)
        txn.emit(
            "JobFailed",
            job.job,
            peer=job.peer,
            error_class=error_class,
            error=error[:200],
            **txn.work_event_details(job),
        )
    return _requeue_or_fail_item_of_ended_job(txn, job, error_class, error)


def _requeue_or_fail_item_of_ended_job(txn: Txn, job: Job, error_class: str, reason: str) -> str:
    """Requeue or fail the item of a job that has just ended, unless members of its gang remain. Return its status."""
    if job.gang:
        return gangs.handle_ended_gang_member(txn, job, error_class)
    if txn.work.require(job.work).shares:
        retries.charge_job_without_result(txn, job.job, error_class)
        shared_jobs.finish_lines_of_ended_job(txn, job, error_class, reason)
        return WorkStatus.CANCELLED
    return retries.requeue_or_fail_item(txn, job, error_class, reason)


def _classify_failure(job: Job, cmd: FailJob) -> tuple[str, str]:
    """Return a failure's error class and message. A job that was stopped because it hung is reported as hung."""
    if cmd.error_class == "stopped" and job.stop_class:
        return job.stop_class, f"{job.reason}; {cmd.error}"[:4096]
    return cmd.error_class, cmd.error


@handles(ReleaseJob)
def release_unstarted_job(txn: Txn, cmd: ReleaseJob) -> str:
    """Release a job that never started, returning its work item to the queue."""
    job = get_job_checking_fencing_token(txn, cmd.job, cmd.fence)
    if job.actual is _STOPPED:
        return txn.work.require(job.work).status
    if job.actual is _RUNNING:
        raise Refused(
            Code.ILLEGAL_TRANSITION,
            f"cannot release job {job.job!r} while it is running; stop it and report its outcome",
        )
    refuse_illegal_status_change(job, _STOPPED)
    if job.desired is not _STOP and not input_waits.may_lack_code_because_of_another_node(txn, job):
        start_failures.record_failed_start(txn, job, cmd.reason)
    if job.gang:
        gangs.stop_gang_after_member_failure(txn, job, "released", cmd.reason)
    end_ms, share = gap_time.find_end_ms(txn, job), price_shares.close_share(txn, job)
    txn.jobs.change(job.job, actual=_STOPPED, desired=_STOP, finished_at_ms=end_ms, reason=cmd.reason, **share)
    txn.emit("JobReleased", job.job, peer=job.peer, reason=cmd.reason, **txn.work_event_details(job))
    return _requeue_or_fail_item_of_ended_job(txn, job, "released", cmd.reason)


def is_revocable(job: Job) -> bool:
    """Return whether a job's program cannot have started, because its agent has not obtained the full lease."""
    return bool(job.full_lease_ms)


def grant_full_leases_after_restore(txn: Txn) -> None:
    """Make all jobs irrevocable, because the lost log entries may record that their agents got the full lease."""
    if txn.cluster.supports(JOB_REPLACEMENT):
        for name in sorted(name for names in txn.state.index.live_jobs.values() for name in names):
            _extend_start_lease_to_full_duration(txn, txn.jobs.require(name))


@handles(RevokeJob)
def revoke_unstarted_job(txn: Txn, cmd: RevokeJob) -> None:
    job = replacements.require_live_job_of_agent(txn, cmd.job, cmd.fence)
    replacements.require_unreliable_node(txn, job)
    if not is_revocable(job):
        raise Refused(Code.CONFLICT, f"job {job.job!r} may have started on {job.peer}; wait until its lease expires")
    item = txn.work.require(job.work)
    if item.status in LIVE_WORK:
        txn.work.change(item.work, replacements=(item.replacements or 0) + 1)
    mark_lost(txn, job, f"{job.peer} became unreachable before the job started")


@handles(ReportUnknownJob)
def record_unknown_job(txn: Txn, cmd: ReportUnknownJob) -> None:
    job = txn.jobs.get(cmd.job)
    if job is not None and job.fence == cmd.fence:
        raise Refused(Code.CONFLICT, f"the cluster knows job {cmd.job!r} with fence {cmd.fence}; report its outcome")
    txn.emit("UnknownJobEnded", cmd.job, peer=cmd.peer)


@handles(StopJob)
def stop_job(txn: Txn, cmd: StopJob) -> bool:
    job = txn.jobs.require(cmd.job)
    if job.desired_on_return and job.fence == cmd.fence:
        txn.jobs.change(job.job, desired_on_return=_STOP)
        return job.desired_on_return is not _STOP
    job = get_job_checking_fencing_token(txn, cmd.job, cmd.fence)
    return job.actual in LIVE_JOB and request_stop(txn, job, cmd.reason, cmd.error_class)


def request_stop(txn: Txn, job: Job, reason: str, error_class: str = "") -> bool:
    """Ask the agent to stop a live job. Return False if a stop was already requested."""
    if job.desired is _STOP:
        return False
    txn.jobs.change(job.job, desired=_STOP, reason=reason, stop_class=error_class)
    txn.emit("JobStopping", job.job, peer=job.peer, reason=reason, **txn.work_event_details(job))
    if job.gang:
        gangs.stop_gang(txn, job, error_class or "stopped", reason, gangs.INTERRUPTED)
    return True


def mark_lost(txn: Txn, job: Job, reason: str) -> None:
    """Mark a job as lost and invalidate its fence. The job does not count against `max_attempts`."""
    _record_loss(txn, job, reason)
    _requeue_or_fail_item_of_ended_job(txn, job, "lost", reason)


def _record_loss(txn: Txn, job: Job, reason: str) -> None:
    if job.gang:
        gangs.stop_gang_after_member_failure(txn, job, "lost", reason)
    txn.jobs.change(job.job, actual=_LOST, desired=_STOP, finished_at_ms=txn.now_ms, reason=reason)
    if not job.replaced:  # The replacement has been announced, and the loss changes nothing more.
        txn.emit("JobLost", job.job, peer=job.peer, reason=reason, **txn.work_event_details(job))


def _handle_expired_lease(txn: Txn, job: Job) -> None:
    reason = stored_texts.LEASE_EXPIRED.render(txn, lease_ms=job.lease_ms, node=job.peer)
    if not returns.may_job_return(txn, job):
        mark_lost(txn, job, reason)
        return
    if job.outlasts_lease and job.actual is _RUNNING:
        reason += "; the job may still be running, and its result can count if the node returns"
    if txn.work.require(job.work).shares:
        # The rows of the lines are copies of the job's row, and must not be awaited themselves.
        returning_lines.record_last_line(txn, job)
        mark_lost(txn, job, reason)
        returns.await_lost_job(txn, job)
        return
    _record_loss(txn, job, reason)
    returns.await_lost_job(txn, job)
    if not returns.expire_item_if_not_worth_repeating(txn, job, reason):
        _requeue_or_fail_item_of_ended_job(txn, job, "lost", reason)


def handle_job_deadline(txn: Txn, job: Job) -> None:
    now = txn.now_ms
    if job.actual is _LOST:
        returns.end_wait_for_job(txn, job)
    elif now >= deadlines.lease_end_ms(job, txn.state.peers):
        _handle_expired_lease(txn, job)
    elif job.actual is _RUNNING:
        mark_lost(
            txn,
            job,
            stored_texts.JOB_TIMED_OUT.render(txn, elapsed_ms=now - job.started_at_ms, timeout_ms=job.timeout_ms),
        )
    elif job.gang and job.desired is not _STOP:
        late_members = gangs.find_unready_members(txn, job)
        for member in late_members:
            _record_missed_start(txn, member, _describe_job_start_timeout(txn, member))
        first_late = late_members[0]
        gangs.stop_gang(txn, first_late, "released", _describe_job_start_timeout(txn, first_late), gangs.PROGRAM_ERROR)
    else:
        reason = _describe_job_start_timeout(txn, job)
        if job.desired is not _STOP:
            _record_missed_start(txn, job, reason)
        # Request a stop first: the job may have just started, and it keeps running while its node considers the lease
        # valid.
        is_stopping = txn.cluster.supports(STOP_BEFORE_REQUEUE) and request_stop(txn, job, reason)
        if not is_stopping:
            mark_lost(txn, job, reason)


def _record_missed_start(txn: Txn, job: Job, reason: str) -> None:
    # A job that is still `pending` is not waiting for a file, because its agent has not asked for any.
    if job.actual is not _STARTING or not input_waits.may_be_delayed_by_another_node(txn, job):
        start_failures.record_failed_start(txn, job, reason)


def _describe_job_start_timeout(txn: Txn, job: Job) -> str:
    reason = stored_texts.JOB_NOT_STARTED.render(txn, node=job.peer, elapsed_ms=txn.now_ms - job.granted_at_ms)
    if txn.cluster.supports(REWORDED_TEXTS) and (build := describe_build_job_waits_for(txn.state, job)):
        reason += f": {build}; the build continues, and the item is queued again"
    return reason

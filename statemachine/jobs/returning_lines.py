"""Gives a lost shared job its lines back when its node returns. `returns` describes the return of other jobs.

The lines of a lost job return to the queue at once, so that a lost machine cannot stall a sweep. The job regains:

    when it returns             the lines that are still pending
    when it reports its lines   those that have succeeded, and its last line, which is ahead of any second job
    when it completes           its last line

A line that has ended meanwhile, or has been retried manually, is never regained, so only one result of a line counts.
"""

from __future__ import annotations

from statemachine.commands.sweeps import ReportLines
from statemachine.jobs import replacements
from statemachine.schema.jobs import Actual, Desired, Job
from statemachine.schema.work import LIVE_WORK, Work, WorkStatus
from statemachine.txn import Txn
from statemachine.work.queue import list_unfinished_lines
from statemachine.work.replaced_jobs import list_regainable_lines


def record_last_line(txn: Txn, job: Job) -> None:
    """Record the last line of a shared job that is being lost, because its node reports that line only once."""
    for line in list_unfinished_lines(txn.state, txn.work.require(job.work)):
        if line.status is WorkStatus.RUNNING:
            txn.jobs.change(job.job, last_line=line.work)


def take_up_shared_job(txn: Txn, lost_job: Job) -> None:
    """`lost_job` is the row from before the return."""
    lines = list_regainable_lines(txn.state, lost_job)
    continues = lost_job.desired_on_return is Desired.RUN and bool(lines)
    if continues:
        txn.jobs.change(lost_job.job, desired=Desired.RUN, reason="")
    job = txn.jobs.require(lost_job.job)
    for line in lines:
        if line.status is WorkStatus.PENDING or (continues and line.work == job.last_line):
            _regain_line(txn, job, line)


def regain_reported_lines(txn: Txn, job: Job, report: ReportLines) -> Job:
    """Prepare a returned job for the report of its lines, and return its new row."""
    names = {outcome.work for outcome in report.outcomes if not outcome.error_class}
    if report.last_line:
        job = txn.jobs.change(job.job, last_line=report.last_line)
    for line in list_regainable_lines(txn.state, job):
        if line.work in names or (line.work == report.last_line and job.desired is Desired.RUN):
            _regain_line(txn, job, line)
    item = txn.work.require(job.work)
    if report.last_line and all(line.work != report.last_line for line in list_unfinished_lines(txn.state, item)):
        txn.jobs.change(job.job, desired=Desired.STOP, reason="the job's last line no longer needs it")
    return txn.jobs.require(job.job)


def regain_completed_line(txn: Txn, job: Job) -> Work:
    """Prepare a returned job for its completion, and return the job's item, which has ended if no line needs it."""
    for line in list_regainable_lines(txn.state, job):
        if line.work == job.last_line:
            _regain_line(txn, job, line)
    item = txn.work.require(job.work)
    if item.status in LIVE_WORK and not list_unfinished_lines(txn.state, item):
        return txn.work.change(item.work, status=WorkStatus.CANCELLED, finished_at_ms=txn.now_ms)
    return item


def _regain_line(txn: Txn, job: Job, line: Work) -> None:
    replacements.set_current_jobs_aside(txn, line, stop_reason=f"{job.peer} has returned, and its job is further along")
    is_last_line = line.work == job.last_line
    txn.work.change(
        line.work,
        status=WorkStatus.RUNNING if is_last_line else WorkStatus.CLAIMED,
        job=job.job,
        attempts=replacements.count_ended_attempts(line) + is_last_line,
        reason="",
        error_class="",
        replacements=(line.replacements or 0) + 1,
        reinstated_job="",
    )
    status = WorkStatus.RUNNING if job.actual is Actual.RUNNING else WorkStatus.CLAIMED
    if txn.work.require(job.work).status is not status:
        txn.work.change(job.work, status=status, finished_at_ms=0, reason="")

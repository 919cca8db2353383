"""Lets short lines of a sweep share one job, because a job costs far more than such a line.

The job belongs to a work item of its own, so leases, resources and costs need no special case. Its lines are claimed,
and refer to that job. Each line that ends gets a finished job row, and is then like any other item.

The node reports the lines that have ended, and names the job's *last line*. The others then return to the queue, so a
long line holds up no other. The job's own outcome is that of its last line. If the job ends without such a report, its
first unfinished line gets the outcome, so that no line can end shared jobs forever.
"""

from __future__ import annotations

from msgspec import UNSET
from msgspec.structs import replace

from statemachine.commands.sweeps import LineOutcome, PlaceLines
from statemachine.commands.work import AddWork, PlaceWork
from statemachine.errors import Code, Refused
from statemachine.feature_levels import COMMAND_RESULTS, LINE_CHECKPOINTS, SHARED_JOB_NAMES
from statemachine.jobs import command_results, failure_series, retries
from statemachine.schema.jobs import Actual, Desired, Job, SharedRun
from statemachine.schema.work import LIVE_WORK, SHARED_ITEM_NAME, SharedLines, Work, WorkStatus
from statemachine.transitions import handles
from statemachine.txn import Txn
from statemachine.types import Output
from statemachine.work import assignment, checkpoints
from statemachine.work.eligibility import find_item_obstacle
from statemachine.work.queue import list_unfinished_lines, pass_outputs_to_dependents

#: A shared job starts no line after this time.
SHARING_WINDOW_MS = 3_000


def may_share_job(item: Work) -> bool:
    """Return whether an item may run in a shared job. A repeated line may have ended such a job, so it runs alone."""
    if item.spec.inputs:
        return False  # Each line needs its own copies, which it may change.
    # Only the last line can be stopped at its time limit.
    return bool(item.line) and item.grants == item.grants_before and item.timeout_ms > SHARING_WINDOW_MS


def have_same_options(spec: AddWork, other: AddWork) -> bool:
    return replace(other, work=spec.work, at_ms=spec.at_ms) == spec


@handles(PlaceLines)
def assign_lines_to_shared_job(txn: Txn, cmd: PlaceLines) -> dict[str, object]:
    first_line = txn.work.require(cmd.lines[0])
    assignment.check_placement(txn, first_line, PlaceWork(first_line.work, cmd.peer, cmd.incarnation, cmd.gpus))
    job = assignment.create_fenced_job(
        txn,
        _add_item_of_shared_job(txn, first_line, cmd.lines),
        peer=cmd.peer,
        incarnation=cmd.incarnation,
        claim="",
        gpus=cmd.gpus,
        placed=cmd.reason,
    )
    for line in map(txn.work.require, cmd.lines):
        is_ready = line.status is WorkStatus.PENDING and find_item_obstacle(txn.state, line, txn.now_ms) is None
        if not (is_ready and may_share_job(line) and have_same_options(first_line.spec, line.spec)):
            raise Refused(Code.INELIGIBLE, f"work item {line.work!r} cannot share a job with {first_line.work!r} now")
        txn.work.change(line.work, status=WorkStatus.CLAIMED, job=job.job)
    return {"job": job.job, "fence": job.fence}


def _add_item_of_shared_job(txn: Txn, first_line: Work, names: tuple[str, ...]) -> Work:
    # The job's ID appears wherever a node's jobs do, so it must tell a user which sweep runs there.
    prefix = f"{first_line.spec.work_type}@" if txn.cluster.supports(SHARED_JOB_NAMES) else f"{SHARED_ITEM_NAME}-"
    seq = txn.next_seq()
    while (name := f"{prefix}{seq}") in txn.work.rows:
        seq = txn.next_seq()
    timeout_ms = first_line.timeout_ms + SHARING_WINDOW_MS
    spec = replace(first_line.spec, work=name, depends_on=(), timeout_ms=timeout_ms)
    now = txn.now_ms
    item = Work(spec, WorkStatus.PENDING, seq, now, now, origin=first_line.origin, shares=SharedLines(names))
    return txn.work.put(name, item)


def return_lines_to_queue(txn: Txn, lines: list[Work]) -> None:
    for line in lines:
        txn.work.change(line.work, status=WorkStatus.PENDING, job="", attempts=0)


def record_outcome_of_line(txn: Txn, job: Job, outcome: LineOutcome, start_ms: int, archive: Output | None) -> None:
    """Finish a line that has ended before its shared job. `start_ms` is the time of its start."""
    if archive is not None and outcome.omitted:
        archive = replace(archive, omitted=outcome.omitted)
    run = replace(
        _build_run(job, has_own_logs=True),
        actual=Actual.FAILED if outcome.error_class else Actual.SUCCEEDED,
        granted_at_ms=start_ms,
        started_at_ms=start_ms,
        finished_at_ms=min(start_ms + outcome.run_ms, txn.now_ms),
        outputs=(archive,) if archive is not None and outcome.has_results else (),
        exit_code=outcome.exit_code,
        error_class=outcome.error_class,
        error=outcome.error,
        reason="",
        output_upload=UNSET,
    )
    line = txn.work.require(outcome.work)
    if line.status is WorkStatus.CANCELLED:
        _record_run_of_cancelled_line(txn, line, run)
    else:
        _finish_line(txn, line, run, outcome.error_class, outcome.error)


def is_line_cancelled_in_job(txn: Txn, name: str, job: Job) -> bool:
    """Return whether a line was cancelled while it belonged to a shared job, which may still deliver its results."""
    line = txn.work.get(name)
    is_cancelled = line is not None and line.status is WorkStatus.CANCELLED and line.job == job.job
    return is_cancelled and txn.cluster.supports(COMMAND_RESULTS)


def keep_results_of_cancelled_last_line(txn: Txn, name: str) -> None:
    """Give the results of an ended shared job to its last line, if that line was cancelled."""
    job = txn.jobs.require(name)
    shares = txn.work.require(job.work).shares
    assert shares
    if command_results.find_results(job.outputs) and is_line_cancelled_in_job(txn, shares.names[-1], job):
        _record_run_of_cancelled_line(txn, txn.work.require(shares.names[-1]), _build_run_of_last_line(job, shares))


def finish_lines_of_ended_job(txn: Txn, job: Job, error_class: str, reason: str) -> None:
    """Give the outcome of a shared job to its first unfinished line. `job` is the row from before its end.

    An empty `error_class` means success.
    """
    item, ended_job = txn.work.require(job.work), txn.jobs.require(job.job)
    lines = list_unfinished_lines(txn.state, item)
    if item.status in LIVE_WORK:
        # The failure is that of the line, which must be the only item to raise an alert or to be retried.
        txn.work.change(item.work, status=WorkStatus.CANCELLED, finished_at_ms=txn.now_ms, reason=reason[:1024])
    if not lines:
        keep_results_of_cancelled_last_line(txn, job.job)
        return
    if not error_class and lines[0].status is not WorkStatus.RUNNING:
        raise Refused(Code.INVALID, f"the shared job {job.job!r} has not reported its last line; report it first")
    # Any line of a lost job may have brought down the machine, so all of them must run alone from now on.
    ended_lines = lines if error_class == "lost" and job.started_at_ms else lines[:1]
    return_lines_to_queue(txn, lines[len(ended_lines) :])
    assert item.shares
    run = _build_run_of_last_line(ended_job, item.shares)
    for line in ended_lines:
        _finish_line(txn, line, run, error_class, reason, was_stop_requested=job.desired is Desired.STOP)


def _build_run(job: Job, *, has_own_logs: bool) -> Job:
    return replace(job, desired=Desired.STOP, shared=SharedRun(job.job, job.fence, has_own_logs))


def _build_run_of_last_line(ended_job: Job, shares: SharedLines) -> Job:
    start_ms = ended_job.started_at_ms and min(ended_job.started_at_ms + shares.ended_ms, ended_job.finished_at_ms)
    return replace(
        _build_run(ended_job, has_own_logs=False),
        granted_at_ms=start_ms or ended_job.granted_at_ms,
        started_at_ms=start_ms,
    )


def _add_job_row_of_line(txn: Txn, line: Work, run: Job) -> Job:
    name = f"{line.work}.{line.grants + 1}"
    row = txn.jobs.put(name, replace(run, job=name, work=line.work, fence=txn.next_fence()))
    if run.shared and not run.shared.has_own_logs and txn.cluster.supports(LINE_CHECKPOINTS):
        _pass_checkpoints_to_line(txn, txn.work.require(run.work), row)
    return row


def _pass_checkpoints_to_line(txn: Txn, item: Work, run: Job) -> None:
    """Only the last line can have saved checkpoints. The rules for progress and fallbacks need them in its own rows."""
    records = [replace(record, job=run.job) for record in checkpoints.list_checkpoint_records(txn.state, item)]
    if not records:
        return
    for record in records:
        txn.artifacts.change(record.digest, job=run.job, fence=run.fence)
    txn.work.change(item.work, checkpoints=())
    txn.work.change(run.work, checkpoints=(*records, *(txn.work.require(run.work).checkpoints or ())))


def _record_run_of_cancelled_line(txn: Txn, line: Work, run: Job) -> None:
    run = _add_job_row_of_line(txn, line, replace(run, actual=Actual.STOPPED))
    txn.work.change(line.work, grants=line.grants + 1, job=run.job)


def _finish_line(
    txn: Txn, line: Work, run: Job, error_class: str, reason: str, *, was_stop_requested: bool = False
) -> None:
    run = _add_job_row_of_line(txn, line, run)
    grants, name = line.grants + 1, run.job
    if error_class:
        txn.work.change(line.work, grants=grants, job=name)
        retries.apply_retry_policy(txn, run, error_class, reason, was_stop_requested=was_stop_requested)
        return
    txn.work.change(
        line.work,
        status=WorkStatus.COMPLETED,
        grants=grants,
        job=name,
        attempts=line.attempts + (line.status is WorkStatus.CLAIMED),
        finished_at_ms=txn.now_ms,
        reason="",
    )
    if line.checkpoints:
        checkpoints.delete_item_checkpoints(txn, txn.work.require(line.work))
    pass_outputs_to_dependents(txn, line.work)
    failure_series.record_success(txn, line, run.peer)

"""Records the lines that have ended while their shared job is live. `shared_jobs` describes such jobs."""

from __future__ import annotations

from msgspec import UNSET
from msgspec.structs import replace

from statemachine.artifacts import registry as artifact_registry
from statemachine.artifacts import result_copies
from statemachine.commands.sweeps import ReportLines
from statemachine.errors import Code, Refused
from statemachine.jobs import shared_jobs
from statemachine.jobs.lifecycle import get_job_checking_fencing_token, mark_running
from statemachine.schema.jobs import LIVE_JOB, Actual, Job
from statemachine.schema.work import SharedLines, Work, WorkStatus
from statemachine.transitions import handles
from statemachine.txn import Txn
from statemachine.types import Output
from statemachine.work.queue import list_unfinished_lines


@handles(ReportLines)
def record_ended_lines(txn: Txn, cmd: ReportLines) -> None:
    job = get_job_checking_fencing_token(txn, cmd.job, cmd.fence)
    item = txn.work.require(job.work)
    if not item.shares:
        raise Refused(Code.INVALID, f"job {job.job!r} is not shared by the lines of a sweep; report its own result")
    if job.actual not in LIVE_JOB:
        return
    if job.actual is not Actual.RUNNING:
        job = mark_running(txn, job)  # The lines ran while their node was restarting.
    lines = {line.work: line for line in list_unfinished_lines(txn.state, item)}
    outcomes = [outcome for outcome in cmd.outcomes if lines.pop(outcome.work, None) is not None]
    if cmd.archive is not None and any(outcome.has_results for outcome in outcomes):
        _register_archive(txn, item, job, cmd.archive)
    if job.output_upload and cmd.last_line:
        # A job with an upload, even a failed one, counts as one whose program has ended.
        txn.jobs.put(job.job, replace(job, output_upload=UNSET))
    names, ended_ms = item.shares.names, item.shares.ended_ms
    for outcome in outcomes:
        # The cluster records the start of a job after its program has started.
        start_ms = max(min(job.started_at_ms + ended_ms, txn.now_ms - outcome.run_ms), 1)
        shared_jobs.record_outcome_of_line(txn, job, outcome, start_ms, cmd.archive)
        ended_ms = min(ended_ms + outcome.run_ms, txn.now_ms)
    if cmd.last_line in names:
        names = names[: names.index(cmd.last_line) + 1]
        last_line = lines.pop(cmd.last_line, None)
        if last_line is not None and last_line.status is WorkStatus.CLAIMED:
            txn.work.change(last_line.work, status=WorkStatus.RUNNING, attempts=last_line.attempts + 1)
        shared_jobs.return_lines_to_queue(txn, list(lines.values()))
    txn.work.change(item.work, shares=SharedLines(names, ended_ms))


def _register_archive(txn: Txn, item: Work, job: Job, archive: Output) -> None:
    artifact_registry.register_output(txn, archive, item, job)
    if job.output_upload:
        result_copies.register_uploaded_copies(txn, replace(job, outputs=(archive,)), job.output_upload)

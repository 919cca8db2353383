"""Records the lines that have ended while their shared job is live. `shared_jobs` describes such jobs."""

from __future__ import annotations

from collections.abc import Iterable

from msgspec import UNSET
from msgspec.structs import replace

from statemachine.commands.sweeps import LineOutcome, ReportLines
from statemachine.errors import Code, Refused
from statemachine.jobs import command_results, returning_lines, shared_jobs
from statemachine.jobs.lifecycle import get_job_checking_fencing_token, mark_running
from statemachine.schema.jobs import LIVE_JOB, Actual
from statemachine.schema.work import SharedLines, WorkStatus
from statemachine.transitions import handles
from statemachine.txn import Txn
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
    if job.returned_at_ms:
        job = returning_lines.regain_reported_lines(txn, job, cmd)
    lines = {line.work: line for line in list_unfinished_lines(txn.state, item)}
    outcomes = [
        outcome
        for outcome in _drop_repeated_outcomes(cmd.outcomes)
        if lines.pop(outcome.work, None) is not None
        or (outcome.has_results and shared_jobs.is_line_cancelled_in_job(txn, outcome.work, job))
    ]
    if cmd.archive is not None and any(outcome.has_results for outcome in outcomes):
        command_results.register_archive(txn, job, cmd.archive)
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


def _drop_repeated_outcomes(outcomes: Iterable[LineOutcome]) -> Iterable[LineOutcome]:
    first_outcomes: dict[str, LineOutcome] = {}
    for outcome in outcomes:
        first_outcomes.setdefault(outcome.work, outcome)
    return first_outcomes.values()

"""Commands for jobs and their logs."""

from __future__ import annotations

import sys
import time
from codecs import iterdecode
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, nullcontext, suppress
from itertools import chain
from threading import Thread
from typing import Annotated

from click.exceptions import Exit
from msgspec.structs import replace

from executors.pacing import PollTimer
from ringrift_cluster.cli.core.clock import fetch_clock
from ringrift_cluster.cli.core.command import Group
from ringrift_cluster.cli.core.context import CliContext
from ringrift_cluster.cli.core.exit_codes import EXIT_NOT_FOUND, fail
from ringrift_cluster.cli.core.lookups import fetch_if_exists
from ringrift_cluster.cli.core.parameters import Argument, Option
from ringrift_cluster.cli.core.shared_options import Limit, OfConfig
from ringrift_cluster.cli.core.unknown_names import exit_if_config_is_unknown
from ringrift_cluster.cli.core.work_names import fetch_work_names
from ringrift_cluster.cli.render.job_details import build_jobs_table, format_job_details
from ringrift_cluster.cli.render.output import emit_json, print_notice, print_program_output, print_text
from ringrift_cluster.cli.render.table import Printable
from ringrift_cluster.client import Client, ClientError, NotFound
from ringrift_cluster.protocol.base import MAX_PAGE_SIZE
from ringrift_cluster.protocol.jobs import JobFilter, JobList
from ringrift_cluster.protocol.work import WorkView
from statemachine.quantities import HOURS
from statemachine.schema.jobs import LIVE_JOB, Actual, Job
from statemachine.schema.work import WorkStatus
from statemachine.work.gang_members import member_job_id

app = Group(help="List, inspect, cancel and retry jobs. A job is one execution of a work item.")

#: How long `logs --follow` waits for the rest of stderr after stdout has ended.
STDERR_GRACE_S = 5.0
#: How often `logs --follow` checks whether a queued item has a job.
RESULT_WAIT_S = 2.0


@app.command("list")
def list_jobs(
    call: CliContext,
    ended: Annotated[bool, Option("--ended", help="Include finished jobs.")] = False,
    node: Annotated[str, Option(help="Show only the jobs on this node.", names="node")] = "",
    status: Annotated[Actual | None, Option(help="Show only the jobs with this status, finished or not.")] = None,
    work_type: Annotated[str, Option("--type", help="Show only this work type, such as training.")] = "",
    config: OfConfig = "",
    since_hours: Annotated[
        float | None,
        Option("--since", help="Include the jobs that finished in this period, such as 2h.", quantity=HOURS, min=0),
    ] = None,
    limit: Limit = 100,
) -> None:
    """List jobs and their nodes.

    If no running job matches --type, --config or --node, the table shows the finished jobs that match.

    A terminal shows names such as "Training g4", which commands accept in quotes. `-o wide` shows the IDs.
    """
    ended = ended or since_hours is not None
    query = JobFilter(ended=ended, peer=node, status=status, work_type=work_type, config=config, limit=limit)
    if since_hours is None:
        response = call.client.jobs(query)
    else:
        clock = fetch_clock(call.client)
        # The option accepts `inf`, which cannot be rounded.
        max_age_ms = round(min(clock.compute_age_ms(0), since_hours * 3_600_000))
        earliest_ms = clock.find_earliest_time_ms(max_age_ms)
        response = _fetch_jobs_since(call.client, query, earliest_ms)
    if (work_type or config or node) and not (response.active_jobs or ended or status or call.as_json):
        query = replace(query, ended=True)
        response = call.client.jobs(query)
    call.emit(response, lambda value: _format_job_list(call, value, query))
    if not response.active_jobs and not response.ended_jobs:
        exit_if_config_is_unknown(call.client, config)


def _fetch_jobs_since(client: Client, query: JobFilter, earliest_ms: int) -> JobList:
    """Return the active jobs and up to `query.limit` jobs that finished since a time.

    Jobs are listed in the order of their creation, so a long job on any page may have finished recently.
    """
    first_page = page = client.jobs(query)
    recent_jobs = [job for job in page.ended_jobs if job.finished_at_ms >= earliest_ms]
    while page.next and len(recent_jobs) <= query.limit:
        page = client.jobs(replace(query, after=page.next, limit=MAX_PAGE_SIZE))
        recent_jobs += [job for job in page.ended_jobs if job.finished_at_ms >= earliest_ms]
    cursor = recent_jobs[query.limit - 1].job if len(recent_jobs) > query.limit else ""
    return replace(first_page, ended_jobs=recent_jobs[: query.limit], next=cursor)


@app.command("show")
def show_job(
    call: CliContext,
    job_id: Annotated[
        str, Argument(help="A job or a unique prefix, or a work item for its latest job.", names="item", ids="job")
    ],
) -> None:
    """Show one job and its complete error message."""
    client = call.client
    found = fetch_if_exists(lambda: client.job(job_id)) or client.job(_resolve_job_id(client, job_id))
    call.emit(found, lambda view: _format_job(call.client, view.job, view.advice, view.unreachable))
    if found.work is not None and found.work.shares and not call.as_json:
        names = found.work.shares.names
        print_text(
            f"The lines from {names[0]} to {names[-1]} share this job, and each has its own outcome and log; "
            f"see `ringrift-node work list --type {found.job.work_type}`."
        )


def _format_job(client: Client, job: Job, advice: str = "", is_unreachable: bool = False) -> Iterable[Printable]:
    work_name = fetch_work_names(client, [job.job]).get(job.job)
    return format_job_details(job, fetch_clock(client), work_name.name if work_name else "", advice, is_unreachable)


def _format_job_list(call: CliContext, value: JobList, query: JobFilter) -> Iterable[Printable]:
    jobs = [*value.active_jobs, *value.ended_jobs]
    summary = f"{value.active_total} active in the whole cluster"
    if not jobs:
        yield "no jobs found" + ("" if query.ended or query.status else "; add --ended to include finished jobs")
        return
    yield build_jobs_table(jobs, fetch_clock(call.client), call.label_work, value.unreachable_jobs)
    # Beside finished jobs, the active jobs are cut off at the limit without a cursor.
    has_more = value.next or (query.ended and query.limit == len(value.active_jobs) < value.active_total)
    yield summary + ("; more results: increase --limit" if has_more else "")


def _resolve_job_id(client: Client, name: str, *, wait: bool = False) -> str:
    """Return the latest job of the work item `name`, or `name` if no such item exists. Exit if the item has no job.

    With `wait`, block while the item is queued for its first job or for a retry.
    """
    try:
        item = client.work(name)
    except NotFound:
        return name
    if wait and _is_waiting_for_job(item):
        print_notice(f"waiting for {name} to start: {item.why.sentence}")
        if item.jobs:
            print_notice(f"`ringrift-node logs {item.jobs[0].job}` prints the previous log")
        # A short job can start and fail between two checks, which leaves the item queued.
        earlier_grants, timer = item.work.grants, PollTimer()
        while _is_waiting_for_job(item) and item.work.grants == earlier_grants:
            time.sleep(timer.compute_pause_s())  # The API has no request that waits for a status change.
            item = client.work(name)
    if not item.jobs:
        raise fail(f"{name} has no job: {item.why.sentence}.", EXIT_NOT_FOUND)
    return item.jobs[0].job


def _is_waiting_for_job(item: WorkView) -> bool:
    """A line of a shared job has no log before it has ended there, or has become the job's last line."""
    is_in_shared_job = item.job is not None and item.job.work != item.work.work
    return item.work.status == WorkStatus.PENDING or (item.work.status == WorkStatus.CLAIMED and is_in_shared_job)


def _find_gang_job_id_by_rank(client: Client, job_id: str, rank: int) -> str:
    """Return the job with the given rank in the gang of `job_id`. Exit if there is no such rank."""
    job = client.job(job_id).job
    if rank >= job.needs.nodes:
        ranks = f"its ranks are 0 to {job.needs.nodes - 1}" if job.gang else "it runs on one node"
        raise fail(f"{job.job} has no rank {rank}; {ranks}.", EXIT_NOT_FOUND)
    return member_job_id(job.gang.first_job if job.gang else job.job, rank)


def print_job_log(
    call: CliContext,
    job_id: Annotated[str, Argument(help="A job, or a work item for its latest job.", names="item", ids="item")],
    follow: Annotated[bool, Option("--follow", "-f", help="Also stream new output as it is written.")] = False,
    tail: Annotated[
        int | None,
        Option(help="Number of lines to print from the end of the log: 200, or all with --follow.", min=0, max=100_000),
    ] = None,
    stream: Annotated[str, Option(help="Print only this stream: stdout, stderr or shim.")] = "",
    rank: Annotated[
        int | None, Option(help="For an item that runs on several nodes, the node rank whose log to print.", min=0)
    ] = None,
) -> None:
    """Print the log of a job.

    The job's stdout goes to standard output. On a terminal, or if the job failed, its stderr goes to standard error.
    On a terminal, a progress bar takes one line and colours are kept. A pipe receives the escape codes unchanged.
    Secrets are masked in both cases. With --follow, the command waits for a queued item to start.
    """
    name = job_id
    job_id = _resolve_job_id(call.client, name, wait=follow)
    is_following_item = follow and job_id != name
    if rank is not None:
        job_id = _find_gang_job_id_by_rank(call.client, job_id, rank)
    if follow:
        _wait_for_log_of_job(call.client, job_id)
    both_streams = not stream and not call.as_json
    follow_both = both_streams and follow and _is_stdout_a_terminal()
    with _stream_stderr_in_background(call, job_id, tail) if follow_both else nullcontext():
        printed = _print_log_stream(call, job_id, stream or "stdout", tail, follow) or follow_both
    if is_following_item:
        _wait_for_result_of_job(call.client, job_id)
    if both_streams and not follow_both and (_is_stdout_a_terminal() or _has_job_failed(call.client, job_id)):
        printed |= _print_job_stderr_tail(call.client, job_id, tail)
        if not printed and tail != 0:
            print_notice(f"{job_id} has printed nothing to stdout or stderr")
    elif not printed and tail != 0:
        other = "stdout" if stream == "stderr" else "stderr"
        advice = f"; see `--stream {other}`" if _read_log_tail(call.client, job_id, other, 1) else f" or {other}"
        print_notice(f"{job_id} has printed nothing to {stream or 'stdout'}{advice}")
    if is_following_item:
        _report_failed_job(call.client, job_id, name)


def _wait_for_log_of_job(client: Client, job_id: str) -> None:
    """Block while a job is assigned to a node that has not created its log yet."""
    timer = PollTimer()
    while _is_job_about_to_start(client, job_id) and _read_log_tail(client, job_id, "stdout", 0) is None:
        time.sleep(timer.compute_pause_s())  # The API has no request that waits for a log.


def _is_job_about_to_start(client: Client, job_id: str) -> bool:
    try:
        job = client.job(job_id).job
    except ClientError:
        return False  # The log can outlive the record of its job.
    return not job.claim and job.actual in (Actual.PENDING, Actual.STARTING)


def _wait_for_result_of_job(client: Client, job_id: str) -> None:
    """A log ends just before its node reports a failure. The wait is short, because a success can wait for uploads."""
    timer = PollTimer()
    with suppress(ClientError):
        while client.job(job_id).job.actual in LIVE_JOB and timer.waited_s < RESULT_WAIT_S:
            time.sleep(timer.compute_pause_s())  # The API has no request that waits for a job's result.


def _report_failed_job(client: Client, job_id: str, work_id: str) -> None:
    """Name the job whose log has ended, because the item may continue with another job."""
    if _has_job_failed(client, job_id):
        advice = f"run `ringrift-node work show {work_id}` to see whether the item is retried"
        print_notice(f"this was the log of {job_id}, which did not complete; {advice}")


def _read_log_tail(client: Client, job_id: str, stream: str, tail: int | None) -> bytes | None:
    """Return the last lines of one stream of a job, or None if that log does not exist."""
    return fetch_if_exists(lambda: b"".join(client.job_log(job_id, tail=tail, stream=stream)))


def _is_stdout_a_terminal() -> bool:
    return sys.stdout.isatty()


def _has_job_failed(client: Client, job_id: str) -> bool:
    try:
        job = client.job(job_id).job
    except ClientError:
        return False  # The log can outlive the record of its job.
    return job.actual == "failed" or bool(job.error)


def _print_log_stream(call: CliContext, job_id: str, stream: str, tail: int | None, follow: bool) -> bool:
    """Copy one stream of a job to standard output, and return whether it had any text."""
    chunks = call.client.job_log(job_id, tail=tail, follow=follow, stream=stream)
    first = next(chunks, b"")
    if call.as_json:
        for text in iterdecode(chain([first], chunks), "utf-8", "replace"):
            emit_json({"job": job_id, "text": text})
    else:
        print_program_output(chain([first], chunks), live=follow)
    return bool(first)


def _print_job_stderr_tail(client: Client, job_id: str, tail: int | None) -> bool:
    """Copy the end of a job's stderr to standard error, and return whether it had any text."""
    text = _read_log_tail(client, job_id, "stderr", tail)
    if text:
        print_text(f"--- stderr of {job_id} ---", err=True)
        print_program_output([text], err=True, live=False)
    return bool(text)


@contextmanager
def _stream_stderr_in_background(call: CliContext, job_id: str, tail: int | None) -> Iterator[None]:
    """Copy a job's stderr to standard error in the background."""

    def copy() -> None:
        # Errors are reported by the main thread, which reads stdout from the same node.
        with suppress(Exit), call.connect() as client, suppress(ClientError):
            print_program_output(client.job_log(job_id, tail=tail, follow=True, stream="stderr"), err=True)

    thread = Thread(target=copy, name="job-stderr", daemon=True)
    thread.start()
    yield
    thread.join(STDERR_GRACE_S)

"""Formats jobs for `jobs list`, `jobs show`, `work show` and `nodes show`."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence

from ringrift_cluster.cli.render.format import (
    format_age,
    format_duration,
    format_key_values,
    get_first_line,
    summarize_error,
)
from ringrift_cluster.cli.render.styles import Style, join_styled, mark_verbatim, style_state, style_text
from ringrift_cluster.cli.render.table import Cells, Fields, Printable, Table
from statemachine.clock import ClusterClock
from statemachine.schema.jobs import LIVE_JOB, Actual, Desired, Job

#: Returns the table cell for each ID of a job.
JobLabeler = Callable[[Iterable[str]], Mapping[str, str]]


def build_jobs_table(
    rows: Sequence[Job],
    clock: ClusterClock,
    label_jobs: JobLabeler | None = None,
    unreachable_jobs: Collection[str] = (),
) -> Table:
    # Only the work of a config has generated IDs, so a sweep of any size needs no request for names.
    labels = label_jobs(job.job for job in rows if job.config) if label_jobs else {}
    cells: Cells = {
        "job": lambda job: labels.get(job.job, job.job),
        "status": lambda job: _get_job_status(job, job.job in unreachable_jobs),
        "time": lambda job: _format_job_duration(job, clock),
        "details": lambda job: summarize_error(_describe_job_cause(job)) or _format_job_progress(job),
    }
    return Table.from_objects(rows, "job +type=work_type +config status node=peer time details", cells)


def format_job_details(
    job: Job, clock: ClusterClock, name: str = "", advice: str = "", is_unreachable: bool = False
) -> Iterator[Printable]:
    """Yield the job's state, the cause of that state and the next step, followed by the details."""
    ended = f" {format_age(job.finished_at_ms, clock)}" if job.finished_at_ms else ""
    yield format_headline(job.job, _get_job_status(job, is_unreachable), f" on {job.peer}{ended}")
    has_failed = job.actual in (Actual.FAILED, Actual.LOST) and not job.replaced
    log_command = f"`ringrift-node logs {job.job}{' --follow' if job.actual in LIVE_JOB else ''}`"
    # A module that a node lacks is usually installed on this machine, where a rerun would succeed.
    can_debug_locally = job.actual is Actual.FAILED and not job.claim and not advice
    yield Fields(
        {
            "Cause": get_first_line(_describe_job_cause(job)),
            "Fix": advice,
            "Next" if has_failed and not advice else "Log": log_command,
            "Debug": f"`ringrift-node jobs rerun {job.job}`" if can_debug_locally else "",
            "Name": name,
            "Work item": job.work,
            "Type": job.work_type,
            "Config": job.config,
            "Run time": _format_job_duration(job, clock),
            "Progress": _format_job_progress(job),
            "Metrics": job.metrics,
            "Outputs": [output.path for output in job.outputs],
            "GPUs": job.gpus,
            "Error class": job.error_class,
            "+Exit code": job.exit_code if job.finished_at_ms else None,
            "+Time limit": format_duration(job.timeout_ms) if job.timeout_ms else None,
            "+Placement": job.placed,
            "+Code version": job.version or None,
        }
    )
    yield from format_error_output(job.job, _describe_job_cause(job))


def format_headline(name: str, state: str, details: str = "") -> str:
    """Return the first line of a `show` command."""
    return join_styled(style_text(name, Style.BOLD), ": ", style_state(state), details)


def format_error_output(source: str, error: str) -> Iterator[str]:
    """Yield the program output, such as a traceback, that follows the first line of an error."""
    _, _, output = error.strip().partition("\n")
    if output:
        heading = style_text(f"Last output of {source}:", Style.BOLD)
        yield join_styled("\n", heading, "\n", mark_verbatim(output.expandtabs()))


def _get_job_status(job: Job, is_unreachable: bool) -> str:
    if job.replaced:
        return "replaced"
    if is_unreachable:
        return "unreachable"
    return "stopping" if job.actual in LIVE_JOB and job.desired is Desired.STOP else job.actual


def _describe_job_cause(job: Job) -> str:
    """Return the job's error, the reason that it was stopped, or the error that last restarted its program."""
    if job.replaced and job.reason:
        return job.reason
    if job.error or job.reason:
        return job.error or job.reason
    if job.replaced:
        return f"it is late on {job.peer}" if job.late else f"{job.peer} stopped responding"
    restarts = job.restarts
    return f"restart {restarts.count} after {restarts.error_class}: {restarts.error}" if restarts else ""


def _format_job_progress(job: Job) -> str:
    totals = job.total if job.actual is not Actual.SUCCEEDED else {}
    return format_key_values(
        {name: f"{count}/{totals[name]}" if name in totals else str(count) for name, count in job.counts.items()}
    )


def _format_job_duration(job: Job, clock: ClusterClock) -> str:
    is_known = job.started_at_ms and (job.finished_at_ms or clock.now_ms)
    return format_duration(job.measure_real_run_ms(clock)) if is_known else ""

"""Lists jobs, and finds the node that stores their logs."""

from __future__ import annotations

import shlex
from collections.abc import Mapping
from itertools import islice

from msgspec.structs import replace

from executors.tracking.curve_names import is_loss_name
from ringrift_cluster.diagnostics.error_lines import advise_on_job_error
from ringrift_cluster.diagnostics.node_survey import is_job_on_unreachable_node
from ringrift_cluster.diagnostics.unreachable_jobs import describe_wait_for_unreachable_node, list_unreachable_jobs
from ringrift_cluster.operations.lookups import paginate
from ringrift_cluster.protocol.base import View
from ringrift_cluster.protocol.jobs import JobFilter, JobList, JobView
from ringrift_cluster.protocol.problems import Problem
from statemachine.errors import Code
from statemachine.schema.jobs import LIVE_JOB, Job
from statemachine.schema.work import Work
from statemachine.state import State
from statemachine.work.project_versions import describe_build_job_waits_for


def list_jobs(state: State, query: JobFilter) -> JobList:
    """List active jobs and, optionally, finished jobs."""

    def matches_query(job_record: Job) -> bool:
        return (
            query.peer in ("", job_record.peer)
            and query.work_type in ("", job_record.work_type)
            and query.config in ("", job_record.config)
            and query.status in (None, job_record.actual)
        )

    def matches_ended_job(job: Job) -> bool:
        return job.actual not in LIVE_JOB and matches_query(job) and not is_ended_shared_job(state.work, job)

    live_jobs = state.index.live_jobs
    names = live_jobs.get(query.peer, {}) if query.peer else (name for jobs in live_jobs.values() for name in jobs)
    total = state.index.total_live_jobs
    if not query.ended and query.status in (None, *LIVE_JOB):
        # Sort by job ID so that pagination is stable while jobs start and finish.
        sorted_jobs = (state.jobs[name] for name in sorted(name for name in names if name > query.after))
        matches = list(islice(filter(matches_query, sorted_jobs), query.limit + 1))
        active = matches[: query.limit]
        ended: list[Job] = []
        after = active[-1].job if len(matches) > query.limit else ""
    else:
        live_matches = filter(matches_query, map(state.jobs.__getitem__, names))
        active = [] if query.after else list(islice(live_matches, query.limit))
        ended, after = paginate(state.jobs, query, matches_ended_job)
    active = [_annotate_waiting_job(state, job) for job in active]
    loss_metrics = sorted({name for job in ended for name in job.metrics if is_loss_name(name)})
    return JobList(active, total, ended, after, list_unreachable_jobs(state, active), loss_metrics)


def is_ended_shared_job(items: Mapping[str, Work], job: Job) -> bool:
    """Return whether lists omit a job, because each of its lines has a job row of its own by now."""
    return job.actual not in LIVE_JOB and (item := items.get(job.work)) is not None and bool(item.shares)


def _annotate_waiting_job(state: State, job: Job) -> Job:
    """Return the job, with the node or the build that it waits for as its `reason` unless it has another."""
    if job.reason:
        return job
    if is_job_on_unreachable_node(state, job) and not job.replaced:
        return replace(job, reason=describe_wait_for_unreachable_node(state, job))
    build = describe_build_job_waits_for(state, job)
    return replace(job, reason=build) if build else job


def get_job(state: State, job_id: str, query: View) -> JobView:
    """Get a job and its work item."""
    job = _require_job(state, job_id)
    item = state.work.get(job.work)
    return JobView(
        _annotate_waiting_job(state, job),
        item,
        advise_on_job_error(state, job),
        is_job_on_unreachable_node(state, job),
        format_item_command(state, item) if item else "",
    )


def format_item_command(state: State, item: Work) -> str:
    if item.is_of_sweep:
        return item.line or ""
    program = item.command or state.template(item.spec.template)
    return shlex.join(program.argv) if program else ""


def require_node_storing_logs(state: State, job_id: str) -> str:
    """Return the node that stores a job's logs. For an SSH host, this is the host's gateway node."""
    job = _require_job(state, job_id)
    host = state.host(job.peer)
    if host is not None:
        return host.gateway
    if job.peer not in state.peers and not job.claim:
        raise Problem(
            Code.NOT_FOUND,
            f"the logs of job {job.job!r} were stored on {job.peer!r}, which is no longer part of the cluster; "
            f"`ringrift-node jobs show {job.job}` still shows the job's outcome",
        )
    return job.peer


def _require_job(state: State, job_id: str) -> Job:
    job = state.jobs.get(job_id)
    if job is None:
        raise Problem(Code.NOT_FOUND, f"no job {job_id!r} is known; its retention period may have expired")
    return job

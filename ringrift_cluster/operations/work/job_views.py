"""Lists jobs, and finds the node that stores their logs."""

from __future__ import annotations

from itertools import islice

from msgspec.structs import replace

from ringrift_cluster.diagnostics.error_lines import advise_on_job_error
from ringrift_cluster.operations.lookups import paginate
from ringrift_cluster.protocol.base import View
from ringrift_cluster.protocol.jobs import JobFilter, JobList, JobView
from ringrift_cluster.protocol.problems import Problem
from statemachine.errors import Code
from statemachine.schema.jobs import LIVE_JOB, Job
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

    live_jobs = state.index.live_jobs
    names = live_jobs.get(query.peer, {}) if query.peer else (name for jobs in live_jobs.values() for name in jobs)
    total = state.index.total_live_jobs
    if not query.ended and query.status in (None, *LIVE_JOB):
        # Sort by job ID so that pagination is stable while jobs start and finish.
        sorted_jobs = (state.jobs[name] for name in sorted(name for name in names if name > query.after))
        matches = list(islice(filter(matches_query, sorted_jobs), query.limit + 1))
        active = [_annotate_job_waiting_for_build(state, job) for job in matches[: query.limit]]
        return JobList(active, total, [], active[-1].job if len(matches) > query.limit else "")
    active = [] if query.after else list(islice(filter(matches_query, map(state.jobs.__getitem__, names)), query.limit))
    ended, after = paginate(
        state.jobs, query, lambda job_record: job_record.actual not in LIVE_JOB and matches_query(job_record)
    )
    return JobList([_annotate_job_waiting_for_build(state, job) for job in active], total, ended, after)


def _annotate_job_waiting_for_build(state: State, job: Job) -> Job:
    """Return the job, with the build that it waits for as its `reason` unless it has another."""
    build = "" if job.reason else describe_build_job_waits_for(state, job)
    return replace(job, reason=build) if build else job


def get_job(state: State, job_id: str, query: View) -> JobView:
    """Get a job and its work item."""
    job = _require_job(state, job_id)
    return JobView(
        _annotate_job_waiting_for_build(state, job), state.work.get(job.work), advise_on_job_error(state, job)
    )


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

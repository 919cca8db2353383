"""Finds the replaced jobs to which a work item can return. See `statemachine.jobs.replacements`."""

from __future__ import annotations

from itertools import takewhile

from statemachine.schema.jobs import LIVE_JOB, Actual, Desired, Job
from statemachine.schema.work import OPEN_WORK, Work, WorkStatus, get_last_job_id
from statemachine.state import State

_INTERRUPTIONS = frozenset({"preempted", "lost", "stopped"})


def list_reinstatable_jobs(state: State, item: Work) -> list[Job]:
    """Return the competing jobs of an item that have not been asked to stop."""
    return [job for job in list_competing_jobs(state, item) if job.desired is Desired.RUN]


def list_competing_jobs(state: State, item: Work) -> list[Job]:
    """Return the replaced jobs of an unfinished item whose result would count, oldest first.

    A job from before a manual retry does not count, because the operator may have changed the program.
    """
    if not item.replacements or item.status not in OPEN_WORK:
        return []
    jobs = map(state.jobs.__getitem__, _list_job_ids_since_manual_retry(item))
    return [job for job in jobs if job.replaced and job.actual in LIVE_JOB]


def list_jobs_that_may_return(state: State, item: Work) -> list[Job]:
    """Return the reinstatable jobs of an item, and its lost jobs whose result would count if their nodes returned."""
    jobs = map(state.jobs.__getitem__, _list_job_ids_since_manual_retry(item))
    lost_jobs = [job for job in jobs if job.desired_on_return and not job.claim and may_result_count(item, job)]
    return [*list_reinstatable_jobs(state, item), *lost_jobs]


def is_result_awaited(state: State, item: Work) -> bool:
    """Return whether a command has failed only because its node is silent, and its dependents must wait."""
    if item.status is not WorkStatus.FAILED or not item.command:
        return False
    job = state.jobs.get(get_last_job_id(item))
    return job is not None and bool(job.awaited_until_ms and job.started_at_ms)


def list_items_that_job_could_finish(state: State, job: Job) -> list[Work]:
    """Return the item, or the lines, for which the result of a lost job would count."""
    item = state.work[job.work]
    if item.shares:
        return list_regainable_lines(state, job)
    is_lost_command = bool(item.command) and item.status is WorkStatus.FAILED and job.job == get_last_job_id(item)
    return [item] if is_lost_command or may_result_count(item, job) else []


def list_regainable_lines(state: State, job: Job) -> list[Work]:
    """Return the unfinished lines that a shared job has lost, unless they have been retried manually since."""
    shares = state.work[job.work].shares
    assert shares
    lines = filter(None, map(state.work.get, shares.names))
    return [line for line in lines if line.job != job.job and _has_open_line_run_in(state, line, job)]


def _has_open_line_run_in(state: State, line: Work, job: Job) -> bool:
    runs = map(state.jobs.__getitem__, _list_job_ids_since_manual_retry(line))
    return line.status in OPEN_WORK and any(
        run.shared and run.shared.fence == job.fence and run.actual is Actual.LOST for run in runs
    )


def may_result_count(item: Work, job: Job) -> bool:
    """Return whether an item is unfinished, and has not been retried manually since the job's assignment."""
    return item.status in OPEN_WORK and job.job in _list_job_ids_since_manual_retry(item)


def _list_job_ids_since_manual_retry(item: Work) -> list[str]:
    return [f"{item.work}.{number}" for number in range(item.grants_before + 1, item.grants + 1)]


def awaits_replacement(state: State, item: Work, job: Job) -> bool:
    """Return whether a job is late, and no replacement has failed. One that was stopped or lost has decided nothing."""
    if not job.late:
        return False
    jobs = map(state.jobs.__getitem__, reversed(_list_job_ids_since_manual_retry(item)))
    replacements = takewhile(lambda other: other.job != job.job, jobs)
    return not any(other.actual is Actual.FAILED and other.error_class not in _INTERRUPTIONS for other in replacements)

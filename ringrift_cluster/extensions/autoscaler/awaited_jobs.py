"""Finds the results that a silent machine may still deliver. `statemachine.jobs.returns` describes awaited jobs."""

from __future__ import annotations

from executors.text.plurals import format_count
from statemachine.schema.jobs import Job
from statemachine.schema.work import WorkStatus
from statemachine.state import State
from statemachine.work.overlaps import may_run_twice
from statemachine.work.replaced_jobs import list_items_that_job_could_finish


def has_job_worth_awaiting(state: State, name: str) -> bool:
    """Return whether a silent machine is kept, because it may still deliver a user's result.

    A pending item does not count, because the silent machine may hold the place of the machine that the item needs.
    """
    jobs = (job for job in _list_awaited_jobs(state, name) if job.awaited_until_ms)
    items = (item for job in jobs for item in list_items_that_job_could_finish(state, job))
    return any(item.status is not WorkStatus.PENDING and not may_run_twice(item) for item in items)


def describe_awaited_jobs(state: State, name: str) -> str:
    """Return a clause, with its separator, about the results that a machine's termination gives up, or ""."""
    count = sum(bool(list_items_that_job_could_finish(state, job)) for job in _list_awaited_jobs(state, name))
    return f"; this gives up {format_count(count, 'awaited job')}" if count else ""


def _list_awaited_jobs(state: State, name: str) -> list[Job]:
    return [state.jobs[job] for _, job in state.index.awaited_jobs.get(name, ())]

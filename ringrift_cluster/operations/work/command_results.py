"""Finds the stored results of a command of `run`, or of a line of a sweep."""

from __future__ import annotations

from statemachine.jobs.command_results import find_results
from statemachine.schema.work import OPEN_WORK, Work, WorkStatus
from statemachine.state import State
from statemachine.types import Output


def get_job_with_results(item: Work) -> str:
    """Return the ID of the job whose results are those of a finished command."""
    return item.job if item.status is WorkStatus.COMPLETED else f"{item.work}.{item.grants}"


def find_results_of_item(state: State, item: Work) -> Output | None:
    # The results of a shared job belong to its last line.
    if item.status in OPEN_WORK or item.shares:
        return None
    job = state.jobs.get(get_job_with_results(item))
    return find_results(job.outputs) if job is not None else None


def list_omitted_files(state: State, work_type: str) -> dict[str, str]:
    """Return the files that the results of a type's items lack, by item, in the order in which these were added."""
    jobs = (state.jobs[name] for name in state.index.jobs_with_omitted_files)
    items = sorted((state.work[job.work] for job in jobs if job.work_type == work_type), key=lambda item: item.seq)
    results = ((item.work, find_results_of_item(state, item)) for item in items)
    return {name: archive.omitted for name, archive in results if archive is not None and archive.omitted}

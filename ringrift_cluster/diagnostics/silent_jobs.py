"""Finds the running jobs of configs that have reported no progress for unusually long."""

from __future__ import annotations

from collections.abc import Iterator

from ringrift_cluster.diagnostics.node_survey import is_job_on_unreachable_node
from statemachine.jobs import hung_jobs
from statemachine.schema.jobs import Actual, Job
from statemachine.state import State


def iter_silent_jobs(state: State) -> Iterator[Job]:
    cutoff_ms = state.now_ms - state.timing.alarm_after_ms
    for names in state.index.live_jobs.values():
        for job in map(state.jobs.__getitem__, names):
            if job.progress_at_ms <= cutoff_ms and _is_silent(state, job):
                yield job


def _is_silent(state: State, job: Job) -> bool:
    # Only rank 0 of a gang reports progress. Other alerts report uploads and unreachable nodes.
    if job.actual is not Actual.RUNNING or job.rank or job.output_upload or is_job_on_unreachable_node(state, job):
        return False
    if state.config(job.config) is None or not is_unusually_silent(state, job):
        return False
    return state.now_ms - job.progress_at_ms > hung_jobs.compute_slow_node_allowance_ms(state, job)


def is_unusually_silent(state: State, job: Job) -> bool:
    """Programs report at their own intervals, or never, so a fixed limit cannot show that a job is stuck."""
    history = hung_jobs.find_progress_history(state, job)
    silences_ms = history.silences_ms if history else ()
    max_silence_ms = hung_jobs.HANG_FACTOR * max([job.silence_ms, *silences_ms])
    if len(silences_ms) < hung_jobs.MIN_GAP_SAMPLES:
        max_silence_ms = max(max_silence_ms, state.timing.hung_floor_ms)
    return state.now_ms - job.progress_at_ms > max(max_silence_ms, hung_jobs.compute_search_allowance_ms(state, job))

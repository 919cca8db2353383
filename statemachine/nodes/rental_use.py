"""Computes how long a rented machine has been billed without a useful job, as `indexes.rented_jobs` defines it."""

from __future__ import annotations

from collections.abc import Iterator

from statemachine.indexes.rented_jobs import MIN_USEFUL_RUN_MS
from statemachine.schema.jobs import Actual, Job
from statemachine.settings import Rental, Rented
from statemachine.settings.machines import RENTED_NAME_PREFIX
from statemachine.state import State

HOUR_MS = 3_600_000


def list_live_jobs(state: State, node: str) -> list[Job]:
    return [state.jobs[name] for name in state.index.live_jobs_of(node)]


def iter_jobs_proving_node_works(state: State, node: str) -> Iterator[Job]:
    """Yield the jobs that show that a node works: those that have been running for long, then the latest to finish."""
    for job in list_live_jobs(state, node):
        if job.actual is Actual.RUNNING and state.now_ms - job.started_at_ms >= MIN_USEFUL_RUN_MS:
            yield job
    for _, name in reversed(state.index.useful_jobs.get(node, ())):
        yield state.jobs[name]


def iter_jobs_that_failed_early(state: State, node: str) -> Iterator[Job]:
    """Yield the jobs that failed early or never started on a node, the latest to finish first."""
    for _, name in reversed(state.index.wasted_jobs.get(node, ())):
        yield state.jobs[name]


def find_last_use_ms(state: State, node: str) -> int:
    """Return when a node last ran a useful job, including the jobs of deleted configs, or 0 if it never did."""
    times_ms = [tombstone.rented_use_ms.get(node, 0) for tombstone in state.tombstones.values()]
    if (job := next(iter_jobs_proving_node_works(state, node), None)) is not None:
        times_ms.append(state.now_ms if job.actual is Actual.RUNNING else job.finished_at_ms)
    return max(times_ms, default=0)


def map_rented_nodes_to_last_use(state: State) -> dict[str, int]:
    nodes = sorted(name for name in state.peers if name.startswith(RENTED_NAME_PREFIX))
    return {node: find_last_use_ms(state, node) for node in nodes}


def time_since_useful_job_ms(state: State, name: str, rented: Rented, rental: Rental) -> int:
    """Return the time for which a machine has been billed since its last useful job."""
    if rental.is_queued:
        return 0
    since_ms = max(rented.since_ms, rental.started_ms, find_last_use_ms(state, name))
    # Older jobs have been deleted, so nothing is known about the time before.
    return min(state.now_ms - since_ms, state.retention.work_ms)


def compute_recent_cost_cents(state: State, rental: Rental, duration_ms: int) -> int:
    """Return the cost of a machine in the last `duration_ms` of the cluster clock and its gaps, rounded up."""
    return -(-rental.cents * state.cost_clock.compute_age_ms(state.now_ms - duration_ms) // HOUR_MS)

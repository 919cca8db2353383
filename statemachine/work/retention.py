"""Deletes finished work items and their jobs.

Every item except the line of a sweep is deleted after `retention.work_ms`, which for the items of a test counts from
the end of the test. The pipeline can finish several items per second, which would fill the memory of every node within
that time, so `retention.pipeline_items` also limits the number of its routine items.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping

from statemachine.accounting.job_times import record_time_of_deleted_job
from statemachine.feature_levels import EXPIRING_DETAILS, JOB_TIME_SUMS, PIPELINE_ITEM_LIMIT
from statemachine.schema.gauntlets import GauntletStatus
from statemachine.schema.jobs import LIVE_JOB, Job
from statemachine.schema.work import Work, WorkStatus
from statemachine.settings.machines import RENTED_NAME_PREFIX
from statemachine.state import State
from statemachine.txn import Txn
from statemachine.work import checkpoints, gang_members

DEFAULT_PIPELINE_ITEMS = 20_000
#: The default of a cluster that was created before `JOB_TIME_SUMS`, because an upgrade must delete nothing.
EARLIER_PIPELINE_ITEMS = 100_000
#: Users and controllers read the items that have just finished, so the limit deletes none that are younger.
MIN_RETENTION_MS = 3_600_000


def get_pipeline_item_limit(state: State) -> int:
    """Return the number of finished routine items that are retained, or 0 for no limit."""
    if state.retention.pipeline_items is not None:
        return state.retention.pipeline_items
    if state.cluster.was_created_with(JOB_TIME_SUMS):
        return DEFAULT_PIPELINE_ITEMS
    return EARLIER_PIPELINE_ITEMS if state.cluster.was_created_with(PIPELINE_ITEM_LIMIT) else 0


def get_match_lifetime_ms(state: State) -> int:
    """Return how long the pipeline's single matches are retained, or 0 if no details expire."""
    is_expiring = state.retention.expire_details
    if is_expiring is None:
        is_expiring = state.cluster.was_created_with(EXPIRING_DETAILS)
    return max(state.retention.work_ms, MIN_RETENTION_MS) if is_expiring else 0


def count_expired_matches(state: State, config: str = "") -> int:
    """Count the matches of one config or of all, of which only the standings remain."""
    rated, stored = state.index.rated_match_counts, state.index.valid_match_counts
    return sum(count - stored.get(key, 0) for key, count in rated.items() if config in ("", key))


def list_surplus_items(state: State, now_ms: int, max_count: int) -> list[Work]:
    """Return the oldest routine items that exceed the limit and are no longer needed."""
    limit = get_pipeline_item_limit(state)
    surplus_count = min(len(state.index.finished_routine_items) - limit, max_count)
    if not limit or surplus_count <= 0:
        return []
    surplus: list[Work] = []
    for finished_at_ms, name in state.index.finished_routine_items:
        if len(surplus) == surplus_count or now_ms - finished_at_ms < MIN_RETENTION_MS:
            break
        if not _is_item_needed(state, state.work[name]):
            surplus.append(state.work[name])
    return surplus


def _is_item_needed(state: State, item: Work) -> bool:
    if not state.row_deadline_ms("work", item.work):
        return True  # The item would outlast `retention.work_ms` too.
    test = state.gauntlets.get(item.spec.gauntlet)
    if test is not None and test.status is GauntletStatus.RUNNING:
        return True  # The items show which openings the test has used.
    jobs = _iter_jobs_of_item(state.jobs, item)
    return any(job.actual in LIVE_JOB or _is_job_needed_by_autoscaler(state, job) for job in jobs)


def _is_job_needed_by_autoscaler(state: State, job: Job) -> bool:
    """The autoscaler judges a rented machine by its last useful job, and by the jobs that have failed since."""
    if not job.peer.startswith(RENTED_NAME_PREFIX) or job.peer not in state.machines():
        return False
    last_useful_job = next(reversed(state.index.useful_jobs.get(job.peer, ())), None)
    return last_useful_job is None or (job.finished_at_ms, job.job) >= last_useful_job


def delete_surplus_item(txn: Txn, item: Work) -> None:
    """Delete an item early. Keep the time of its jobs, or else record up to when the config's jobs are incomplete."""
    totals = txn.totals.get(item.spec.config)
    if totals is not None and txn.cluster.supports(JOB_TIME_SUMS):
        for job in _iter_jobs_of_item(txn.jobs.rows, item):
            record_time_of_deleted_job(txn, job)
    elif totals is not None:
        end_times_ms = [job.finished_at_ms for job in _iter_jobs_of_item(txn.jobs.rows, item)]
        if end_times_ms and max(end_times_ms) > (totals.jobs_deleted_until_ms or 0):
            txn.totals.change(totals.config, jobs_deleted_until_ms=max(end_times_ms))
    delete_finished_item(txn, item)


def delete_finished_item(txn: Txn, item: Work) -> list[Job]:
    """Delete an item with its checkpoints, and return its deleted jobs."""
    if item.status is not WorkStatus.COMPLETED:
        checkpoints.delete_item_checkpoints(txn, item)
    jobs = list(_iter_jobs_of_item(txn.jobs.rows, item))
    for job in jobs:
        txn.jobs.delete(job.job)
    txn.work.delete(item.work)
    return jobs


def compute_job_history_ms(state: State) -> int:
    """Return the length of the period up to now for which the time of every job is known."""
    deletion_times_ms = (totals.jobs_deleted_until_ms for totals in state.totals.values())
    periods_ms = (state.now_ms - time_ms for time_ms in deletion_times_ms if time_ms)
    return min((state.retention.work_ms, *periods_ms))


def _iter_jobs_of_item(jobs: Mapping[str, Job], item: Work) -> Iterator[Job]:
    for number in range(1, item.grants + 1):
        yield from gang_members.list_gang_members(jobs, jobs[f"{item.work}.{number}"])

"""An index of the finished jobs of rented machines, which shows how long a billed machine has been unused."""

from __future__ import annotations

from statemachine.indexes.groups import add_or_remove_sorted_entry
from statemachine.indexes.sorted_tuples import SortedTuples
from statemachine.schema.jobs import LIVE_JOB, Actual, Job
from statemachine.settings.machines import RENTED_NAME_PREFIX

#: A job that runs for this long shows that its machine works, even if the job fails later.
MIN_USEFUL_RUN_MS = 600_000


def did_job_do_useful_work(job: Job) -> bool:
    """Return whether a finished job succeeded, was interrupted while running, or ran for `MIN_USEFUL_RUN_MS`."""
    if job.actual is Actual.SUCCEEDED:
        return True
    was_interrupted = job.actual is Actual.STOPPED or job.error_class == "preempted"
    return bool(job.started_at_ms) and (was_interrupted or job.finished_at_ms - job.started_at_ms >= MIN_USEFUL_RUN_MS)


class RentedMachineJobIndexes:
    """The finished jobs of each node that the autoscaler launched, as (finished_at_ms, job ID)."""

    def __init__(self) -> None:
        super().__init__()
        self.useful_jobs: dict[str, SortedTuples[tuple[int, str]]] = {}
        self.wasted_jobs: dict[str, SortedTuples[tuple[int, str]]] = {}

    def _index_finished_job(self, key: str, old: Job | None, new: Job | None) -> None:
        for job, delta in ((old, -1), (new, 1)):
            if (
                job is not None
                and job.actual not in LIVE_JOB
                and job.peer.startswith(RENTED_NAME_PREFIX)
                and not job.shared
            ):
                jobs_by_node = self.useful_jobs if did_job_do_useful_work(job) else self.wasted_jobs
                add_or_remove_sorted_entry(jobs_by_node, job.peer, (job.finished_at_ms, key), delta)

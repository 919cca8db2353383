"""The alert that names a config's silent job, whether or not the config's other stages advance."""

from __future__ import annotations

from collections.abc import Collection, Iterator
from operator import attrgetter

from ringrift_cluster.diagnostics.silent_jobs import iter_silent_jobs
from ringrift_cluster.monitoring.alerts.kinds import AlertCondition, AlertKind
from statemachine.state import State

SILENT_JOB = AlertKind("silent_job", "A running job of a config has reported no progress for unusually long.")


def find_silent_jobs(state: State, reported_items: Collection[str]) -> Iterator[AlertCondition]:
    """Each stage with silent jobs gets an alert. The items that other alerts already name are omitted."""
    jobs = [job for job in iter_silent_jobs(state) if job.work not in reported_items]
    for job in sorted(jobs, key=attrgetter("config", "work_type", "progress_at_ms", "job")):
        silence_ms = state.now_ms - job.progress_at_ms
        remedy = (
            f"run `ringrift-node logs {job.work}`, and if the program hangs, `ringrift-node jobs cancel {job.work}`"
        )
        if not job.counts:
            remedy += "; if it is working, set `progress` in its template or raise timing.hung_floor_ms"
        yield AlertCondition(
            SILENT_JOB.name,
            f"{job.config}: the {job.work_type} job {job.job} on {job.peer} has been silent for "
            f"{silence_ms // 60_000} min",
            remedy,
            work=job.work,
            scope=f"{job.config}/{job.work_type}",
            config=job.config,
            work_type=job.work_type,
            waited_ms=silence_ms,
        )

"""The alert that names a config's silent job, whether or not the config's other stages advance."""

from __future__ import annotations

from collections.abc import Collection, Iterator

from msgspec.structs import replace

from ringrift_cluster.diagnostics.silent_jobs import iter_silent_jobs
from ringrift_cluster.monitoring.alerts.kinds import AlertKind
from statemachine.query_results import Alarm
from statemachine.schema.jobs import Job
from statemachine.state import State

SILENT_JOB = AlertKind("silent_job", "A running job of a config has reported no progress for unusually long.")


def find_silent_job_alerts(state: State, reported_items: Collection[str]) -> Iterator[Alarm]:
    """Yield an alert for each stage with silent jobs, apart from the items that other alerts already name."""
    jobs_by_stage: dict[tuple[str, str], list[Job]] = {}
    for job in iter_silent_jobs(state):
        if job.work not in reported_items:
            jobs_by_stage.setdefault((job.config, job.work_type), []).append(job)
    for (key, stage), jobs in sorted(jobs_by_stage.items()):
        job = min(jobs, key=lambda job: (job.progress_at_ms, job.job))
        silence_ms = state.now_ms - job.progress_at_ms
        headline = f"{key}: the {stage} job {job.job} on {job.peer} has been silent for {silence_ms // 60_000} min"
        if len(jobs) > 1:
            headline += f" (silent {stage} jobs: {len(jobs)})"
        details = (
            f"; run `ringrift-node logs {job.work}`, and if the program hangs, `ringrift-node jobs cancel {job.work}`"
        )
        if not job.counts:
            details += "; if it is working, set `progress` in its template or raise timing.hung_floor_ms"
        alert = SILENT_JOB.build_alert(len(jobs), headline, details, work_type=stage, waited_ms=silence_ms)
        yield replace(alert, config=key, work=job.work)

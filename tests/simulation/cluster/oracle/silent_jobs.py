"""Asserts that an alert names a stage whose first jobs stay silent, although nothing stops them."""

from __future__ import annotations

from collections.abc import Sequence

from statemachine.cluster.reliability import is_node_reliable
from statemachine.jobs.hung_jobs import compute_search_allowance_ms, find_progress_history
from statemachine.query_results import Alarm
from statemachine.schema.jobs import Actual, Job
from tests.simulation.cluster.findings import Rule
from tests.simulation.cluster.world import World


def check_silent_jobs(world: World, alerts: Sequence[Alarm]) -> None:
    state = world.state
    if state.cluster.paused:
        return
    for job in (state.jobs[name] for names in state.index.live_jobs.values() for name in names):
        if job.actual is not Actual.RUNNING or job.rank or job.output_upload or state.config(job.config) is None:
            continue
        if find_progress_history(state, job) or not is_node_reliable(state.peers[job.peer]):
            continue
        limit_ms = max(state.timing.hung_floor_ms, state.timing.alarm_after_ms, compute_search_allowance_ms(state, job))
        if state.now_ms - job.progress_at_ms > limit_ms and not any(_reports_job(alert, job) for alert in alerts):
            world.findings.report(Rule.STALLS, f"no alert names the silent job {job.job}")


def _reports_job(alert: Alarm, job: Job) -> bool:
    if alert.kind == "silent_job":
        return (alert.config, alert.work_type) == (job.config, job.work_type)
    return alert.kind == "stalled" and alert.work == job.work

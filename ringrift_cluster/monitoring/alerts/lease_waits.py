"""The alert for a pipeline that waits for the lease of a job on an unreachable node."""

from __future__ import annotations

from collections.abc import Iterator

from msgspec.structs import replace

from ringrift_cluster.controllers.health.replacement import is_replaceable_item, will_job_be_moved
from ringrift_cluster.controllers.obstacles import find_pause
from ringrift_cluster.diagnostics.unreachable_jobs import describe_wait_for_unreachable_node
from ringrift_cluster.monitoring.alerts.kinds import AlertKind
from statemachine.cluster.reliability import is_node_reliable
from statemachine.query_results import Alarm
from statemachine.schema.jobs import Job
from statemachine.schema.work import LIVE_WORK
from statemachine.state import State

LEASE_WAIT = AlertKind(
    "lease_wait", "A config's training, export or match job is on an unreachable node, and is not replaced."
)


def find_lease_wait_alerts(state: State) -> Iterator[Alarm]:
    """Yield one alert for each affected config."""
    jobs_by_config: dict[str, list[Job]] = {}
    for name, job_ids in state.index.live_jobs.items():
        node = state.peers.get(name)
        if node is None or is_node_reliable(node):
            continue
        for job in map(state.jobs.__getitem__, job_ids):
            if _does_pipeline_wait_for_lease(state, job):
                jobs_by_config.setdefault(job.config, []).append(job)
    for key, jobs in sorted(jobs_by_config.items()):
        job = max(jobs, key=lambda job: (job.lease_ms, job.fence))
        headline = f"{key} waits for the lease of its {job.work_type} job on {job.peer}"
        alert = LEASE_WAIT.build_alert(len(jobs), headline, f"; {describe_wait_for_unreachable_node(state, job)}")
        yield replace(alert, config=key, faulty_node=job.peer)


def _does_pipeline_wait_for_lease(state: State, job: Job) -> bool:
    item = state.work[job.work]
    if job.replaced or job.claim or item.status not in LIVE_WORK or not is_replaceable_item(item):
        return False
    if state.config(job.config) is None or find_pause(state, job.config):
        return False
    return not will_job_be_moved(state, job)

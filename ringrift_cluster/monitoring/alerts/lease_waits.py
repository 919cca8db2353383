"""The alert for a pipeline that waits for the lease of a job on an unreachable node."""

from __future__ import annotations

from collections.abc import Iterator

from ringrift_cluster.controllers.health.replacement import is_replaceable_item, will_job_be_moved
from ringrift_cluster.controllers.obstacles import find_pause
from ringrift_cluster.diagnostics.node_survey import list_active_jobs_on_node
from ringrift_cluster.diagnostics.unreachable_jobs import describe_wait_for_unreachable_node
from ringrift_cluster.monitoring.alerts.kinds import AlertCondition, AlertKind
from statemachine.cluster.reliability import is_node_reliable
from statemachine.schema.jobs import Job
from statemachine.schema.work import LIVE_WORK
from statemachine.state import State

LEASE_WAIT = AlertKind(
    "lease_wait", "A config's training, export or match job is on an unreachable node, and is not replaced."
)


def find_lease_waits(state: State) -> Iterator[AlertCondition]:
    """Each affected config gets an alert, which describes its longest lease."""
    nodes = [name for name in state.index.live_jobs if name in state.peers and not is_node_reliable(state.peers[name])]
    jobs = [job for name in nodes for job in list_active_jobs_on_node(state, name)]
    for job in sorted(jobs, key=lambda job: (job.config, -job.lease_ms, -job.fence)):
        if _does_pipeline_wait_for_lease(state, job):
            yield AlertCondition(
                LEASE_WAIT.name,
                f"{job.config} waits for the lease of its {job.work_type} job on {job.peer}",
                describe_wait_for_unreachable_node(state, job),
                scope=job.config,
                node=job.peer,
                config=job.config,
            )


def _does_pipeline_wait_for_lease(state: State, job: Job) -> bool:
    item = state.work[job.work]
    if job.replaced or job.claim or item.status not in LIVE_WORK or not is_replaceable_item(item):
        return False
    if state.config(job.config) is None or find_pause(state, job.config):
        return False
    return not will_job_be_moved(state, job)

"""The alerts about the node that responds to `/status`, for conditions that the cluster state does not record."""

from __future__ import annotations

from collections.abc import Iterator

from msgspec.structs import replace

from ringrift_cluster.monitoring.alerts.kinds import AlertKind
from ringrift_cluster.protocol.status import Status
from statemachine.query_results import Alarm

NODE_DEGRADED = AlertKind(
    "node_degraded",
    "The responding node is halted, read-only, catching up or unable to run jobs, refuses a voter, or has a problem "
    "that it has not reported to the cluster.",
)


def find_responding_node_alerts(status: Status) -> Iterator[Alarm]:
    if status.halted:
        alert = NODE_DEGRADED.build_alert(1, status.halted, "; a restart does not fix this error, see the node's log")
        yield replace(alert, node=status.node_id, critical=True)
    for text in _describe_problems(status):
        yield replace(NODE_DEGRADED.build_alert(1, text), node=status.node_id)


def _describe_problems(status: Status) -> Iterator[str]:
    complaints = [text for text in status.complaints if not any(text in alert.sentence for alert in status.alarms)]
    # `status.exposure` is no alert: the operator chose it with --insecure, and a permanent alert would hide new ones.
    yield from filter(None, (status.read_only, *complaints, *status.refused.values()))
    agent = status.managers.job_manager
    if status.leader_id is not None and not status.ready and status.halted is None:
        yield "this node has not caught up with the Raft log yet"
    if not agent.healthy:
        yield f"this node cannot run jobs: {agent.not_ready or 'its agent has not joined the cluster yet'}"

"""The alerts about the node that responds to `/status`, for conditions that the cluster state does not record."""

from __future__ import annotations

from collections.abc import Iterator

from msgspec.structs import replace

from ringrift_cluster.monitoring.alerts.grouping import render_alert
from ringrift_cluster.monitoring.alerts.kinds import AlertCondition, AlertKind
from ringrift_cluster.protocol.status import Status
from statemachine.conditions import Severity
from statemachine.query_results import Alarm

NODE_DEGRADED = AlertKind(
    "node_degraded",
    "The responding node is halted, read-only, catching up or unable to run jobs, refuses a voter, or has a problem "
    "that it has not reported to the cluster.",
)


def find_responding_node_alerts(status: Status) -> Iterator[Alarm]:
    conditions = [AlertCondition(NODE_DEGRADED.name, text) for text in _describe_problems(status)]
    if status.halted:
        remedy = "a restart does not fix this error, see the node's log"
        conditions.insert(0, AlertCondition(NODE_DEGRADED.name, status.halted, remedy, severity=Severity.FAILED))
    return (replace(render_alert([condition]), node=status.node_id) for condition in conditions)


def _describe_problems(status: Status) -> Iterator[str]:
    complaints = [text for text in status.complaints if not any(text in alert.sentence for alert in status.alarms)]
    # `status.exposure` is no alert: the operator chose it with --insecure, and a permanent alert would hide new ones.
    yield from filter(None, (status.read_only, *complaints, *status.refused.values()))
    agent = status.managers.job_manager
    if status.leader_id is not None and not status.ready and status.halted is None:
        yield "this node has not caught up with the Raft log yet"
    if not agent.healthy:
        yield f"this node cannot run jobs: {agent.not_ready or 'its agent has not joined the cluster yet'}"

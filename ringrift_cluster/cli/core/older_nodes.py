"""Completes the alerts of a node of release 0.6.0 or earlier, with the functions that a current node uses."""

from __future__ import annotations

from msgspec.structs import replace

from ringrift_cluster.client import Client
from ringrift_cluster.monitoring.alerts import availability
from ringrift_cluster.monitoring.alerts.failing_tasks import find_failing_task_alerts
from ringrift_cluster.monitoring.alerts.responding_node import find_responding_node_alerts
from ringrift_cluster.protocol.status import Status


def add_alerts_of_older_node(client: Client, status: Status) -> Status:
    if status.lists_all_alerts:
        return status
    alerts = [*find_responding_node_alerts(status), *status.alarms]
    if status.leader_id is None:
        alerts.insert(0, availability.build_no_leader_alert(status.node_id))
    if status.paused:
        alerts.append(availability.build_pause_alert(status.pause_reason))
    if status.alive_peers < status.total_peers:
        nodes = [*client.peers(status="dead").peers, *client.peers(status="suspect").peers]
        silent_voters = {alert.node for alert in alerts if alert.kind == availability.VOTER_SILENT.name}
        alerts += availability.find_unreachable_node_alerts(nodes, silent_voters, status.clock_ms)
    # Such a node does not say whether an error has recurred.
    tasks = {name: task for name, task in status.loops.items() if task.enabled and not task.done_by}
    errors = {name: task.last_error for name, task in tasks.items() if task.last_error}
    alerts += find_failing_task_alerts({status.node_id: errors})
    return replace(status, alarms=tuple(alerts))

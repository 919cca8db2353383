"""The alert for machines of the inventory that run no node."""

from __future__ import annotations

from collections.abc import Iterator

from ringrift_cluster.fleet.inventory import list_machines_without_node
from ringrift_cluster.monitoring.alerts.kinds import AlertKind, format_other_nodes
from statemachine.query_results import Alarm
from statemachine.state import State

NODE_MISSING = AlertKind(
    "node_missing", "A machine of the inventory should run a node, but none has joined or it has left."
)


def find_missing_node_alerts(state: State) -> Iterator[Alarm]:
    if names := list_machines_without_node(state):
        headline = f"machine {names[0]} should run a node but does not{format_other_nodes(names[1:])}"
        advice = (
            f"; run `ringrift-node fleet install {names[0]}`, or `ringrift-node fleet start {names[0]}` after a stop"
        )
        yield NODE_MISSING.build_alert(len(names), headline, advice)

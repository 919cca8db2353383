"""The alert for machines of the inventory that run no node."""

from __future__ import annotations

from collections.abc import Iterator

from ringrift_cluster.fleet.inventory import list_machines_without_node
from ringrift_cluster.monitoring.alerts.kinds import AlertCondition, AlertKind
from statemachine.state import State

NODE_MISSING = AlertKind(
    "node_missing", "A machine of the inventory should run a node, but none has joined or it has left."
)


def find_missing_nodes(state: State) -> Iterator[AlertCondition]:
    for name in list_machines_without_node(state):
        remedy = f"run `ringrift-node fleet install {name}`, or `ringrift-node fleet start {name}` after a stop"
        yield AlertCondition(NODE_MISSING.name, f"machine {name} should run a node but does not", remedy, subject=name)

"""The alert for a running node whose ID another machine has taken, such as a clone of its disk."""

from __future__ import annotations

from collections.abc import Iterator

from ringrift_cluster.monitoring.alerts.kinds import AlertCondition, AlertKind
from statemachine.state import State

#: The displaced process has stopped and cannot withdraw its report, so the alert ends after this time.
ALERT_DURATION_MS = 86_400_000

NODE_DISPLACED = AlertKind(
    "node_displaced", "In the last 24 hours, a running node had to stop because another process had taken its ID."
)


def find_displaced_nodes(state: State) -> Iterator[AlertCondition]:
    for node in map(state.peers.__getitem__, sorted(state.index.with_displaced_process)):
        displaced = node.displaced
        if displaced and state.clock.compute_age_ms(displaced.at_ms) < ALERT_DURATION_MS:
            yield AlertCondition(
                NODE_DISPLACED.name,
                f"the node {node.peer} on {displaced.hostname} ({displaced.address}) has stopped, because "
                f"{node.facts.hostname} ({node.address}) took its ID while it was unreachable",
                "the first machine now runs no node: terminate it, or start it with another --node-id, an empty "
                "--data-dir and its own credentials",
                subject=node.peer,
            )

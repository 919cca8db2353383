"""The alert for a running node whose ID another machine has taken, such as a clone of its disk."""

from __future__ import annotations

from collections.abc import Iterator

from ringrift_cluster.monitoring.alerts.kinds import AlertKind, format_other_nodes
from statemachine.query_results import Alarm
from statemachine.state import State

#: The displaced process has stopped and cannot withdraw its report, so the alert ends after this time.
ALERT_DURATION_MS = 86_400_000

NODE_DISPLACED = AlertKind(
    "node_displaced", "In the last 24 hours, a running node had to stop because another process had taken its ID."
)


def find_displaced_node_alerts(state: State) -> Iterator[Alarm]:
    reports = [
        (node, node.displaced)
        for node in map(state.peers.__getitem__, sorted(state.index.with_displaced_process))
        if node.displaced and state.clock.compute_age_ms(node.displaced.at_ms) < ALERT_DURATION_MS
    ]
    if reports:
        node, displaced = reports[0]
        other_nodes = format_other_nodes([other.peer for other, _ in reports[1:]])
        headline = (
            f"the node {node.peer} on {displaced.hostname} ({displaced.address}) has stopped, because "
            f"{node.facts.hostname} ({node.address}) took its ID while it was unreachable{other_nodes}"
        )
        advice = (
            "; the first machine now runs no node: terminate it, or start it with another --node-id, an empty "
            "--data-dir and its own credentials"
        )
        yield NODE_DISPLACED.build_alert(len(reports), headline, advice)

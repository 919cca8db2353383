"""The alert for controllers and other background tasks that keep failing."""

from __future__ import annotations

from collections.abc import Iterator, Mapping

from ringrift_cluster.monitoring.alerts.kinds import AlertKind, format_other_nodes
from statemachine.query_results import Alarm

TASK_FAILING = AlertKind(
    "task_failing",
    "A controller or another background task has failed, or has had a command rejected, 5 times in a row. Its success "
    "ends the alert.",
)


def find_failing_task_alerts(errors_by_node: Mapping[str, Mapping[str, str]]) -> Iterator[Alarm]:
    """Yield an alert for each task. `errors_by_node` has each node's last errors by task name."""
    for task in sorted({task for errors in errors_by_node.values() for task in errors}):
        node, *other_nodes = sorted(name for name, errors in errors_by_node.items() if task in errors)
        headline = f"the task {task} is failing on node {node}{format_other_nodes(other_nodes)}"
        # The error may quote a provider's output, which must not reach the webhook.
        details = f": {errors_by_node[node][task]}; see that node's log"
        yield TASK_FAILING.build_alert(1 + len(other_nodes), headline, details)

"""The alert for controllers and other background tasks that keep failing."""

from __future__ import annotations

from collections.abc import Iterator, Mapping

from ringrift_cluster.monitoring.alerts.kinds import AlertCondition, AlertKind

TASK_FAILING = AlertKind(
    "task_failing",
    "A controller or another background task has failed, or has had a command rejected, 5 times in a row. Its success "
    "ends the alert.",
)


def find_failing_tasks(errors_by_node: Mapping[str, Mapping[str, str]]) -> Iterator[AlertCondition]:
    """`errors_by_node` has each node's last errors by task name. An error may quote a provider's output."""
    failures = sorted((task, node, error) for node, errors in errors_by_node.items() for task, error in errors.items())
    for task, node, error in failures:
        cause = f"the task {task} is failing on node {node}"
        yield AlertCondition(TASK_FAILING.name, cause, "see that node's log", error, subject=node, scope=task)

"""The alert for nodes that send heartbeats but do not start their jobs."""

from __future__ import annotations

from collections.abc import Iterator
from operator import attrgetter

from ringrift_cluster.monitoring.alerts.kinds import AlertCondition, AlertKind
from statemachine.cluster.reliability import is_node_reliable
from statemachine.jobs import start_failures
from statemachine.state import State

#: Number of consecutive start failures that raises the alert. Fewer can result from one slow download or build.
MIN_FAILURES = 3


JOBS_NOT_STARTING = AlertKind("jobs_not_starting", "Jobs repeatedly fail to start on nodes that send heartbeats.")


def find_failed_starts(state: State) -> Iterator[AlertCondition]:
    """Report the nodes in service on which jobs repeatedly fail to start, whatever the status of their items."""
    for name in sorted(set().union(*state.index.start_failures.values())):
        node = state.peers[name]
        records = start_failures.list_active_start_failures(node, state.now_ms)
        worst = max(records, key=attrgetter("count", "work_type"), default=None)
        if worst is not None and worst.count >= MIN_FAILURES and is_node_reliable(node) and not node.draining:
            yield AlertCondition(
                JOBS_NOT_STARTING.name,
                f"jobs repeatedly fail to start on {name}",
                f"check the node's log, then restart the node or run `ringrift-node nodes drain {name}`; if jobs need "
                "longer to prepare, raise timing.start_within_ms",
                worst.reason,
                node=name,
                work_type=worst.work_type,
            )

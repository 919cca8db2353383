"""The alert for nodes that send heartbeats but do not start their jobs."""

from __future__ import annotations

from collections.abc import Iterator
from operator import attrgetter

from ringrift_cluster.monitoring.alerts.kinds import MAX_EXPLAINED, AlertKind
from statemachine.cluster.reliability import is_node_reliable
from statemachine.jobs import start_failures
from statemachine.query_results import Alarm
from statemachine.schema.peers import StartFailures
from statemachine.state import State

#: Number of consecutive start failures that raises the alert. Fewer can result from one slow download or build.
MIN_FAILURES = 3


JOBS_NOT_STARTING = AlertKind("jobs_not_starting", "Jobs repeatedly fail to start on nodes that send heartbeats.")


def find_failed_start_alerts(state: State) -> Iterator[Alarm]:
    """Report the nodes in service on which jobs repeatedly fail to start, whatever the status of their items."""
    worst_by_node: dict[str, StartFailures] = {}
    for name in sorted(set().union(*state.index.start_failures.values())):
        node = state.peers[name]
        records = start_failures.list_active_start_failures(node, state.now_ms)
        worst = max(records, key=attrgetter("count", "work_type"), default=None)
        if worst is not None and worst.count >= MIN_FAILURES and is_node_reliable(node) and not node.draining:
            worst_by_node[name] = worst
    if not worst_by_node:
        return
    first_name, first = next(iter(worst_by_node.items()))
    names = ", ".join(list(worst_by_node)[:MAX_EXPLAINED])
    if len(worst_by_node) > MAX_EXPLAINED:
        names += f" and {len(worst_by_node) - MAX_EXPLAINED} more"
    details = (
        f"; last failure on {first_name}: {first.reason}; check the node's log, then restart the node or run "
        f"`ringrift-node nodes drain {first_name}`; if jobs need longer to prepare, raise timing.start_within_ms"
    )
    headline = f"jobs repeatedly fail to start on {names}"
    yield JOBS_NOT_STARTING.build_alert(
        len(worst_by_node), headline, details, work_type=first.work_type, faulty_node=first_name
    )

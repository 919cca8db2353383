"""Builds the list of the cluster's alerts, and caches the alerts that depend only on the cluster state."""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from typing import NamedTuple

from ringrift_cluster.controllers.obstacles import describe_cluster_pause
from ringrift_cluster.diagnostics.waits import explain_stalled_queue
from ringrift_cluster.monitoring.alerts import availability, current
from ringrift_cluster.monitoring.alerts.failed_starts import find_failed_starts
from ringrift_cluster.monitoring.alerts.failing_tasks import find_failing_tasks
from ringrift_cluster.monitoring.alerts.gpus import find_idle_gpus
from ringrift_cluster.monitoring.alerts.grouping import group_into_alerts, render_alert
from ringrift_cluster.monitoring.alerts.kinds import AlertCondition, AlertKind
from ringrift_cluster.monitoring.alerts.late_work import find_late_work_alerts
from ringrift_cluster.monitoring.alerts.lost_time import find_lost_time
from ringrift_cluster.monitoring.alerts.missing_nodes import find_missing_nodes
from ringrift_cluster.monitoring.ttl_cache import TtlCache
from statemachine.cluster.reliability import is_node_reliable
from statemachine.queries import count_reliable_nodes
from statemachine.query_results import Alarm, Why
from statemachine.replica import ReplicaStatus
from statemachine.state import State

log = logging.getLogger("ringrift.alerts")

AlertSource = Callable[[State], Iterable[AlertCondition]]

CLUSTER_PAUSED = AlertKind("cluster_paused", "Scheduling is paused in the whole cluster.")


def collect_active_alerts(state: State, extension_sources: Sequence[AlertSource] = ()) -> tuple[Alarm, ...]:
    """Return the alerts that depend only on the cluster state, and may be cached."""
    sources = (*extension_sources, find_idle_gpus, find_lost_time, find_missing_nodes)
    return (
        *(_run_scheduler_query(find_late_work_alerts, state) or ()),
        *group_into_alerts(find_failed_starts(state)),
        *current.find_state_alerts(state),
        *group_into_alerts(condition for source in sources for condition in source(state)),
    )


def _run_scheduler_query[T](query: Callable[[State], T], state: State) -> T | None:
    """Run a query that plans a scheduling pass. A crashing scheduler must not hide its own alert, `task_failing`."""
    try:
        return query(state)
    except Exception:  # The traceback is logged, and the remaining alerts must still reach their consumers.
        log.exception("event=task_failed task=alerts")
        return None


def find_health_alerts(state: State, status: ReplicaStatus, own_failing_tasks: Mapping[str, str]) -> Iterator[Alarm]:
    """Yield the alerts that are never cached, because the cache's clock stops when the cluster has no leader."""
    if status.leader_id is None:
        yield availability.build_no_leader_alert(status.node_id)
    silent_voters = [name for name in status.voters if _is_voter_silent(state, status, name)]
    yield from availability.find_voter_alerts(status.voters, silent_voters)
    if count_reliable_nodes(state) + len(state.index.departed) < len(state.peers):
        # Nobody can restart a machine that its provider has taken away, and the autoscaler retires its node.
        gone_names = {name for name, rental in state.rentals.machines.items() if rental.gone}
        expected_nodes = (node for node in state.peers.values() if node.peer not in gone_names)
        yield from group_into_alerts(availability.find_unreachable_nodes(expected_nodes, silent_voters, state.now_ms))
    # A silent node cannot withdraw its report, and its controllers have moved to another leader.
    nodes = [state.peers[name] for name in state.index.with_problems if name not in silent_voters]
    reported_tasks = {node.peer: node.failing_tasks or {} for node in nodes if is_node_reliable(node)}
    yield from group_into_alerts(find_failing_tasks({**reported_tasks, status.node_id: own_failing_tasks}))
    if state.cluster.paused:
        pause = describe_cluster_pause(state)
        yield render_alert([AlertCondition(CLUSTER_PAUSED.name, pause.cause, pause.remedy)])


def _is_voter_silent(state: State, status: ReplicaStatus, voter: str) -> bool:
    if voter in (status.node_id, status.leader_id):
        return False
    if status.leader_id is not None and voter in state.index.disconnected:
        return True
    if status.role == "leader" or (status.votes and status.leader_id is None):
        return voter not in status.voters_heard
    # Only the leader is in contact with all voters, so the other nodes use the cluster state.
    node = state.peers.get(voter)
    return voter not in status.voters_heard if node is None else not is_node_reliable(node)


class AlertSummary(NamedTuple):
    #: The reason why no jobs are running although work items are pending.
    stalled: Why | None
    alerts: tuple[Alarm, ...]


class AlertSummaryCache:
    """A short-lived cache of the active alerts and of the reason why the work queue is stalled."""

    def __init__(self, extension_sources: Sequence[AlertSource] = ()) -> None:
        self._extension_sources = extension_sources
        self._cache = TtlCache[AlertSummary]()

    def get_summary(self, state: State) -> AlertSummary:
        return self._cache.get(state, "", lambda: self._build_summary(state))

    def _build_summary(self, state: State) -> AlertSummary:
        stalled = _run_scheduler_query(explain_stalled_queue, state)
        return AlertSummary(stalled, collect_active_alerts(state, self._extension_sources))

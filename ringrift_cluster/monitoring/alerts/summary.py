"""Collects and caches the alerts derived from the cluster state. Alerts based on metric history are in `trends`."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from typing import NamedTuple

from ringrift_cluster.diagnostics.why import SchedulingExplainer
from ringrift_cluster.monitoring.alerts import current
from ringrift_cluster.monitoring.alerts.failed_starts import find_failed_start_alerts
from ringrift_cluster.monitoring.alerts.gpus import find_idle_gpu_alerts
from ringrift_cluster.monitoring.alerts.late_work import find_late_work_alerts
from ringrift_cluster.monitoring.ttl_cache import TtlCache
from statemachine.query_results import Alarm, Why
from statemachine.state import State

AlertSource = Callable[[State], Iterable[Alarm]]


def collect_active_alerts(state: State, extension_sources: Sequence[AlertSource] = ()) -> tuple[Alarm, ...]:
    """Return the active alerts, as reported by `/status`, the metrics and the webhook."""
    return (
        *find_late_work_alerts(state),
        *find_failed_start_alerts(state),
        *current.find_state_alerts(state),
        *(alert for source in extension_sources for alert in source(state)),
        *find_idle_gpu_alerts(state),
    )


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
        stalled = SchedulingExplainer(state).explain_stalled_queue()
        return AlertSummary(stalled, collect_active_alerts(state, self._extension_sources))

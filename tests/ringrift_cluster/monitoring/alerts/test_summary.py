"""Alerts are cached for all callers, for longer in larger clusters. Small clusters get current results."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from ringrift_cluster.monitoring.alerts import summary as present
from ringrift_cluster.monitoring.alerts.summary import AlertSummaryCache
from ringrift_cluster.monitoring.ttl_cache import BASE_TTL_MS, MAX_UNCACHED_NODES, TTL_PER_NODE_MS
from statemachine.query_results import Alarm
from statemachine.state import State
from tests.support.large_states import ClusterSize, build_large_state


@pytest.mark.parametrize(
    ("nodes", "kept_ms"), [(MAX_UNCACHED_NODES, 0), (MAX_UNCACHED_NODES + 100, BASE_TTL_MS + 100 * TTL_PER_NODE_MS)]
)
def test_alert_cache_lifetime_grows_with_cluster_size(
    nodes: int, kept_ms: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    state = build_large_state(ClusterSize(nodes=nodes, configs=1, models=2, matches=0, waiting=0)).state
    found: list[int] = []

    def record_call(state: State, extension_sources: object) -> tuple[Alarm, ...]:
        found.append(state.now_ms)
        return ()

    monkeypatch.setattr(present, "collect_active_alerts", record_call)
    known = AlertSummaryCache()
    begun = state.now_ms
    for later in (0, kept_ms - 1, kept_ms, kept_ms + 1):
        state.cluster = replace(state.cluster, clock_ms=begun + max(later, 0))
        known.get_summary(state)
    expected = [0, kept_ms] if kept_ms else [0, 0, 0, 1]
    assert [at - begun for at in found] == expected

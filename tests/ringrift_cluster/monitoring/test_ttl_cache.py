"""A result is cached per key for a limited time and shared by all callers."""

from __future__ import annotations

from msgspec.structs import replace

from ringrift_cluster.monitoring.ttl_cache import BASE_TTL_MS, MAX_UNCACHED_NODES, TtlCache
from tests.support.large_states import ClusterSize, build_large_state


def test_results_are_cached_per_key_with_an_optional_longer_ttl():
    state = build_large_state(
        ClusterSize(nodes=MAX_UNCACHED_NODES + 1, configs=1, models=2, matches=0, waiting=0)
    ).state
    kept = TtlCache[int](ttl_factor=2)
    begun = state.now_ms
    answers = iter(range(9))

    def get(question: str, later_ms: int) -> int:
        state.cluster = replace(state.cluster, clock_ms=begun + later_ms)
        return kept.get(state, question, lambda: next(answers))

    assert [get("hex8_2p", 0), get("square8_2p", 0), get("hex8_2p", 2 * BASE_TTL_MS)] == [0, 1, 0]
    assert get("hex8_2p", 3 * BASE_TTL_MS) == 2

"""A short-lived cache for results that require a scheduling pass, which is expensive in a large cluster."""

from __future__ import annotations

from collections.abc import Callable

from statemachine.state import State

#: Caching is disabled in clusters with at most this many nodes.
MAX_UNCACHED_NODES = 20
#: Base time to live (TTL) of a cached result, and the additional TTL for each node above `MAX_UNCACHED_NODES`.
BASE_TTL_MS, TTL_PER_NODE_MS = 2_000, 25


class TtlCache[T]:
    """Caches the latest result for each key, with a time to live (TTL) measured on the cluster clock.

    `ttl_factor` is a multiplier for the default TTL, which is the TTL used for alerts.
    """

    def __init__(self, ttl_factor: int = 1) -> None:
        self._ttl_factor = ttl_factor
        self._entries: dict[str, tuple[int, T]] = {}

    def get(self, state: State, key: str, compute: Callable[[], T]) -> T:
        """Return the cached result for the key, recomputing it if it is missing or has expired."""
        result = self.lookup(state, key)
        return self.store(state.now_ms, key, compute()) if result is None else result

    def lookup(self, state: State, key: str) -> T | None:
        """Return the cached result for the key, or None if it is missing or has expired."""
        extra_nodes = len(state.peers) - MAX_UNCACHED_NODES
        if extra_nodes <= 0 or key not in self._entries:
            return None
        computed_at_ms, result = self._entries[key]
        ttl_ms = self._ttl_factor * (BASE_TTL_MS + TTL_PER_NODE_MS * extra_nodes)
        return result if 0 <= state.now_ms - computed_at_ms < ttl_ms else None

    def store(self, at_ms: int, key: str, result: T) -> T:
        """Cache and return a result that was computed at the cluster time `at_ms`."""
        self._entries[key] = at_ms, result
        return result

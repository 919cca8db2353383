"""Checks whether a node is reachable."""

from __future__ import annotations

import httpx

from executors.types import TARGET_HEADER

PROBE_TIMEOUT_S = 2.0


async def is_node_reachable(http: httpx.AsyncClient, peer: str, address: str) -> bool:
    """Return whether node `peer` responds at `address`. The ID is checked because many nodes advertise 127.0.0.1."""
    try:
        response = await http.get(f"{address}/health", headers={TARGET_HEADER: peer}, timeout=PROBE_TIMEOUT_S)
        return response.is_success and response.json().get("node_id") == peer
    except httpx.HTTPError, httpx.InvalidURL, ValueError, AttributeError:
        return False

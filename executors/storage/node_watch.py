"""Ends the transfers with a node that is frozen or cut off, whose connections would stay open until their timeouts."""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager

import httpx

from statemachine.cluster.reliability import is_node_reliable
from statemachine.state import State

#: A transfer ends if its node is unreliable, and has exchanged no data with this node for one such interval.
CHECK_INTERVAL_S = 3.0


class NodeWatch:
    """Watches the other nodes of this node's transfers. Use an instance from a single event loop."""

    def __init__(
        self, read_state: Callable[[], State | None] = lambda: None, is_cut_off: Callable[[], bool] = lambda: False
    ) -> None:
        self._read_state = read_state
        self._is_cut_off = is_cut_off
        self._chunk_counts: Counter[str] = Counter()

    def is_unreliable(self, name: str) -> bool:
        state = self._read_state()
        node = state.peers.get(name) if state is not None else None
        return node is not None and not is_node_reliable(node)

    def is_voter(self, name: str) -> bool:
        state = self._read_state()
        return state is not None and name in state.index.voter_peers

    def is_file_server(self, name: str) -> bool:
        """Return whether a node is a voter or a storage node. Any other node may be behind NAT or a slow uplink."""
        state = self._read_state()
        if state is None or (node := state.peers.get(name)) is None:
            return False
        return node.role == "voter" or state.artifact_rules.storage_label in node.facts.labels

    def is_either_node_lost(self, name: str) -> bool:
        """Return whether this node or the other node of a transfer has lost contact with the cluster."""
        return self._is_cut_off() or self.is_unreliable(name)

    def record_chunk(self, name: str) -> None:
        """Record that data has moved. A node that has lost only its link to the leader can still transfer files."""
        self._chunk_counts[name] += 1

    @asynccontextmanager
    async def abort_if_lost(self, name: str) -> AsyncIterator[None]:
        """Interrupt the block with httpx.ReadTimeout if the node is both unreliable and silent."""
        loop, timeout = asyncio.get_running_loop(), asyncio.timeout(None)
        timer: asyncio.TimerHandle

        def check_node(previous_count: int) -> None:
            nonlocal timer
            if self._chunk_counts[name] == previous_count and self.is_unreliable(name):
                timeout.reschedule(0)
            else:
                timer = loop.call_later(CHECK_INTERVAL_S, check_node, self._chunk_counts[name])

        timer = loop.call_later(CHECK_INTERVAL_S, check_node, self._chunk_counts[name])
        try:
            async with timeout:
                yield
        except TimeoutError:
            if not timeout.expired():
                raise
            raise httpx.ReadTimeout("the node has lost contact with the cluster, and does not respond") from None
        finally:
            timer.cancel()

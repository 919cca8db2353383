"""Sends a read for each of several items at once, so that a distant node does not cost a round trip for each."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from queue import SimpleQueue

from ringrift_cluster.cli.core.context import CliContext
from ringrift_cluster.client import Client

#: A node behind NAT serves 16 relayed requests at a time, which several users may share.
MAX_CONNECTIONS = 5


def fetch_concurrently[Item, T](call: CliContext, fetch: Callable[[Client, Item], T], items: Sequence[Item]) -> list[T]:
    """Return the result for each item, in order. A client is not thread-safe, so each running call has its own."""
    idle_clients: SimpleQueue[Client] = SimpleQueue()

    def fetch_with_idle_client(item: Item) -> T:
        client = idle_clients.get()
        try:
            return fetch(client, item)
        finally:
            idle_clients.put(client)

    with ExitStack() as stack:
        idle_clients.put(call.client)
        for _ in items[1:MAX_CONNECTIONS]:
            client = stack.enter_context(call.connect(report_slow_requests=False))
            # The command has already found a node that responds.
            client.session.return_to_node(call.client.session.current_url)
            idle_clients.put(client)
        threads = stack.enter_context(ThreadPoolExecutor(MAX_CONNECTIONS))
        return list(threads.map(fetch_with_idle_client, items))

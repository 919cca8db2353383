"""Fetches the spare copies of games that are assigned to a storage node.

Like a prefetch, this never evicts a file, and a copy that cannot be made is not an error of the node.
"""

from __future__ import annotations

from functools import partial
from itertools import islice

from executors.agent.artifacts.eviction import ArtifactEvictor
from executors.agent.artifacts.node_store import NodeStore
from executors.agent.artifacts.prefetch import fetch_files_that_fit
from executors.agent.replica_client import ReplicaClient
from executors.types import MAX_BATCH_FILES
from statemachine.artifacts.durability import storage_nodes
from statemachine.artifacts.replication import PLAN_ROWS
from statemachine.artifacts.spare_games import choose_nodes_for_spare_games, keeps_spare_games
from statemachine.queries import ResolvedInput, resolve_input
from statemachine.state import State

#: The number of newest files that every check examines, so that new games do not wait for a pass over all files.
NEWEST_ROWS = 500


class SpareGameFetcher:
    """Fetches spare copies to one node. Use it from a single event loop."""

    def __init__(self, store: NodeStore, replica: ReplicaClient, evictor: ArtifactEvictor) -> None:
        self._store = store
        self._replica = replica
        self._evictor = evictor
        self._page_offset = 0

    async def fetch_next_page(self) -> None:
        """Attempt the spare copies of the newest files and of a page of all files. Raises ReplicaError and OSError."""
        digests, self._page_offset = await self._replica.read(self._list_assigned_digests)
        for start in range(0, len(digests), MAX_BATCH_FILES):
            if not self._evictor.accepts_spare_games:
                return
            batch = digests[start : start + MAX_BATCH_FILES]
            files = await self._replica.read(partial(self._resolve_files_still_assigned, batch))
            if not await fetch_files_that_fit(self._store, files):
                return

    def _list_assigned_digests(self, state: State) -> tuple[list[str], int]:
        """Return the files that this node is to fetch, and the offset of the next page."""
        if not keeps_spare_games(state) or self._store.peer not in storage_nodes(state):
            return [], 0
        page_end = self._page_offset + PLAN_ROWS
        newest = islice(reversed(state.artifacts), NEWEST_ROWS)
        page = islice(state.artifacts, self._page_offset, page_end)
        digests = self._select_assigned_digests(state, list(dict.fromkeys((*newest, *page))))
        return digests, page_end if page_end < len(state.artifacts) else 0

    def _resolve_files_still_assigned(self, digests: list[str], state: State) -> list[ResolvedInput]:
        return [resolve_input(state, "", digest) for digest in self._select_assigned_digests(state, digests)]

    def _select_assigned_digests(self, state: State, digests: list[str]) -> list[str]:
        choices = choose_nodes_for_spare_games(state, filter(None, map(state.artifacts.get, digests)))
        return [row.digest for row, target in choices if target.peer == self._store.peer]

"""Makes the copies that nothing requires: those that `prefetch` and `spare_games` choose.

Small files are fetched in batches, and the `CopyQueue` fetches every file that no batch has delivered. An optional copy
never evicts a file, and stops well below the usage at which eviction starts, so the two cannot alternate. A copy that
cannot be made is not an error of the node.
"""

from __future__ import annotations

import logging
from collections.abc import Sequence
from functools import partial
from itertools import batched

from executors.agent.artifacts.copy_queue import Urgency
from executors.agent.artifacts.eviction import ArtifactEvictor
from executors.agent.artifacts.node_store import NodeStore
from executors.agent.artifacts.prefetch import list_games_to_prefetch, list_models_to_prefetch
from executors.agent.artifacts.spare_games import list_spare_games_to_fetch, select_assigned_spare_games
from executors.agent.replica_client import ReplicaClient
from executors.machine.host import Clock
from executors.storage.batches import fetch_small_files, take_files_that_fit
from executors.storage.errors import BlobError
from executors.types import MAX_BATCH_FILES
from statemachine.artifacts.replication import PlannedCopy
from statemachine.queries import ResolvedInput, resolve_input
from statemachine.replica import ReplicaError
from statemachine.state import State

log = logging.getLogger(__name__)

#: Files are fetched only while the store stays below this fraction of its quota. Eviction frees space down to 95 %.
QUOTA_FRACTION = 0.9
#: The disk stays above the low-disk threshold by this fraction of it, so that the node keeps accepting jobs.
DISK_MARGIN_FRACTION = 0.25
#: The number of checks for new games per storage check, on a node that prefetches games.
CHECKS_PER_STORAGE_CHECK = 10


class OptionalCopier:
    """Makes one node's optional copies. Use it from a single event loop. Methods raise ReplicaError and OSError."""

    def __init__(self, store: NodeStore, replica: ReplicaClient, clock: Clock, evictor: ArtifactEvictor) -> None:
        self._store = store
        self._replica = replica
        self._clock = clock
        self._evictor = evictor
        self._seen_seqs: dict[str, int] = {}
        #: When this node last examined whole training windows, which retries the files that it could not fetch.
        self._windows_examined_s = float("-inf")
        self._spare_page_offset = 0

    @property
    def prefetch_interval_s(self) -> float:
        """Only a node that is expected to train needs to notice new files quickly."""
        return self._store.options.storage_every_s / (CHECKS_PER_STORAGE_CHECK if self._seen_seqs else 1)

    async def prefetch_files(self) -> None:
        """Start fetching the missing models, and the games that have appeared since the last call."""
        peer, now = self._store.peer, self._clock.boot_s()
        models = await self._replica.read(partial(list_models_to_prefetch, name=peer))
        await self._start_copies(models, Urgency.PREFETCH)
        if now - self._windows_examined_s >= await self._replica.read(_get_retry_interval_s):
            self._windows_examined_s, self._seen_seqs = now, {}
        list_games = partial(list_games_to_prefetch, name=peer, seen_seqs=self._seen_seqs)
        games, self._seen_seqs = await self._replica.read(list_games)
        await self._start_copies(games, Urgency.PREFETCH)

    async def fetch_spare_games(self) -> None:
        """Start fetching the spare copies of the newest files and of the next page of all files."""
        list_games = partial(list_spare_games_to_fetch, name=self._store.peer, offset=self._spare_page_offset)
        games, self._spare_page_offset = await self._replica.read(list_games)
        await self._start_copies(games, Urgency.SPARE)

    async def _start_copies(self, digests: Sequence[str], urgency: Urgency) -> None:
        """Fetch or queue files in order, up to the first that does not fit."""
        store = self._store
        for batch in batched(digests, MAX_BATCH_FILES, strict=False):
            files = await self._replica.read(partial(self._resolve_wanted_files, batch, urgency))
            fitting_files = take_files_that_fit(files, await self._measure_room_bytes())
            fetched = await fetch_small_files(store.transfers, fitting_files, in_background=True)
            copies = [
                PlannedCopy(file.digest, file.size_bytes, "", store.peer, "", file.holders)
                for file in fitting_files
                if file.digest not in fetched
            ]
            store.copy_queue.add_copies(copies, partial(self._fetch_queued_file, urgency), urgency)
            if len(fitting_files) < len(files):
                return

    async def _fetch_queued_file(self, urgency: Urgency, copy: PlannedCopy) -> bool:
        """Fetch a file if it is still wanted and still fits. Return True, because a failure needs no follow-up."""
        try:
            files = await self._replica.read(partial(self._resolve_wanted_files, [copy.digest], urgency))
            for file in take_files_that_fit(files, await self._measure_room_bytes()):
                await self._store.transfers.fetch_file_without_retry(
                    file.digest, file.size_bytes, file.holders, file.store_nodes, within_quota=True, needs_slot=False
                )
        except (BlobError, ReplicaError, OSError) as error:
            log.debug("event=prefetch_waits digest=%s error=%s", copy.digest, error)
        return True

    def _resolve_wanted_files(self, digests: Sequence[str], urgency: Urgency, state: State) -> list[ResolvedInput]:
        """Return the current holders of the files that are still wanted, because earlier copies can take long."""
        peer = self._store.peer
        if urgency is Urgency.SPARE:
            digests = select_assigned_spare_games(state, peer, digests) if self._evictor.accepts_spare_games else ()
        return [resolve_input(state, "", digest) for digest in digests if digest in state.artifacts]

    async def _measure_room_bytes(self) -> int:
        store = self._store
        return await store.run_in_disk_pool(store.measure_room_bytes, QUOTA_FRACTION, DISK_MARGIN_FRACTION)


def _get_retry_interval_s(state: State) -> float:
    return state.artifact_rules.collect_ms / 1000

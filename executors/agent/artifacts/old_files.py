"""Frees the space of a node's old games and models, before the node has to refuse a job or a file."""

from __future__ import annotations

import logging
from collections.abc import Awaitable, Callable
from functools import partial

from executors.agent.artifacts.cluster_files import ClusterArtifactQueries
from executors.agent.artifacts.node_store import NodeStore
from executors.agent.replica_client import ReplicaClient
from statemachine.artifacts import old_copies
from statemachine.artifacts.needs import FileNeeds
from statemachine.artifacts.old_files import list_old_files
from statemachine.artifacts.placement import SPARE_QUOTA_PERCENT, compute_disk_margin_bytes
from statemachine.commands.artifacts import ExpireOldFile
from statemachine.errors import Done

log = logging.getLogger(__name__)

#: Returns the number of bytes that are missing. Blocks.
Shortage = Callable[[], int]
#: A node reports its free space rounded down by less than this factor.
REPORT_ROUNDING = 1.125
#: A build or environment that no job has used for this long goes before old files, which cannot be replaced. A more
#: recent one would be installed again for the next job.
IDLE_BUILD_S = 3_600.0


class OldFileEvictor:
    """Use it from a single event loop, and only within an eviction."""

    def __init__(
        self,
        store: NodeStore,
        replica: ReplicaClient,
        cluster: ClusterArtifactQueries,
        release_copies: Callable[[set[str], Shortage], Awaitable[None]],
        delete_forgotten_files: Callable[[], Awaitable[None]],
    ) -> None:
        self._store = store
        self._replica = replica
        self._cluster = cluster
        self._release_copies = release_copies
        self._delete_forgotten_files = delete_forgotten_files

    async def release_cached_copies(self) -> None:
        """Delete the copies that this node has only because its jobs made or read them. Raises ReplicaError."""
        digests = await self._cluster.read(partial(old_copies.find_cached_old_copies, node=self._store.peer))
        await self._release_copies(digests, lambda: self._store.blobs.used_bytes)

    async def restore_room(self, measure_missing_headroom_bytes: Shortage) -> None:
        """Make the room that replication expects, and that a blocked work item requires. Raises ReplicaError."""
        query = partial(old_copies.compute_disk_bytes_for_blocked_item, node=self._store.peer)
        item_bytes = int(await self._cluster.read(query) * REPORT_ROUNDING)
        if item_bytes:
            # No old file is given up for these copies, and they would stay until the disk is low.
            digests = await self._cluster.read(partial(old_copies.find_optional_copies, node=self._store.peer))
            reservations = self._store.blobs.reservations
            await self._release_copies(digests, lambda: item_bytes - reservations.measure_room_bytes())
        await self._evict(lambda: max(self._measure_missing_room_bytes(item_bytes), measure_missing_headroom_bytes()))

    async def make_room_for_file(self, measure_shortage_bytes: Shortage) -> None:
        """Give up old files only if the new file then fits. Raises ReplicaError."""
        await self._evict(measure_shortage_bytes, must_suffice=True)

    def _measure_missing_room_bytes(self, item_bytes: int) -> int:
        # With the limits of `compute_spare_room_bytes`, the plan does not send back the copies that were just released.
        blobs, reservations = self._store.blobs, self._store.blobs.reservations
        margin_bytes = compute_disk_margin_bytes(reservations.measure_disk_bytes())
        disk_shortage_bytes = max(margin_bytes, item_bytes) - reservations.measure_room_bytes()
        if not blobs.quota_bytes:
            return disk_shortage_bytes
        return max(disk_shortage_bytes, blobs.used_bytes - blobs.quota_bytes * SPARE_QUOTA_PERCENT // 100)

    async def _delete_working_copies_of_old_files(self) -> None:
        """No training job reads these copies again, and their space would otherwise cost as many old files."""
        blobs = self._store.blobs
        if blobs.working_copies.idle_bytes:
            rows = await self._cluster.read(lambda state: list_old_files(state, FileNeeds(state)))
            sources = {blobs.path_for_digest(row.digest) for row in rows}
            await self._store.run_in_disk_pool(blobs.working_copies.delete_copies_of_files, sources)

    async def _evict(self, measure_shortage_bytes: Shortage, *, must_suffice: bool = False) -> None:
        """Release redundant copies, and then give up the oldest files, until the shortage ends."""
        store = self._store
        if await store.run_in_disk_pool(measure_shortage_bytes) <= 0:
            return
        await self._delete_forgotten_files()
        await self._delete_working_copies_of_old_files()
        digests = await self._cluster.read(partial(old_copies.find_redundant_old_copies, node=store.peer))
        await self._release_copies(digests, measure_shortage_bytes)
        shortage_bytes = await store.run_in_disk_pool(measure_shortage_bytes)
        choose = partial(
            old_copies.choose_old_files_to_expire,
            node=store.peer,
            shortage_bytes=shortage_bytes,
            must_suffice=must_suffice,
        )
        if shortage_bytes <= 0 or not await self._cluster.read(choose):
            return
        if store.projects is not None and await store.projects.delete_unused_builds(IDLE_BUILD_S):
            await self._evict(measure_shortage_bytes, must_suffice=must_suffice)
            return
        # The local state may lack a change, such as a larger window, for which training needs these files again.
        expired_digests = await self._replica.read_linearizable(choose)
        # Unless the files are deleted at once, the next eviction would give up others for the same shortage.
        store.blobs.mark_as_listed(expired_digests)
        results = await self._replica.propose_all([ExpireOldFile(digest, store.peer) for digest in expired_digests])
        log.info("event=old_files_expired files=%d", sum(isinstance(result, Done) for result in results))
        await self._delete_forgotten_files()

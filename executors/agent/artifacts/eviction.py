"""Evicts files from a node's artifact store to enforce the quota and to free disk space.

Eviction runs when the store exceeds its quota. It first deletes unused job caches and then unused project builds, both
of which count towards the quota. It then asks the cluster to release copies before deleting them. The cluster never
releases the last copy of a file. Eviction also runs, with or without a quota, when the disk is low or a new file does
not fit on it. Idle partial files are then deleted before the caches. Idle working copies, which also count
towards the quota, are the cheapest to replace and go before any listed file or cache.

Every eviction starts with the files that the cluster once listed and has since forgotten. Other unlisted files may be
results that are about to be registered, so only the inventory deletes them, after `blob_min_age_s`. Spare copies of
games go next. They also give way shortly before the store is full, so that the replication plan still sees room here.
Old games and former champions give way as soon as the node has no room for optional files; see `old_files`.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextvars import Context
from functools import partial
from pathlib import Path

from executors.agent.artifacts.cluster_files import ClusterArtifactQueries
from executors.agent.artifacts.inventory import ArtifactInventory
from executors.agent.artifacts.node_store import NodeStore
from executors.agent.artifacts.old_files import OldFileEvictor
from executors.agent.replica_client import MAX_PROPOSAL_COMMANDS, ReplicaClient
from executors.machine.disk_floor import RECOVERY_FACTOR
from executors.machine.host import Clock
from executors.storage.errors import BlobError
from executors.storage.reservations import NoRoom
from executors.storage.spare_space import create_spare_file_if_room
from executors.storage.store import StoredFile
from statemachine.artifacts.result_space import measure_held_result_bytes
from statemachine.artifacts.spare_games import find_spare_games_on_node
from statemachine.commands import Command
from statemachine.commands.artifacts import AddHolder, ReleaseHolder
from statemachine.errors import Done
from statemachine.replica import ReplicaError

log = logging.getLogger(__name__)

#: Delay before asking again to release a copy that the cluster refused to release.
RELEASE_RETRY_S = 300.0
#: Eviction continues until usage falls to this fraction of the quota.
EVICTION_TARGET_FRACTION = 0.95
#: One attempt to free disk space asks the cluster at most this many times, because every refusal is a Raft log entry.
MAX_RELEASE_ROUNDS = 4


class FileDoesNotFit(BlobError):  # noqa: N818
    """Even after an eviction, a file does not fit within the quota or on the disk."""


class ArtifactEvictor:
    """Evicts files from one node's artifact store. Use it from a single event loop."""

    def __init__(
        self,
        store: NodeStore,
        replica: ReplicaClient,
        clock: Clock,
        cluster: ClusterArtifactQueries,
        inventory: ArtifactInventory,
        fail: Callable[[str], None],
        request_storage_check: Callable[[], None],
    ) -> None:
        """Create the evictor. `fail` is called with each error message."""
        self._store = store
        self._replica = replica
        self._clock = clock
        self._cluster = cluster
        self._inventory = inventory
        self._fail = fail
        self._check_now = request_storage_check
        self.evicted = 0
        #: Earliest time at which to ask the cluster again to release a copy, by digest.
        self._refused_until_s: dict[str, float] = {}
        #: Held during an eviction, so that concurrent writers do not release the same copies.
        self._eviction_lock = asyncio.Lock()
        #: Whether the disk has fallen below its threshold and has not recovered yet.
        self._is_disk_low = False
        self._spare_games_evicted_s = float("-inf")
        self._held_result_bytes = 0
        self._old_files = OldFileEvictor(store, replica, cluster, self._release_copies, self._delete_forgotten_files)

    @property
    def accepts_spare_games(self) -> bool:
        """False before the used space is known, and while the room of evicted spare copies is meant for other files."""
        is_used_space_known = self._inventory.listed_at_ms > 0
        return is_used_space_known and self._clock.boot_s() - self._spare_games_evicted_s >= RELEASE_RETRY_S

    async def evict(self, wanted_bytes: int = 0) -> None:
        """Evict files until another `wanted_bytes` fit within the quota, and until a low disk has recovered."""
        async with self._eviction_lock:
            copies = self._store.blobs.working_copies
            if copies.idle_bytes:
                await self._store.run_in_disk_pool(copies.delete_while, lambda: copies.measure_room_bytes() < 0)
            measure_shortage_bytes = self._measure_missing_headroom_bytes
            await self._report_replica_error(self._evict_spare_games(partial(measure_shortage_bytes, wanted_bytes)))
            # A low disk comes first, because unused caches and builds are cheaper to replace than old files.
            await self._recover_from_low_disk()
            await self._report_replica_error(self._old_files.restore_room(partial(measure_shortage_bytes, 0)))
            await self._evict_to_quota(wanted_bytes)
            if wanted_bytes:
                await self._evict_old_files_for_quota(wanted_bytes)

    async def free_space_of_deleted_results(self) -> None:
        """Delete the files of a deleted sweep before the inventory would, because lines may wait for the space."""
        previous_bytes = self._held_result_bytes
        self._held_result_bytes = await self._replica.read(partial(measure_held_result_bytes, node=self._store.peer))
        if self._held_result_bytes < previous_bytes:
            async with self._eviction_lock:
                await self._delete_forgotten_files()

    async def release_cached_old_files(self) -> None:
        async with self._eviction_lock:
            await self._old_files.release_cached_copies()

    async def _evict_old_files_for_quota(self, wanted_bytes: int) -> None:
        blobs = self._store.blobs
        step = self._old_files.make_room_for_file(lambda: blobs.used_bytes + wanted_bytes - blobs.quota_bytes)
        await self._report_replica_error(step)

    async def _report_replica_error(self, step: Awaitable[None]) -> None:
        try:
            await step
        except ReplicaError as error:
            # Do not raise: partial files, caches and builds can be deleted without the cluster.
            self._fail(f"cannot ask the cluster to release copies: {error}")

    def _measure_missing_headroom_bytes(self, wanted_bytes: int) -> int:
        room_bytes = self._store.measure_room_bytes(EVICTION_TARGET_FRACTION, RECOVERY_FACTOR - 1)
        # Delete nothing for a file that would not fit even in an empty store.
        return (wanted_bytes if wanted_bytes <= self._store.blobs.quota_bytes else 0) - room_bytes

    async def _evict_spare_games(self, measure_shortage_bytes: Callable[[], int]) -> None:
        store = self._store
        if await store.run_in_disk_pool(measure_shortage_bytes) <= 0:
            return
        digests = await self._replica.read(partial(find_spare_games_on_node, node=store.peer))
        if not digests:
            return
        await self._delete_forgotten_files()
        if await store.run_in_disk_pool(measure_shortage_bytes) > 0:
            self._spare_games_evicted_s = self._clock.boot_s()
            await self._release_copies(digests, measure_shortage_bytes)

    async def _evict_to_quota(self, wanted_bytes: int) -> None:
        """Delete the least recently used files until another `wanted_bytes` fit within the store's quota."""
        blobs = self._store.blobs
        if not blobs.quota_bytes:
            return
        projects = self._store.projects
        limit_bytes = blobs.quota_bytes - wanted_bytes - (projects.size_bytes if projects is not None else 0)
        caches = self._store.caches
        if blobs.used_bytes + (caches.size_bytes if caches is not None else 0) > limit_bytes:
            await self._delete_forgotten_files()
        if caches is not None:
            await caches.shrink_to_limit(limit_bytes - blobs.used_bytes)
            limit_bytes -= caches.size_bytes
        if blobs.working_copies.idle_bytes:
            await self._store.run_in_disk_pool(blobs.working_copies.shrink_to_limit, limit_bytes - blobs.used_bytes)
        if (
            blobs.used_bytes <= limit_bytes
            or await self._store.run_in_disk_pool(blobs.measure_used_bytes) <= limit_bytes
        ):
            return
        if projects is not None and await projects.delete_unused_builds():
            await self._evict_to_quota(wanted_bytes)
            return
        files = await self._store.run_in_disk_pool(blobs.list_stored_files)
        excess_bytes = blobs.used_bytes - min(limit_bytes, int(blobs.quota_bytes * EVICTION_TARGET_FRACTION))
        candidates = self._begin_deleting_files(iter(sorted(files, key=lambda file: file.used_s)), excess_bytes)
        await self._deregister_and_delete_local_copies(candidates)
        if not candidates and not wanted_bytes:
            self._fail(
                f"the artifact store exceeds its quota of {blobs.quota_bytes} bytes "
                f"and no file can be evicted{self._format_orphan_hint()}{self._format_cache_hint()}"
            )

    async def _delete_forgotten_files(self) -> None:
        """Delete the files that the cluster once listed and no longer lists, whatever their age."""
        store, blobs = self._store, self._store.blobs
        once_listed = await store.run_in_disk_pool(blobs.list_unpinned_once_listed_digests)
        try:
            unlisted = await self._cluster.find_unregistered_digests(once_listed)
            if not unlisted:
                return
            forgotten = await self._cluster.register_copies_and_return_unknown(sorted(unlisted), store.peer)
        except ReplicaError as error:
            # Do not raise: partial files, caches and builds can be deleted without the cluster.
            self._fail(f"cannot ask the cluster which files it has deleted: {error}")
            return
        if deleted := await store.run_in_disk_pool(blobs.delete_once_listed_files, forgotten):
            log.info("event=forgotten_files_deleted files=%d", len(deleted))

    def _begin_deleting_files(self, files: Iterator[StoredFile], excess_bytes: int) -> list[StoredFile]:
        """Take evictable files from `files` until they add up to `excess_bytes` or fill a proposal."""
        now = self._clock.boot_s()
        unused_since_s = self._clock.wall_ms() / 1000 - self._store.options.evict_min_age_s
        candidates: list[StoredFile] = []
        while excess_bytes > 0 and len(candidates) < MAX_PROPOSAL_COMMANDS and (file := next(files, None)):
            if file.used_s > unused_since_s or file.digest in self._store.transfers.unreported_fetched_files:
                continue  # The cluster may not know about this copy yet.
            if self._refused_until_s.get(file.digest, 0.0) <= now and self._store.blobs.begin_delete(file.digest):
                candidates.append(file)
                excess_bytes -= file.size_bytes
        return candidates

    async def _recover_from_low_disk(self) -> None:
        """Once the disk is low, free space until the node accepts jobs again."""
        store, reservations = self._store, self._store.blobs.reservations

        def measure_shortage_bytes() -> int:
            recovery_bytes = int(reservations.measure_min_free_bytes() * (RECOVERY_FACTOR - 1)) + 1
            return (recovery_bytes if self._is_disk_low else 0) - reservations.measure_room_bytes()

        self._is_disk_low = await store.run_in_disk_pool(measure_shortage_bytes) > 0
        if self._is_disk_low:
            await self._free_disk_space(measure_shortage_bytes)
        elif store.options.spare_bytes:
            await store.run_in_disk_pool(create_spare_file_if_room, store.blobs, store.options.spare_bytes)

    @contextlib.asynccontextmanager
    async def free_space_for_writers(self) -> AsyncIterator[None]:
        """Until the block ends, free space for each writer whose file does not fit on the disk or within the quota."""

        async def free_space(partial_path: Path, size_bytes: int) -> None:
            # The writer may be an API request, whose caller has no permission to release this node's copies.
            await asyncio.create_task(self._free_disk_space_for_file(partial_path, size_bytes), context=Context())

        async def free_quota(wanted_bytes: int) -> None:
            await asyncio.create_task(self._free_quota_for_writer(wanted_bytes), context=Context())

        self._store.blobs.free_space_for_file = free_space
        self._store.blobs.free_quota = free_quota
        try:
            yield
        finally:
            self._store.blobs.free_space_for_file = None
            self._store.blobs.free_quota = None

    async def _free_quota_for_writer(self, wanted_bytes: int) -> None:
        measure_shortage_bytes = partial(self._measure_missing_headroom_bytes, wanted_bytes)
        async with self._eviction_lock:
            await self._delete_forgotten_files()
            await self._report_replica_error(self._evict_spare_games(measure_shortage_bytes))
            await self._evict_old_files_for_quota(wanted_bytes)

    async def _free_disk_space_for_file(self, partial_path: Path, size_bytes: int) -> None:
        store = self._store
        measure_shortage_bytes = partial(store.blobs.reservations.measure_shortage_bytes, partial_path, size_bytes)
        async with self._eviction_lock:
            shortage_bytes = await store.run_in_disk_pool(measure_shortage_bytes)
            # Delete nothing for a file that would not fit even in an empty store.
            if 0 < shortage_bytes <= await self._measure_store_and_cache_bytes():
                await self._report_replica_error(self._free_disk_space(measure_shortage_bytes, partial_path))
                await self._report_replica_error(self._old_files.make_room_for_file(measure_shortage_bytes))

    async def _measure_store_and_cache_bytes(self) -> int:
        store = self._store
        total_bytes = await store.run_in_disk_pool(store.blobs.measure_used_bytes)
        total_bytes += store.blobs.working_copies.idle_bytes
        if store.caches is not None:
            await store.caches.measure_if_due()
            total_bytes += store.caches.size_bytes
        return total_bytes + (store.projects.size_bytes if store.projects is not None else 0)

    async def _free_disk_space(self, measure_shortage_bytes: Callable[[], int], resumed: Path | None = None) -> None:
        """Delete forgotten files, spare games, partial files but `resumed`, caches, builds and copies, as needed."""
        store, blobs = self._store, self._store.blobs

        def is_space_needed() -> bool:
            return measure_shortage_bytes() > 0

        await self._delete_forgotten_files()
        await store.run_in_disk_pool(blobs.working_copies.delete_while, is_space_needed)
        await self._report_replica_error(self._evict_spare_games(measure_shortage_bytes))
        await store.run_in_disk_pool(blobs.reservations.delete_idle_partial_files, is_space_needed, resumed)
        if store.caches is not None:
            await store.caches.delete_while(is_space_needed)
        if store.projects is not None and await store.run_in_disk_pool(is_space_needed):
            await store.projects.delete_unused_builds()
        if not await store.run_in_disk_pool(is_space_needed):
            return
        files = await store.run_in_disk_pool(blobs.list_stored_files)
        await self._evict_oldest(files, measure_shortage_bytes)

    async def _release_copies(self, digests: set[str], measure_shortage_bytes: Callable[[], int]) -> None:
        if digests:
            files = await self._store.run_in_disk_pool(self._store.blobs.list_stored_files)
            await self._evict_oldest([file for file in files if file.digest in digests], measure_shortage_bytes)

    async def _evict_oldest(self, files: list[StoredFile], measure_shortage_bytes: Callable[[], int]) -> None:
        store = self._store
        oldest_first = iter(sorted((file for file in files if not file.is_linked), key=lambda file: file.used_s))
        for _ in range(MAX_RELEASE_ROUNDS):
            candidates = self._begin_deleting_files(oldest_first, await store.run_in_disk_pool(measure_shortage_bytes))
            if not candidates:
                return
            await self._deregister_and_delete_local_copies(candidates)

    async def _deregister_and_delete_local_copies(self, candidates: list[StoredFile]) -> None:
        """Ask the cluster to release the given copies, and delete the copies that it releases."""
        if not candidates:
            return
        store, blobs, now = self._store, self._store.blobs, self._clock.boot_s()
        try:
            results = await self._replica.propose([ReleaseHolder(file.digest, store.peer) for file in candidates])
        except ReplicaError:
            # The copies may have been released. If so, the next listing registers them again.
            for file in candidates:
                blobs.cancel_delete(file.digest)
            raise
        reregistrations: list[Command] = []
        freed_bytes = 0
        for file, result in zip(candidates, results, strict=True):
            if not isinstance(result, Done):
                blobs.cancel_delete(file.digest)
                self._refused_until_s[file.digest] = now + RELEASE_RETRY_S
            elif not result.value:
                # The cluster does not know about this copy, so it did not check that another copy exists.
                blobs.cancel_delete(file.digest)
                self._check_now()
            elif await store.run_in_disk_pool(blobs.finish_delete, file.digest):
                freed_bytes += file.size_bytes
                self.evicted += 1
            else:
                reregistrations.append(AddHolder(file.digest, store.peer))
        if reregistrations:
            await self._replica.propose(reregistrations)
        if freed_bytes:
            log.info("event=evicted bytes=%d asked=%d", freed_bytes, len(candidates))

    async def evict_until_file_fits(self, digest: str, size_bytes: int) -> bool:
        """Evict files until a copy fits. If it does not fit, report an error of this node and return False."""
        try:
            await self.make_room_for_file(digest, size_bytes)
        except FileDoesNotFit as error:
            self._fail(str(error))
            return False
        return True

    async def make_room_for_file(self, digest: str, size_bytes: int) -> None:
        """Evict files until a new file fits within the quota and on the disk. Raises FileDoesNotFit."""
        blobs = self._store.blobs
        partial_path = blobs.get_fetch_path(digest)
        if not blobs.fits_within_quota(size_bytes, partial_path):
            await self.evict(size_bytes + blobs.reservations.count_reserved_bytes(except_for=partial_path))
        if not blobs.fits_within_quota(size_bytes, partial_path):
            hint = self._format_orphan_hint() + self._format_cache_hint()
            raise FileDoesNotFit(f"artifact {digest} ({size_bytes} bytes) does not fit within the store's quota{hint}")
        measure_shortage_bytes = partial(blobs.reservations.measure_shortage_bytes, partial_path, size_bytes)
        if not await blobs.run_in_thread(measure_shortage_bytes):
            return
        await self._free_disk_space_for_file(partial_path, size_bytes)
        if shortage_bytes := await blobs.run_in_thread(measure_shortage_bytes):
            min_free_bytes = await blobs.run_in_thread(blobs.reservations.measure_min_free_bytes)
            cause = NoRoom(size_bytes, shortage_bytes, min_free_bytes)
            raise FileDoesNotFit(f"cannot store artifact {digest}: {cause}")

    def _format_orphan_hint(self) -> str:
        if not self._inventory.has_orphans:
            return ""
        return "; orphans count towards the quota, see `ringrift-node artifacts orphans`"

    def _format_cache_hint(self) -> str:
        cache_bytes = self._store.caches.size_bytes if self._store.caches is not None else 0
        return f"; the caches of running jobs take {cache_bytes} bytes of the quota" if cache_bytes else ""

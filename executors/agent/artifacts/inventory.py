"""Keeps a node's artifact store consistent with the cluster state by listing the store.

Listing reports missing and unregistered copies to the cluster. It deletes this cluster's unlisted files, keeps other
clusters' files as orphans, and stores metadata next to each listed file.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import partial

from executors.agent.artifacts.cluster_files import ClusterArtifactQueries
from executors.agent.artifacts.node_store import NodeStore
from executors.agent.replica_client import ReplicaClient
from executors.machine.host import Clock
from executors.storage import metadata
from executors.storage.disk_errors import diagnose_error
from executors.storage.metadata import OrphanedCopy
from executors.storage.ownership import StoreOwnership
from statemachine.commands import Command
from statemachine.commands.artifacts import AddHolder, DropHolder
from statemachine.state import State

log = logging.getLogger(__name__)


@dataclass(frozen=True, slots=True)
class ArtifactDigests:
    """The digests of all artifacts in the cluster state, and of the artifacts that one node or bucket stores."""

    known: frozenset[str]
    held: frozenset[str]


def read_artifact_digests(state: State, holder: str) -> ArtifactDigests:
    held = frozenset(digest for digest, artifact in state.artifacts.items() if holder in artifact.holders)
    return ArtifactDigests(frozenset(state.artifacts), held)


class ArtifactInventory:
    """Tracks the files in one node's artifact store. Use it from a single event loop."""

    def __init__(
        self,
        store: NodeStore,
        replica: ReplicaClient,
        clock: Clock,
        cluster: ClusterArtifactQueries,
        fail: Callable[[str], None],
        request_storage_check: Callable[[], None],
    ) -> None:
        """Create the inventory. `fail` is called with each error message."""
        self._store = store
        self._replica = replica
        self._clock = clock
        self._cluster = cluster
        self._ownership = StoreOwnership(store.blobs)
        self.name = store.peer
        #: Always empty: unlike a bucket, a node's store always belongs to the node's cluster.
        self.other_owner = ""
        #: Whether the files of other clusters have been set aside as orphans.
        self.is_owned = False
        self._orphans: set[str] = set()
        #: Held while orphans are being moved or deleted.
        self._orphans_lock = asyncio.Lock()
        #: Hash of the metadata on disk, by artifact digest.
        self._metadata_hashes: dict[str, int] = {}
        self._fail = fail
        self._check_now = request_storage_check
        #: Wall-clock time of the last listing, or 0 before the first listing.
        self.listed_at_ms = 0

    @property
    def has_orphans(self) -> bool:
        return bool(self._orphans)

    async def reconcile(self) -> None:
        """List the store directory and reconcile it with the cluster state. Raises ReplicaError."""
        store = self._store
        # Read the cluster state before listing the directory, because a file is stored before it is reported.
        digests = await self._cluster.read(partial(read_artifact_digests, holder=store.peer))
        async with self._orphans_lock:
            self._orphans = await store.run_in_disk_pool(self._ownership.list_orphan_digests)
        await self.restore_orphans_known_to_cluster()
        stored = await store.run_in_disk_pool(store.blobs.digests)
        await store.run_in_disk_pool(store.blobs.measure_used_bytes)
        await store.run_in_disk_pool(store.blobs.working_copies.delete_expired_copies)
        self.listed_at_ms = self._clock.wall_ms()
        missing = sorted(digests.held - stored)
        unregistered = sorted((stored & digests.known) - digests.held)
        for fetch_lock in filter(None, map(store.blobs.fetching.get, unregistered)):
            async with fetch_lock:
                pass  # The name of a file is durable only when its fetch has ended.
        commands: list[Command] = [DropHolder(digest, store.peer) for digest in missing]
        # After a lost response or a crash, this node may store files that the cluster does not know it has.
        commands += [AddHolder(digest, store.peer) for digest in unregistered]
        await self._replica.propose_all(commands)
        await self._move_foreign_files_to_orphans(sorted(stored - digests.known))
        self._metadata_hashes = {digest: value for digest, value in self._metadata_hashes.items() if digest in stored}
        await self.write_metadata(sorted(stored & digests.known))
        age_s = store.options.blob_min_age_s
        unreferenced = await store.run_in_disk_pool(store.blobs.find_unreferenced_digests, digests.known, age_s)
        garbage = await self._cluster.register_copies_and_return_unknown(
            [digest for digest in unreferenced if digest in stored], store.peer
        )
        deleted = set(await store.run_in_disk_pool(store.blobs.collect_garbage, garbage, age_s))
        if deleted or missing or unregistered:
            log.info("event=files_listed deleted=%d missing=%d found=%d", len(deleted), len(missing), len(unregistered))

    async def _move_foreign_files_to_orphans(self, unlisted: Sequence[str]) -> None:
        """Turn the unlisted files of other clusters into orphans. The remaining files then belong to this cluster."""
        store, ownership, cluster_id = self._store, self._ownership, self._cluster.cluster_id
        foreign = await store.run_in_disk_pool(ownership.find_digests_of_other_clusters, unlisted, cluster_id)
        if orphans := await self._cluster.register_copies_and_return_unknown(sorted(foreign), store.peer):
            async with self._orphans_lock:
                await store.run_in_disk_pool(ownership.move_to_orphans, orphans)
                self._orphans = self._orphans.union(orphans)
        if await store.run_in_disk_pool(ownership.read_owner) != cluster_id:
            await store.run_in_disk_pool(ownership.set_owner, cluster_id)
        self.is_owned = True

    async def restore_orphans_known_to_cluster(self) -> None:
        """Move orphans that the cluster now lists back into the store. Raises ReplicaError and OSError."""
        store = self._store
        async with self._orphans_lock:
            listed = await self._cluster.find_registered_digests(self._orphans) if self._orphans else set()
            if not listed:
                return
            await store.run_in_disk_pool(self._ownership.restore_orphans, listed)
            self._orphans = self._orphans - listed
        await store.run_in_disk_pool(store.blobs.measure_used_bytes)
        await self._replica.propose_all([AddHolder(digest, store.peer) for digest in sorted(listed)])

    async def write_metadata(self, digests: Sequence[str] = ()) -> None:
        """Update the metadata of the given files and of newly stored files. Raises ReplicaError."""
        blobs = self._store.blobs
        records = await self._cluster.read_metadata([*digests, *blobs.awaiting_metadata.copy()])
        blobs.mark_as_listed(records.keys())

        def write_changed_records() -> None:
            for digest, record in records.items():
                fingerprint = hash(metadata.encode_artifact_metadata(record))
                if digest in blobs.awaiting_metadata or self._metadata_hashes.get(digest) != fingerprint:
                    self._ownership.write_metadata(digest, record)
                    self._metadata_hashes[digest] = fingerprint
                    blobs.awaiting_metadata.discard(digest)

        try:
            if records:
                await self._store.run_in_disk_pool(write_changed_records)
        except OSError as error:
            # Do not raise: on a full disk, the deletions that follow must still run.
            self._fail(f"cannot write artifact metadata: {diagnose_error(blobs.root, error)}")

    async def list_orphans(self) -> set[str]:
        """Return the digests of the orphans in this node's store. Raises ReplicaError."""
        return await self._cluster.find_unregistered_digests(self._orphans)

    async def describe_orphans(self, digests: Sequence[str]) -> list[OrphanedCopy]:
        """Read the metadata of orphans. Raises OSError."""
        return await self._store.run_in_disk_pool(self._ownership.describe_orphans, digests)

    async def purge_orphans(self, digests: Sequence[str]) -> list[str]:
        """Delete the orphans among `digests` and return their digests. Raises ReplicaError and OSError."""
        store = self._store
        async with self._orphans_lock:
            orphans = await self._cluster.register_copies_and_return_unknown(
                [d for d in digests if d in self._orphans], store.peer
            )
            await store.run_in_disk_pool(self._ownership.delete_orphans, orphans)
            self._orphans = self._orphans.difference(orphans)
        self._check_now()
        return orphans

"""Reports, lists and purges orphans (files of other clusters) in a node's store and in its bucket."""

from __future__ import annotations

import logging
from collections.abc import Iterable, Mapping, Sequence
from typing import Protocol

from executors.agent.artifacts.bucket_audit import BucketAudit
from executors.agent.artifacts.cluster_files import ClusterArtifactQueries
from executors.agent.artifacts.inventory import ArtifactInventory
from executors.agent.replica_client import ReplicaClient
from executors.storage.metadata import ArtifactMetadata, OrphanedCopy
from statemachine.commands.orphans import MAX_REPORTED_CONFIGS, ReportOrphanedStates, ReportOrphans
from statemachine.schema.artifacts import TRAINING_STATE
from statemachine.state import State

log = logging.getLogger(__name__)

#: Number of orphans whose metadata is read at a time. An error discards only the current batch.
METADATA_BATCH = 200


class OrphanedFileStore(Protocol):
    """A node's store or a bucket that may contain orphans. Methods can raise BlobError, ReplicaError and OSError."""

    name: str
    #: ID of the other cluster that owns this store or bucket, or empty.
    other_owner: str

    async def list_orphans(self) -> set[str]: ...

    async def describe_orphans(self, digests: Sequence[str]) -> list[OrphanedCopy]: ...

    async def purge_orphans(self, digests: Sequence[str]) -> list[str]: ...


def build_orphaned_states_report(
    state: State, node: str, orphans: Iterable[ArtifactMetadata]
) -> ReportOrphanedStates | None:
    """Return the command that reports the training states among a node's orphans, or None if the cluster knows them."""
    if node not in state.peers:
        return None
    files = (orphan.artifact for orphan in orphans if orphan.artifact is not None)
    configs = sorted({file.config for file in files if file.kind == TRAINING_STATE and file.config})
    report = ReportOrphanedStates(node, tuple(configs[:MAX_REPORTED_CONFIGS]))
    reported_configs = (state.cluster.orphaned_states or {}).get(node)
    # An empty entry means that the node has yet to report, and a node without orphaned states has no entry.
    is_current = reported_configs == report.configs if report.configs else reported_configs is None
    return None if is_current else report


class NodeOrphanTracker:
    """Tracks the orphans in a node's store and bucket. Use it from a single event loop."""

    def __init__(
        self,
        peer: str,
        replica: ReplicaClient,
        cluster: ClusterArtifactQueries,
        inventory: ArtifactInventory,
        bucket: BucketAudit | None,
    ) -> None:
        self._peer = peer
        self._replica = replica
        self._cluster = cluster
        self._inventory = inventory
        self.bucket = bucket
        #: Number of orphans in each store or bucket, as of the last report.
        self.counts: dict[str, int] = {}
        #: By holder and digest, the orphans whose metadata has been read. Only training states keep their metadata.
        self._examined: dict[str, dict[str, ArtifactMetadata | None]] = {}

    def get_scanned_stores(self) -> dict[str, OrphanedFileStore]:
        """Return the store and bucket, by name, once this node has scanned them for orphans."""
        holders: list[OrphanedFileStore] = [self._inventory] if self._inventory.is_owned else []
        if self.bucket is not None and self.bucket.contents is not None:
            holders.append(self.bucket)
        return {holder.name: holder for holder in holders}

    async def report_orphans(self) -> None:
        """Update the orphans in the cluster state if they have changed. Raises BlobError, ReplicaError and OSError."""
        orphans = {holder: await holder.list_orphans() for holder in self.get_scanned_stores().values()}
        await self._report_orphan_counts({holder.name: len(digests) for holder, digests in orphans.items() if digests})
        # A report ends the wait after a restore, so it must not omit a store or a bucket that could not be listed.
        if self._has_scanned_all_stores():
            await self._report_orphaned_training_states(orphans)

    def _has_scanned_all_stores(self) -> bool:
        has_bucket_failed = self.bucket is not None and self.bucket.contents is None and bool(self.bucket.last_error)
        return self._inventory.is_owned and not has_bucket_failed

    async def _report_orphaned_training_states(self, orphans: Mapping[OrphanedFileStore, set[str]]) -> None:
        states: list[ArtifactMetadata] = []
        for holder, digests in orphans.items():
            states += await self._find_orphaned_training_states(holder, digests)
        if report := await self._cluster.read(lambda state: build_orphaned_states_report(state, self._peer, states)):
            await self._replica.propose([report])

    async def _find_orphaned_training_states(
        self, holder: OrphanedFileStore, digests: set[str]
    ) -> list[ArtifactMetadata]:
        """Return the metadata of the training states among a holder's orphans. Each file's metadata is read once."""
        previous = self._examined.get(holder.name, {})
        examined = {digest: record for digest, record in previous.items() if digest in digests}
        self._examined[holder.name] = examined
        new_digests = sorted(digests - examined.keys())
        for start in range(0, len(new_digests), METADATA_BATCH):
            for orphan in await holder.describe_orphans(new_digests[start : start + METADATA_BATCH]):
                artifact = orphan.metadata.artifact
                is_state = artifact is not None and artifact.kind == TRAINING_STATE
                examined[orphan.digest] = orphan.metadata if is_state else None
        return [record for record in examined.values() if record is not None]

    async def _report_orphan_counts(self, counts: dict[str, int]) -> None:
        if self.bucket is not None and self.bucket.contents is None and self.bucket.last_error:
            # A bucket that cannot be listed still has the orphans that this node reported before its restart.
            node = await self._cluster.read(lambda state: state.peers.get(self._peer))
            if node is not None and node.orphans and self.bucket.name in node.orphans:
                counts[self.bucket.name] = node.orphans[self.bucket.name]
        for name, count in counts.items():
            if count > self.counts.get(name, 0):
                log.warning("event=orphans_kept holder=%s files=%d", name, count)
        self.counts = counts

        def are_reported_counts_outdated(state: State) -> bool:
            peer = state.peers.get(self._peer)
            return peer is not None and (peer.orphans or {}) != counts

        if await self._cluster.read(are_reported_counts_outdated):
            await self._replica.propose([ReportOrphans(self._peer, counts)])

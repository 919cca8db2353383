"""Reports, lists and purges orphans (files of other clusters) in a node's store and in its bucket."""

from __future__ import annotations

import logging
from collections.abc import Sequence
from typing import Protocol

from executors.agent.artifacts.bucket_audit import BucketAudit
from executors.agent.artifacts.cluster_files import ClusterArtifactQueries
from executors.agent.artifacts.eviction import ArtifactInventory
from executors.agent.context import AgentContext
from executors.storage.metadata import OrphanedCopy
from statemachine.artifacts.orphans import LEVEL
from statemachine.commands.orphans import ReportOrphans
from statemachine.state import State

log = logging.getLogger(__name__)


class OrphanHolder(Protocol):
    """A node's store or a bucket that may contain orphans. Methods can raise BlobError, ReplicaError and OSError."""

    name: str
    #: ID of the other cluster that owns this store or bucket, or empty.
    other_owner: str

    async def orphans(self) -> set[str]: ...

    async def describe(self, digests: Sequence[str]) -> list[OrphanedCopy]: ...

    async def purge(self, digests: Sequence[str]) -> list[str]: ...


class NodeOrphanTracker:
    """Tracks the orphans in a node's store and bucket. Use it from a single event loop."""

    def __init__(
        self,
        context: AgentContext,
        cluster: ClusterArtifactQueries,
        inventory: ArtifactInventory,
        bucket: BucketAudit | None,
    ) -> None:
        self._context = context
        self._cluster = cluster
        self._inventory = inventory
        self.bucket = bucket
        #: Number of orphans in each store or bucket, as of the last report.
        self.counts: dict[str, int] = {}

    def holders(self) -> dict[str, OrphanHolder]:
        """Return the store and bucket, by name, once this node has scanned them for orphans."""
        holders: list[OrphanHolder] = [self._inventory] if self._inventory.is_owned else []
        if self.bucket is not None and self.bucket.contents is not None:
            holders.append(self.bucket)
        return {holder.name: holder for holder in holders}

    async def report(self) -> None:
        """Update the orphan counts in the cluster state if they have changed. Raises ReplicaError."""
        counts = {name: count for name, holder in self.holders().items() if (count := len(await holder.orphans()))}
        for name, count in counts.items():
            if count > self.counts.get(name, 0):
                log.warning("event=orphans_kept holder=%s files=%d", name, count)
        self.counts = counts

        def is_outdated(state: State) -> bool:
            peer = state.peers.get(self._context.peer)
            return state.cluster.feature_level >= LEVEL and peer is not None and (peer.orphans or {}) != counts

        if await self._cluster.read(is_outdated):
            await self._context.propose([ReportOrphans(self._context.peer, counts)])

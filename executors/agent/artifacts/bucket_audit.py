"""Audits a bucket against the cluster state to find missing files, garbage, outdated metadata and orphans.

An orphan is a file that another cluster stored and that this cluster does not list. Only the first node with access to
the bucket runs the audit.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Sequence
from functools import partial

from executors.agent.artifacts.cluster_files import ClusterArtifactQueries
from executors.agent.artifacts.inventory import read_artifact_digests
from executors.agent.artifacts.node_store import NodeStore
from executors.agent.replica_client import ReplicaClient
from executors.backoff import Backoff
from executors.machine.host import Clock
from executors.storage.bucket_contents import BucketContents
from executors.storage.errors import BlobError
from executors.storage.fetch import ObjectStore
from executors.storage.limits import PeerBackoff
from executors.storage.metadata import ArtifactMetadata, OrphanedCopy
from statemachine.commands.artifacts import DropHolder
from statemachine.replica import ReplicaError
from statemachine.state import State
from statemachine.work import availability

log = logging.getLogger(__name__)

#: Age at which an object is deleted if this cluster stored it but the cluster state does not list it.
UNKNOWN_OBJECT_AGE_S = 86_400.0
#: Backoff between retries of a failed audit.
AUDIT_BACKOFF = Backoff(first_s=60.0, max_s=3600.0)
CONCURRENT_REQUESTS = 16


class BucketAudit:
    """Periodically audits one bucket. Use it from a single event loop."""

    def __init__(
        self,
        store: NodeStore,
        replica: ReplicaClient,
        clock: Clock,
        object_store: ObjectStore,
        cluster: ClusterArtifactQueries,
    ) -> None:
        self._store = store
        self._replica = replica
        self._clock = clock
        self._object_store = object_store
        self._cluster = cluster
        self.name = object_store.name
        #: ID of the other cluster that owned the bucket at the last audit, or empty.
        self.other_owner = ""
        #: Whether `run_if_due` has work that should not wait for the next replication plan.
        self.is_requested = False
        #: Error message of the last audit, or empty if the audit succeeded.
        self.last_error = ""
        #: The last bucket listing. None before the first audit and on nodes that do not audit.
        self.contents: BucketContents | None = None
        self._orphans: set[str] = set()
        #: Model metadata that this process last wrote to the bucket, by digest.
        self._models: dict[str, ArtifactMetadata] = {}
        self._audited_s = float("-inf")
        self._retries = PeerBackoff(self._clock.boot_s, backoff=AUDIT_BACKOFF)

    async def run_if_due(self, every_s: float, *, skip_backoff: bool) -> None:
        """Update metadata, and audit the bucket every `every_s` seconds, or after the backoff of a failed audit."""
        now = self._clock.boot_s()
        self.is_requested = False
        if skip_backoff:
            self._retries.clear()
        if not await self._cluster.read(self._is_this_node_the_auditor):
            self.contents = None
            self._orphans = set()
            self.last_error = ""
            self._audited_s = float("-inf")
            return
        if self._retries.remaining_backoff_s(self.name):
            return
        try:
            if now - self._audited_s >= every_s:
                await self._audit_bucket()
                self._audited_s = now
            await self._update_metadata()
        except (BlobError, ReplicaError, OSError) as error:
            self._retries.record_failure(self.name)
            self.last_error = f"the audit of bucket {self.name} failed and will be retried within an hour: {error}"
            retry_s = self._retries.remaining_backoff_s(self.name)
            log.warning("event=audit_waits store=%s retry_s=%.0f error=%s", self.name, retry_s, error)
            return
        self._retries.record_success(self.name)
        self.last_error = ""

    def _is_this_node_the_auditor(self, state: State) -> bool:
        nodes = sorted(availability.nodes_with_object_store_access(state, self.name), key=lambda peer: peer.draining)
        return bool(nodes) and nodes[0].peer == self._store.peer

    async def _audit_bucket(self) -> None:
        # Read the cluster state before listing the bucket, because a file is uploaded before it is reported.
        digests = await self._cluster.read(partial(read_artifact_digests, holder=self.name))
        contents = await self._object_store.list_contents()
        unlisted = contents.files.keys() - digests.known
        self.contents = contents
        self._orphans = {digest for digest in unlisted if not contents.belongs_to_this_cluster(digest)}
        self.other_owner = contents.owner if contents.owner != contents.cluster_id else ""
        # Report missing files first, because other nodes rely on these copies and a later deletion may fail.
        missing = sorted(digests.held - contents.files.keys())
        await self._replica.propose_all([DropHolder(digest, self.name) for digest in missing])
        await self._object_store.verify_owned_by_this_cluster()
        await self._write_metadata(
            [d for d in contents.files if d in digests.known and not contents.has_metadata_from_this_cluster(d)]
        )
        expired = [d for d in sorted(unlisted - self._orphans) if contents.files[d].age_s >= UNKNOWN_OBJECT_AGE_S]
        garbage = await self._cluster.register_copies_and_return_unknown(expired, self.name)
        # Metadata is written before its file, so a failed upload leaves metadata without a file.
        leftovers = [d for d in contents.find_metadata_without_file(UNKNOWN_OBJECT_AGE_S) if d not in digests.known]
        await self._delete_objects([*garbage, *leftovers], contents)
        if contents.inherited and not self._orphans:
            await self._object_store.mark_no_foreign_files_remain()
        log.info(
            "event=store_listed store=%s files=%d deleted=%d missing=%d orphans=%d",
            *(self.name, len(contents.files), len(garbage), len(missing), len(self._orphans)),
        )

    async def _update_metadata(self) -> None:
        """Take ownership of orphans that the cluster now lists, and record changes in the status of models."""
        listed = await self._cluster.find_registered_digests(self._orphans)
        await self._write_metadata(sorted(listed))
        self._stop_tracking_orphans(listed)
        models = await self._cluster.read_metadata(await self._cluster.list_model_digests_stored_by(self.name))
        changed_records = [record for digest, record in models.items() if self._models.get(digest) != record]
        await _send_concurrent_requests(self._object_store.put_metadata, changed_records)
        self._models = models

    async def _write_metadata(self, digests: Sequence[str]) -> None:
        records = await self._cluster.read_metadata(digests)
        await _send_concurrent_requests(self._object_store.put_metadata, list(records.values()))

    async def _delete_objects(self, digests: Sequence[str], contents: BucketContents) -> None:
        await _send_concurrent_requests(
            lambda digest: self._object_store.delete(digest, contents.metadata.get(digest, ())), digests
        )

    def _stop_tracking_orphans(self, digests: set[str]) -> None:
        if digests:
            self._orphans = self._orphans - digests
            if not self._orphans:
                self._audited_s = float("-inf")  # The next audit finishes the takeover.

    async def list_orphans(self) -> set[str]:
        """Return the digests of the orphans that the last audit found. Raises ReplicaError."""
        return await self._cluster.find_unregistered_digests(self._orphans)

    async def describe_orphans(self, digests: Sequence[str]) -> list[OrphanedCopy]:
        """Read the metadata of orphans. Raises BlobError."""
        contents = self.contents
        if not contents:
            return []
        return await _send_concurrent_requests(partial(self._object_store.read_orphan_metadata, contents), digests)

    async def purge_orphans(self, digests: Sequence[str]) -> list[str]:
        """Delete the orphans among `digests` and return their digests. Raises BlobError and ReplicaError."""
        contents = self.contents
        if contents is None:
            return []
        await self._object_store.verify_owned_by_this_cluster()
        orphans = await self._cluster.register_copies_and_return_unknown(
            [digest for digest in digests if digest in self._orphans], self.name
        )
        await self._delete_objects(orphans, contents)
        self._stop_tracking_orphans(set(orphans))
        return orphans

    async def take_over_bucket(self) -> None:
        """Make this cluster the owner of the bucket, and audit it at the next check. Raises BlobError."""
        await self._object_store.claim_store_for_this_cluster()
        self._retries.clear()
        self._audited_s = float("-inf")
        self.other_owner = ""
        self.is_requested = True
        self._store.transfers.backoff.record_success(self.name)


async def _send_concurrent_requests[T, R](request: Callable[[T], Awaitable[R]], items: Sequence[T]) -> list[R]:
    """Send one request per item, in concurrent batches. Raise the first error."""
    results: list[R] = []
    for start in range(0, len(items), CONCURRENT_REQUESTS):
        results += await asyncio.gather(*map(request, items[start : start + CONCURRENT_REQUESTS]))
    return results

"""Verifies a node's files and uploads them to the object store."""

from __future__ import annotations

import logging
from collections.abc import Callable

from executors.agent.artifacts.cluster_files import ClusterArtifactQueries
from executors.agent.artifacts.node_store import NodeStore
from executors.agent.artifacts.scrubbing import ChecksumScrubber
from executors.agent.replica_client import ReplicaClient
from executors.storage.active_uploads import ActiveUpload
from executors.storage.errors import BlobError
from executors.storage.fetch import ObjectStore
from executors.storage.metadata import ArtifactMetadata
from statemachine.artifacts.replication import PlannedCopy
from statemachine.commands.artifacts import AddHolder

log = logging.getLogger(__name__)


class ObjectStoreUploader:
    """Uploads the files that the replication plan assigns to the object store through this node."""

    def __init__(
        self,
        store: NodeStore,
        replica: ReplicaClient,
        object_store: ObjectStore,
        cluster: ClusterArtifactQueries,
        scrubber: ChecksumScrubber,
        fail: Callable[[str], None],
    ) -> None:
        """Create the uploader. `fail` is called with each error message."""
        self._store = store
        self._replica = replica
        self._object_store = object_store
        self._cluster = cluster
        self._scrubber = scrubber
        self._fail = fail
        self._transfers = store.transfers
        #: Number of files that this node has uploaded.
        self.stored = 0

    def can_upload_to(self, store: str) -> bool:
        """Return whether this node can access the object store and is not backing off after a failure."""
        return self._object_store.name == store and not self._transfers.backoff.remaining_backoff_s(store)

    async def verify_and_upload(self, copy: PlannedCopy) -> bool:
        """Verify a local file and upload it. Return whether the upload succeeded."""
        name = self._object_store.name
        with (
            self._store.blobs.pin_files([copy.digest]),
            self._transfers.active_uploads.track_upload(copy.digest, name) as upload,
        ):
            try:
                path = self._store.blobs.path_for_digest(copy.digest)
                if await self._scrubber.compute_file_digest(path) != copy.digest:
                    await self._scrubber.replace_bad_copy(copy.digest)
                    return False
                record = (await self._cluster.read_metadata([copy.digest])).get(copy.digest)
                if record is None:
                    return False  # The cluster has deleted the file.
                await upload_to_bucket(self._store, record, upload)
            except FileNotFoundError:
                return False  # The file was evicted in the meantime.
            except BlobError as error:
                self._fail(str(error))
                return False
        await self._replica.propose([AddHolder(copy.digest, name)])
        self.stored += 1
        return True


async def upload_to_bucket(store: NodeStore, record: ArtifactMetadata, upload: ActiveUpload) -> None:
    """Upload a pinned and verified file to this node's object store. Raises BlobError and OSError."""
    transfers, object_store = store.transfers, store.transfers.object_store
    assert object_store is not None
    assert record.artifact is not None
    digest, size_bytes = record.artifact.digest, record.artifact.size_bytes
    try:
        # Write the metadata first, so that the bucket never contains a file of unknown origin.
        await object_store.put_metadata(record)
        await object_store.put(digest, store.blobs.path_for_digest(digest), upload.record_position, transfers.limiter)
    except BlobError as error:
        transfers.backoff.record_failure(object_store.name)
        # A bucket or its proxy may refuse only large files, so a smaller upload does not prove a recovery.
        transfers.upload_failures.record_failure(object_store.name, str(error), transfers.clock_s(), size_bytes)
        log.warning("event=store_waits digest=%s store=%s error=%s", digest, object_store.name, error)
        raise
    transfers.backoff.record_success(object_store.name)
    transfers.upload_failures.record_success(object_store.name, size_bytes)

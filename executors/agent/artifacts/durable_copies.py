"""Uploads the files that must outlast this node to a storage node or a voter."""

from __future__ import annotations

from functools import partial

from executors.agent.artifacts.node_store import NodeStore
from executors.agent.replica_client import ReplicaClient
from executors.storage.upload import Uploader, UploadFailed
from statemachine.artifacts import last_copies
from statemachine.artifacts.replication import PlannedCopy


async def upload_to_durable_node(store: NodeStore, replica: ReplicaClient, digest: str) -> None:
    """Upload a registered file to the first node that accepts it. Raises UploadFailed, ReplicaError and OSError."""
    targets = await replica.read(partial(last_copies.list_permanent_nodes_to_upload_to, digest=digest))
    targets = [peer for peer in targets if peer.peer != store.peer]
    targets.sort(key=lambda peer: store.transfers.backoff.remaining_backoff_s(peer.peer) > 0)
    errors = []
    with store.blobs.pin_files([digest]):
        if await store.run_in_disk_pool(store.blobs.path, digest) is None:
            return  # The cluster lists a copy from an earlier disk of this node.
        for target in targets:
            try:
                await push_file_to_node(store, digest, target.peer, target.address)
            except UploadFailed as error:
                errors.append(str(error))
            else:
                return
    raise UploadFailed(f"no storage node or voter accepted the upload: {'; '.join(errors) or 'none is alive'}")


async def push_file_to_node(
    store: NodeStore, digest: str, target: str, address: str, *, staged: bool = False, is_new: bool = False
) -> None:
    """Upload a pinned file. `Uploader.send` describes the options. Raises UploadFailed and OSError."""
    path = store.blobs.path_for_digest(digest)
    size_bytes = (await store.run_in_disk_pool(path.stat)).st_size
    copy = PlannedCopy(digest, size_bytes, "", target, address, sources=())
    # This machine can disappear at any time, and the target's own download may have a low bandwidth limit.
    await Uploader(store.transfers).send(path, copy, staged=staged, wait_for_fetch=False, is_new=is_new)

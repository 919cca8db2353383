"""Uploads the files that must outlast this node to another node."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial

from executors.agent.artifacts.node_store import NodeStore
from executors.agent.replica_client import ReplicaClient
from executors.storage.upload import Uploader, UploadFailed
from statemachine.artifacts import last_copies
from statemachine.artifacts.replication import PlannedCopy
from statemachine.schema.peers import Peer


async def upload_to_durable_node(store: NodeStore, replica: ReplicaClient, digest: str) -> None:
    """Upload a registered file to the first node that accepts it. Raises UploadFailed, ReplicaError and OSError."""
    targets = await replica.read(partial(last_copies.list_permanent_nodes_to_upload_to, digest=digest))
    targets = [peer for peer in targets if peer.peer != store.peer]
    targets.sort(key=lambda peer: store.transfers.backoff.remaining_backoff_s(peer.peer) > 0)
    if not targets and await store.run_in_disk_pool(store.blobs.path, digest) is not None:
        raise UploadFailed("no storage node or voter accepted the upload: none is alive")
    await upload_to_first_accepting_node(store, digest, targets, is_urgent=True)


async def upload_to_first_accepting_node(
    store: NodeStore, digest: str, targets: Sequence[Peer], *, is_urgent: bool
) -> None:
    """Upload a registered file to one of the targets, if there are any. Raises UploadFailed and OSError."""
    errors = []
    with store.blobs.pin_files([digest]):
        if await store.run_in_disk_pool(store.blobs.path, digest) is None:
            return  # The file was evicted because another node has it, or the copy was on an earlier disk.
        for target in targets:
            try:
                await push_file_to_node(store, digest, target.peer, target.address, is_urgent=is_urgent)
            except UploadFailed as error:
                errors.append(str(error))
            else:
                return
    if errors:
        raise UploadFailed(f"no other node accepted the upload: {'; '.join(errors)}")


async def push_file_to_node(
    store: NodeStore,
    digest: str,
    target: str,
    address: str,
    *,
    is_urgent: bool = True,
    staged: bool = False,
    is_new: bool = False,
) -> None:
    """Upload a pinned file. `Uploader.send` describes `staged` and `is_new`. Raises UploadFailed and OSError.

    An urgent upload waits neither for the files that jobs need nor for the target's own download, which may have a low
    bandwidth limit, because this machine can disappear at any time.
    """
    path = store.blobs.path_for_digest(digest)
    size_bytes = (await store.run_in_disk_pool(path.stat)).st_size
    copy = PlannedCopy(digest, size_bytes, "", target, address, sources=())
    uploader = Uploader(store.transfers, None if is_urgent else store.copy_queue.yield_to_awaited_files)
    await uploader.send(path, copy, staged=staged, wait_for_fetch=not is_urgent, is_new=is_new)

"""Uploads the files of an ephemeral node to a storage node or a voter."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Sequence
from functools import partial

from executors.agent.artifacts.node_store import NodeStore
from executors.agent.replica_client import ReplicaClient
from executors.backoff import Backoff
from executors.storage.upload import Uploader, UploadFailed
from statemachine.artifacts import last_copies
from statemachine.artifacts.replication import PlannedCopy
from statemachine.replica import ReplicaError

log = logging.getLogger(__name__)

#: Total pause between failed uploads of a job's outputs after which the job fails. Transfer time does not count.
MAX_STAGING_WAIT_S = 600.0


async def upload_to_durable_node(
    store: NodeStore, replica: ReplicaClient, digest: str, *, staged: bool = False
) -> None:
    """Upload a file to the first node that accepts it. `staged` means that the cluster does not list the file yet.

    Raises UploadFailed, ReplicaError and OSError.
    """
    targets = await replica.read(partial(last_copies.list_permanent_nodes_to_upload_to, digest=digest))
    targets.sort(key=lambda peer: store.transfers.backoff.remaining_backoff_s(peer.peer) > 0)
    errors = []
    with store.blobs.pin_files([digest]):
        path = await store.run_in_disk_pool(store.blobs.path, digest)
        if path is None:
            return  # The cluster lists a copy from an earlier disk of this node.
        size_bytes = (await store.run_in_disk_pool(path.stat)).st_size
        for target in targets:
            copy = PlannedCopy(digest, size_bytes, "", target.peer, target.address, sources=())
            try:
                # This machine can disappear at any time, and the target's own download may have a low bandwidth limit.
                await Uploader(store.transfers).send(path, copy, staged=staged, wait_for_fetch=False)
            except UploadFailed as error:
                errors.append(str(error))
            else:
                return
    raise UploadFailed(f"no storage node or voter accepted the upload: {'; '.join(errors) or 'none is alive'}")


async def upload_outputs_before_reporting(store: NodeStore, replica: ReplicaClient, digests: Sequence[str]) -> None:
    """Upload a job's outputs before its result is reported, so that a counted result survives the loss of this disk.

    Raises UploadFailed if the uploads keep failing.
    """
    waited_s = 0.0
    for pause_s in Backoff(0.2, 5.0).retry_delays():
        try:
            # Each attempt checks all files again, because a node deletes files that the cluster does not list in time.
            for digest in digests:
                await upload_to_durable_node(store, replica, digest, staged=True)
            return
        except (UploadFailed, ReplicaError, OSError) as error:
            if waited_s >= MAX_STAGING_WAIT_S:
                raise UploadFailed(str(error)) from error
            log.info("event=send_waits digest=%s error=%s", digest, error)
        await asyncio.sleep(pause_s)
        waited_s += pause_s

"""Routes for the artifacts on each node, their missing copies, and orphans: stored files from another cluster."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

from executors.agent.artifacts.object_store import StoreMisconfigured
from executors.agent.artifacts.orphans import OrphanedFileStore
from executors.storage.errors import BlobError
from ringrift_cluster.api.call import RequestContext
from ringrift_cluster.api.dependencies import READ
from ringrift_cluster.api.openapi import declare_error_codes
from ringrift_cluster.api.reads import read_state, read_state_per_key, split_into_chunks
from ringrift_cluster.api.router import Router
from ringrift_cluster.api.writes import commit_commands, record_audit_event
from ringrift_cluster.operations.artifacts.listings import build_file_page, get_cluster_manifest
from ringrift_cluster.operations.artifacts.replication import build_sync_status
from ringrift_cluster.protocol.artifacts import (
    NodeFiles,
    SyncStatus,
    SyncStatusQuery,
)
from ringrift_cluster.protocol.base import Cursor, Outcomes
from ringrift_cluster.protocol.orphans import (
    PAGE_FILES,
    BucketClaim,
    ClaimedBucket,
    OrphanPage,
    OrphanPurge,
    OrphanQuery,
    OrphanRegistration,
    PurgedOrphans,
)
from ringrift_cluster.protocol.problems import Problem
from statemachine.artifacts.shortfall import combine_shortfalls, measure_shortfall
from statemachine.errors import Code
from statemachine.replica import caller_authorization

router = Router("sync")
router.add_reads({"/manifest": get_cluster_manifest})

#: Number of artifacts that are checked for missing copies at a time, so that Raft entries are applied in between.
FILES_PER_CHUNK = 1_000


@router.get("/data_manifest", dependencies=[READ])
async def list_local_files(call: RequestContext, query: Cursor) -> NodeFiles:
    """List the artifacts on this node."""
    return await list_node_files(call, call.services.replica.status().node_id, query)


@router.get("/manifest/{peer_id:any}", dependencies=[READ])
async def list_node_files(call: RequestContext, peer_id: str, query: Cursor) -> NodeFiles:
    """List the artifacts on a node or in an object store.

    Specify an object store by its name, `store:...`.
    """
    own_node_id = call.services.replica.status().node_id
    return await read_state(call, lambda state: build_file_page(state, peer_id, query, own_node_id), query)


@router.get("/sync/status", dependencies=[READ])
async def get_sync_status(call: RequestContext, query: SyncStatusQuery) -> SyncStatus:
    """Get the artifact replication status.

    The state and the totals cover all artifacts. The lists cover up to 1,000 of the artifacts that lack copies: the
    lost ones, and then the newest. `node` describes this node's current activity.
    """
    services = call.services
    node_id, storage_status = services.replica.status().node_id, services.files.read_storage_status()
    parts = await read_state_per_key(
        call,
        lambda state: split_into_chunks(list(reversed(state.artifacts)), FILES_PER_CHUNK),
        measure_shortfall,
        query,
    )
    shortfall = combine_shortfalls(parts)
    return await read_state(
        call, lambda state: build_sync_status(state, shortfall, query.after, node_id, storage_status)
    )


@router.get("/sync/orphans", dependencies=[READ], responses=declare_error_codes("unreachable"))
async def list_orphaned_files(call: RequestContext, query: OrphanQuery) -> OrphanPage:
    """List the files from other clusters that this node stores.

    Use `POST /relay/forward` to query another node. To list a bucket, query the node that audits it.
    """
    holder = _find_local_store_by_name(call, query.holder or call.services.replica.status().node_id)
    if holder is None:
        return OrphanPage(examined=False)
    digests = sorted(digest for digest in await holder.list_orphans() if digest > query.after)
    with _translate_bucket_errors():
        page = await holder.describe_orphans(digests[:PAGE_FILES])
    return OrphanPage(True, page, digests[PAGE_FILES - 1] if len(digests) > PAGE_FILES else "", holder.other_owner)


@router.write
async def register_orphaned_files(call: RequestContext, body: OrphanRegistration) -> Outcomes:
    return await commit_commands(call, body.to_commands())


@router.write
async def purge_orphaned_files(call: RequestContext, body: OrphanPurge) -> PurgedOrphans:
    holder = _find_local_store_by_name(call, body.holder)
    if holder is None:
        raise Problem(Code.NOT_FOUND, f"this node manages no orphaned files for {body.holder!r}; see GET /sync/orphans")
    await record_audit_event(call, "purge orphans", body.holder)
    # The node uses its own token, not the caller's, to verify that the files are unregistered.
    caller_authorization.set("")
    with _translate_bucket_errors():
        return PurgedOrphans(await holder.purge_orphans(body.digests))


@router.write
async def claim_bucket(call: RequestContext, body: BucketClaim) -> ClaimedBucket:
    storage = call.services.files.storage()
    bucket = storage.orphans.bucket if storage is not None else None
    if bucket is None or bucket.name != body.holder:
        raise Problem(Code.NOT_FOUND, f"this node has no access to {body.holder!r}; check its `object_store` setting")
    await record_audit_event(call, "claim bucket", body.holder)
    with _translate_bucket_errors():
        await bucket.take_over_bucket()
    return ClaimedBucket(body.holder)


def _find_local_store_by_name(call: RequestContext, name: str) -> OrphanedFileStore | None:
    storage = call.services.files.storage()
    return storage.orphans.get_scanned_stores().get(name) if storage is not None else None


@contextmanager
def _translate_bucket_errors() -> Iterator[None]:
    try:
        yield
    except StoreMisconfigured as error:
        raise Problem(Code.CONFLICT, str(error)) from None
    except BlobError as error:
        raise Problem("unreachable", str(error)) from None

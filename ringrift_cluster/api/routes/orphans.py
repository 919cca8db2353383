"""Routes for orphans: stored files from another cluster that are not registered in this cluster."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

from executors.agent.artifacts.object_store import StoreMisconfigured
from executors.agent.artifacts.orphans import OrphanedFileStore
from executors.storage.errors import BlobError
from ringrift_cluster.api.call import RequestContext
from ringrift_cluster.api.dependencies import ADMIN, READ
from ringrift_cluster.api.openapi import declare_error_codes
from ringrift_cluster.api.router import Router
from ringrift_cluster.api.writes import commit_commands, record_audit_event
from ringrift_cluster.protocol.base import Outcomes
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
from statemachine.errors import Code
from statemachine.replica import caller_authorization

router = Router("sync")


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


@router.post("/sync/orphans/register", dependencies=[ADMIN])
async def register_orphaned_files(call: RequestContext, body: OrphanRegistration) -> Outcomes:
    """Register files from another cluster as artifacts.

    Each result is false if the file was already registered. Within seconds, the nodes that have the files restore them
    to their artifact stores.
    """
    return await commit_commands(call, body.to_commands())


@router.post("/sync/orphans/purge", dependencies=[ADMIN], responses=declare_error_codes("unreachable"))
async def purge_orphaned_files(call: RequestContext, body: OrphanPurge) -> PurgedOrphans:
    """Delete files from other clusters that are stored on this node or in its bucket.

    Files that are registered in this cluster are never deleted.
    """
    holder = _find_local_store_by_name(call, body.holder)
    if holder is None:
        raise Problem(Code.NOT_FOUND, f"this node manages no orphaned files for {body.holder!r}; see GET /sync/orphans")
    await record_audit_event(call, "purge orphans", body.holder)
    # The node uses its own token, not the caller's, to verify that the files are unregistered.
    caller_authorization.set("")
    with _translate_bucket_errors():
        return PurgedOrphans(await holder.purge_orphans(body.digests))


@router.post("/sync/bucket/claim", dependencies=[ADMIN], responses=declare_error_codes("unreachable"))
async def claim_bucket(call: RequestContext, body: BucketClaim) -> ClaimedBucket:
    """Take over this node's bucket from another cluster.

    The other cluster can no longer write to the bucket. Its files are kept as orphans unless they are registered in
    this cluster.
    """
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

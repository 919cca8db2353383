"""The routes through which a node or a client downloads or uploads many small artifacts at once."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence

import msgspec
from fastapi import Response
from starlette.types import Receive, Send
from starlette.types import Scope as AsgiScope

from executors.storage.batches import BATCH_HEADER, decode_batch, hash_batch_request, read_batch, store_intact_files
from executors.storage.reservations import NoRoom
from executors.storage.upload import QuotaExceeded
from executors.types import MAX_BATCH_BYTES, MAX_BATCH_FILES
from ringrift_cluster.api.authorizer import ANONYMOUS, is_signed_by_node
from ringrift_cluster.api.batch_relay import relay_batch
from ringrift_cluster.api.call import RequestContext
from ringrift_cluster.api.dependencies import NODE, READ
from ringrift_cluster.api.openapi import declare_binary_body, declare_error_codes, declare_response_media
from ringrift_cluster.api.router import Router
from ringrift_cluster.api.routes.artifacts import ArtifactDownloadQuery
from ringrift_cluster.api.routing import MSGPACK
from ringrift_cluster.api.writes import propose
from ringrift_cluster.protocol.artifacts import ArtifactBatch, StoredBatch
from ringrift_cluster.protocol.problems import Problem
from ringrift_cluster.relay.asgi_request import RELAYED_CALLER
from statemachine.cluster.tokens import GRANTS
from statemachine.commands.artifacts import AddHolder
from statemachine.errors import UNDECODABLE, Code
from statemachine.replica import caller_authorization
from statemachine.settings import Artifacts
from statemachine.types import Scope
from statemachine.work.project_versions import PROJECT

router = Router("artifacts")


@router.post(
    "/artifacts/batch",
    dependencies=[READ],
    responses=declare_response_media({MSGPACK.decode(): "A map from digests to contents."}, "saturated"),
)
async def download_artifact_batch(call: RequestContext, body: ArtifactBatch, query: ArtifactDownloadQuery) -> Response:
    """Download several small artifacts from this node.

    The response omits artifacts that this node does not store or that are larger than 512 KiB, and contains at most
    2 MiB of contents. Request the omitted artifacts with `GET /artifacts/{digest}`. With `bring`, the node also
    passes on the artifacts that it gets from other nodes, and stores no copy.

    A node that is already sending `artifacts.uploads_per_holder` batches returns 503 with `Retry-After`. That node
    still sends single artifacts.

    A batch that includes project code requires a token with the `node` scope. Without that scope, the response also
    omits files that the cluster does not list.
    """
    if is_signed_by_node(call) and call.header(BATCH_HEADER.encode()) != hash_batch_request(body.digests):
        raise Problem("unauthorized", "the node's signature was made for other artifacts; send a token instead")
    state = call.services.replica.live_state()
    rows = [state.artifacts.get(digest) for digest in body.digests] if state is not None else []
    # Without the cluster state, any file could be project code.
    if state is None or any(row is not None and row.kind == PROJECT for row in rows):
        call.authorize(Scope.NODE)
    digests = list(body.digests)
    if Scope.NODE not in GRANTS[call.caller.scope]:
        # A file without a row could be project code that has expired.
        digests = [row.digest for row in rows if row is not None]
    max_batches = (state.artifact_rules if state is not None else Artifacts()).uploads_per_holder
    if call.services.files.gate.active_batch_count >= max_batches:
        raise Problem(
            "saturated", f"this node has reached its limit of {max_batches} batches; retry, or download single files"
        )
    return BatchResponse(call, digests, bring=query.bring)


@router.put(
    "/artifacts/batch/contents",
    dependencies=[NODE],
    responses=declare_error_codes("no_room"),
    openapi_extra=declare_binary_body("application/octet-stream"),
)
async def upload_artifact_batch(call: RequestContext) -> StoredBatch:
    """Upload copies of several small artifacts to this node.

    The body is a MessagePack map from at most 128 digests to contents. The node ignores artifacts that are not
    registered and contents that do not match their digest. Upload those with `PUT /artifacts/{digest}`.
    """
    try:
        contents = decode_batch(await call.read_body())
    except UNDECODABLE as error:
        raise Problem(
            Code.INVALID, f"invalid batch: {error}; send a MessagePack map from digests to contents"
        ) from None
    if len(contents) > MAX_BATCH_FILES:
        raise Problem(Code.INVALID, f"the batch has {len(contents)} artifacts; send at most {MAX_BATCH_FILES}")
    files, replica = call.services.files, call.services.replica
    state = replica.live_state()
    contents = {digest: data for digest, data in contents.items() if state is not None and digest in state.artifacts}
    size_bytes = sum(map(len, contents.values()))
    try:
        await files.blobs.free_quota_for_file(size_bytes)
        files.uploads.check_quota(size_bytes)
        stored = await asyncio.to_thread(store_intact_files, files.blobs, contents)
    except (QuotaExceeded, NoRoom) as error:
        raise Problem("no_room", str(error)) from None
    # The node registers its copies under its own identity.
    call.caller = ANONYMOUS
    caller_authorization.set("")
    node = replica.status().node_id
    await propose(call, [AddHolder(digest, node) for digest in stored])
    return StoredBatch(tuple(stored))


class BatchResponse(Response):
    """Reads small files and sends them within the limits of the node's `UploadLimiter`."""

    def __init__(self, call: RequestContext, digests: Sequence[str], *, bring: bool) -> None:
        super().__init__()
        self._call = call
        self._digests = dict.fromkeys(digests)
        self._bring = bring

    async def __call__(self, scope: AsgiScope, receive: Receive, send: Send) -> None:
        files = self._call.services.files
        with files.gate.track_upload(is_batch=True):
            contents = await asyncio.to_thread(read_batch, files.blobs, self._digests)
            absent_digests = [digest for digest in self._digests if digest not in contents]
            if RELAYED_CALLER in self._call.scope and (storage := files.storage()):
                storage.awaited_files.add_requested_files(absent_digests)
            if self._bring and absent_digests:
                room_bytes = MAX_BATCH_BYTES - sum(map(len, contents.values()))
                contents |= await relay_batch(self._call, absent_digests, room_bytes)
            content_bytes = sum(map(len, contents.values()))
            body = msgspec.msgpack.encode(contents)
            del contents  # A slow client would otherwise keep two copies in memory.
            headers = [(b"content-length", b"%d" % len(body)), (b"content-type", MSGPACK)]
            await send({"type": "http.response.start", "status": 200, "headers": headers})
            offset = 0
            while piece := body[offset : offset + files.gate.choose_piece_bytes()]:
                offset += len(piece)
                await files.gate.limiter.wait_for_bandwidth(len(piece))
                await send({"type": "http.response.body", "body": piece, "more_body": offset < len(body)})
            files.gate.sent_bytes += content_bytes

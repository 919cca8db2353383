"""Routes that upload an artifact to this node, as a whole or in chunks."""

from __future__ import annotations

import asyncio
import re
from collections.abc import AsyncIterator

from executors.storage.download import write_stream_chunks
from executors.storage.errors import FileTooLarge, WrongDigest
from executors.storage.reservations import NoRoom
from executors.storage.upload import QuotaExceeded, UploadBusy, WrongUploadOffset
from ringrift_cluster.api.authorizer import ANONYMOUS, check_intended_receiver, is_signed_by_node
from ringrift_cluster.api.call import RequestContext
from ringrift_cluster.api.context import Services
from ringrift_cluster.api.dependencies import NODE
from ringrift_cluster.api.openapi import declare_binary_body, declare_error_codes
from ringrift_cluster.api.reads import read_state
from ringrift_cluster.api.router import Router
from ringrift_cluster.api.writes import commit_command
from ringrift_cluster.operations.artifacts.listings import validate_digest
from ringrift_cluster.operations.artifacts.transfers import (
    UploadQuery,
    plan_registration,
    queues_imported_games,
    validate_upload_parameters,
)
from ringrift_cluster.protocol.artifacts import (
    Received,
    Stored,
)
from ringrift_cluster.protocol.problems import ClientDisconnected, Problem
from statemachine.commands.artifacts import (
    AddHolder,
)
from statemachine.errors import Code
from statemachine.replica import caller_authorization
from statemachine.types import Scope

router = Router("artifacts")

_CONTENT_RANGE = re.compile(r"bytes ([0-9]{1,18})-([0-9]{1,18})/([0-9]{1,18})")
_SIZE_ONLY_RANGE = re.compile(r"bytes \*/([0-9]{1,18})")


@router.get("/artifacts/{digest}/upload", dependencies=[NODE], responses=declare_error_codes(Code.CONFLICT))
async def get_upload_progress(call: RequestContext, digest: str) -> Received:
    """Get the number of bytes received for an upload.

    To resume the upload from that offset, `PUT` the remaining bytes with `Content-Range`.

    A request with the header `Ringrift-Target: NODE` is rejected by every other node.
    """
    check_intended_receiver(call, call.services.replica.status().node_id)
    files = call.services.files
    validate_digest(digest)
    storage = files.storage()
    will_fetch = storage is not None and storage.will_fetch(digest)
    if not _is_registered_artifact(call.services, digest):
        # The sender of a job's output relies on a stored file instead of uploading it again.
        await asyncio.to_thread(files.blobs.keep_file_if_already_stored, digest)

    def read_progress() -> Received:
        # A download ends with a rename, so look for it before looking for the stored file.
        fetched_bytes = files.uploads.count_fetched_bytes(digest)
        if files.blobs.path(digest) is not None:
            return Received(0, True)
        received_bytes = files.uploads.count_received_bytes(digest, _get_uploader_name(call))
        return Received(received_bytes, False, fetched_bytes, will_fetch)

    return await asyncio.to_thread(read_progress)


@router.put(
    "/artifacts/{digest}",
    status_code=201,
    dependencies=[NODE],
    responses={202: {}, **declare_error_codes("digest_mismatch", "no_room", "out_of_step", Code.CONFLICT)},
    openapi_extra=declare_binary_body("application/octet-stream"),
)
async def upload_artifact(call: RequestContext, digest: str, query: UploadQuery) -> Stored | Received:
    """Upload an artifact to this node.

    The contents are verified against the digest before the artifact is registered. An `initial` model requires the
    `admin` scope, and so does a model with a `name` on a follower.

    To upload in chunks, send the chunks in order with `Content-Range: bytes FIRST-LAST/SIZE`. A 202 response reports
    the number of bytes received so far. If all bytes have been received, send `Content-Range: bytes */SIZE` without a
    body to request verification. Bytes that the node already has are skipped, so a chunk may be repeated. Partial
    uploads from different clients are stored separately.

    A request with the header `Ringrift-Target: NODE` is rejected by every other node.
    """
    validate_digest(digest)
    services = call.services
    check_intended_receiver(call, services.replica.status().node_id)
    _validate_upload_query(call, digest, query)
    if query.staged:
        # This removes a corrupt copy, which the upload then replaces.
        await asyncio.to_thread(services.files.blobs.keep_file_if_already_stored, digest)
    if services.files.blobs.path(digest) is None:
        if _parse_content_range(call) and not (query.kind or query.staged or _is_registered_artifact(services, digest)):
            # The sender's replica may be ahead of this node's, so do not guess the artifact's kind.
            raise Problem(Code.NOT_FOUND, f"this node does not know artifact {digest} yet; retry later or set `kind`")
        progress = await _receive_upload(call, digest)
        if progress is not None:
            call.status = 202
            return progress
    path = services.files.blobs.path(digest)
    if path is None:
        raise Problem("unexpected", f"artifact {digest} was stored but is missing from this node's artifact store")
    size = path.stat().st_size
    if query.staged:
        await asyncio.to_thread(services.files.blobs.keep_file_if_already_stored, digest)
        if storage := services.files.storage():
            storage.schedule_local_copy_registration(digest)
        call.status = 202
        return Received(size, True)
    node = services.replica.status().node_id
    is_queued = bool(query.games) and await read_state(call, lambda state: queues_imported_games(state, query.config))
    is_copy = _is_registered_artifact(services, digest) and not query.kind
    command = AddHolder(digest, node) if is_copy else plan_registration(digest, size, node, query, is_queued=is_queued)
    # The node registers its copy under its own identity, but a follower's token is not enough to add a model.
    if not (command.required_scope is Scope.ADMIN and call.caller.scope is Scope.ADMIN):
        call.caller = ANONYMOUS
        caller_authorization.set("")
    outcome = await commit_command(call, command)
    services.files.blobs.mark_as_listed([digest])
    return Stored(digest, size, not is_copy and bool(outcome.result), outcome.index)


def _validate_upload_query(call: RequestContext, digest: str, query: UploadQuery) -> None:
    """Raise Problem before the node receives gigabytes that it would then reject."""
    if is_signed_by_node(call):
        if query.kind:
            raise Problem("unauthorized", "a signed upload cannot register an artifact; omit `kind`, or send a token")
        if not query.staged and not _is_registered_artifact(call.services, digest):
            raise Problem(Code.NOT_FOUND, f"this node does not know artifact {digest} yet; retry later")
    validate_upload_parameters(query)
    if query.initial:
        call.authorize(Scope.ADMIN)
    is_named_model = query.kind == "model" and query.name
    if is_named_model and call.caller.scope is not Scope.ADMIN and call.services.replica.status().role == "follower":
        raise Problem(
            "forbidden",
            f"token {call.caller.name!r} has scope {call.caller.scope}, but a follower adds a model with a `name` "
            "only for scope admin; omit `name`, or upload the model to a voter",
        )


def _is_registered_artifact(services: Services, digest: str) -> bool:
    state = services.replica.live_state()
    return state is not None and digest in state.artifacts


async def _receive_upload(call: RequestContext, digest: str) -> Received | None:
    """Write the request body to the store. Return the progress if more chunks are expected. Raises Problem."""
    chunk_range = _parse_content_range(call)
    quota = call.services.limits.upload_bytes
    content_length = call.header(b"content-length")
    body_bytes = int(content_length) if content_length.isdigit() else 0
    total = chunk_range[1] if chunk_range else body_bytes
    if total > quota:
        raise Problem("too_large", f"the file is {total} bytes, which exceeds the upload limit of {quota} bytes")
    uploads = call.services.files.uploads
    try:
        if chunk_range is None:
            await _receive_complete_file(call, digest, total, quota)
            return None
        received, stored = await uploads.receive_chunk(
            digest, _get_uploader_name(call), chunk_range[0], chunk_range[1], _read_body_chunks(call)
        )
    except (QuotaExceeded, NoRoom) as error:
        raise Problem("no_room", str(error)) from None
    except UploadBusy as error:
        raise Problem("busy", str(error)) from None
    except WrongUploadOffset as error:
        raise Problem("out_of_step", str(error)) from None
    except FileTooLarge as error:
        raise Problem("too_large", str(error)) from None
    except WrongDigest as error:
        raise Problem("digest_mismatch", str(error)) from None
    if stored:
        return None
    return Received(received, False, await asyncio.to_thread(uploads.count_fetched_bytes, digest))


def _parse_content_range(call: RequestContext) -> tuple[int, int] | None:
    """Parse `Content-Range` into (chunk offset, total file size). Return None if the upload is not chunked."""
    content_range = call.header(b"content-range")
    if not content_range:
        return None
    if size_only := _SIZE_ONLY_RANGE.fullmatch(content_range):
        return int(size_only[1]), int(size_only[1])
    match = _CONTENT_RANGE.fullmatch(content_range)
    first, last, size = (int(part) for part in match.groups()) if match else (1, 0, 0)
    if not first <= last < size or str(last - first + 1) != call.header(b"content-length"):
        raise Problem(
            Code.INVALID,
            "invalid Content-Range: expected `bytes FIRST-LAST/SIZE` with a range that matches Content-Length, "
            "or `bytes */SIZE`",
        )
    return first, size


def _get_uploader_name(call: RequestContext) -> str:
    return call.caller.peer or call.caller.name


async def _read_body_chunks(call: RequestContext) -> AsyncIterator[bytes]:
    while True:
        message = await call.receive()
        if message["type"] == "http.disconnect":
            raise ClientDisconnected
        yield message.get("body", b"")
        if not message.get("more_body", False):
            return


async def _receive_complete_file(call: RequestContext, digest: str, size_bytes: int, quota: int) -> None:
    """Stream a complete file from the request body to the store. `size_bytes` is 0 if the size is unknown.

    Raises QuotaExceeded, NoRoom, FileTooLarge and WrongDigest.
    """
    files = call.services.files
    writer = await asyncio.to_thread(files.blobs.writer, quota, is_result=False)
    try:
        await files.blobs.free_quota_for_file(size_bytes, writer.path)
        files.uploads.check_quota(size_bytes, writer.path)
        await files.blobs.make_room(writer.reservation, size_bytes)
        await write_stream_chunks(_read_body_chunks(call), writer.write, asyncio.to_thread)
        await asyncio.to_thread(writer.commit, digest)
    except BaseException:
        await asyncio.to_thread(writer.abandon)
        raise

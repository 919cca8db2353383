"""Routes for artifacts, addressed by SHA-256 digest: metadata, downloads and uploads."""

from __future__ import annotations

import asyncio
import re
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Annotated

from fastapi import APIRouter
from msgspec import Meta, Struct
from starlette.responses import FileResponse
from starlette.types import Message, Receive, Send
from starlette.types import Scope as Scope_

from executors.engines.learner_checks import uses_builtin_trainer
from executors.storage.download import write_stream_chunks
from executors.storage.errors import FileTooLarge, WrongDigest
from executors.storage.fetch import SPREAD_HEADER
from executors.storage.limits import UploadLimiter
from executors.storage.reservations import NoRoom
from executors.storage.upload import TARGET_HEADER, QuotaExceeded, UploadBusy, WrongUploadOffset
from executors.storage.upload_progress import count_incoming_bytes
from executors.types import FETCHED_BYTES_HEADER
from ringrift_cluster.api.authorizer import ANONYMOUS, has_proof
from ringrift_cluster.api.call import RequestContext
from ringrift_cluster.api.context import Services
from ringrift_cluster.api.dependencies import NODE, READ, CurrentCall, CurrentState, Query
from ringrift_cluster.api.feature_levels import find_feature_level_errors
from ringrift_cluster.api.openapi import declare_binary_body, declare_error_codes, declare_response_media
from ringrift_cluster.api.reads import paginate, read_state
from ringrift_cluster.api.routes.removals import MIN_DIGITS
from ringrift_cluster.api.routing import ApiRoute
from ringrift_cluster.api.writes import commit_command
from ringrift_cluster.protocol.artifacts import (
    ArtifactFilter,
    ArtifactInfoQuery,
    ArtifactList,
    ArtifactView,
    Received,
    Stored,
)
from ringrift_cluster.protocol.base import View
from ringrift_cluster.protocol.http_ranges import drop_unsupported_range_header
from ringrift_cluster.protocol.problems import ClientDisconnected, Problem
from statemachine import queries
from statemachine.artifacts.durability import Durability
from statemachine.artifacts.needs import FileNeeds
from statemachine.cluster.tokens import GRANTS
from statemachine.commands import Command
from statemachine.commands.artifacts import (
    AddGames,
    AddHolder,
    AddInitialModel,
    AddModel,
    QueueGames,
    RegisterArtifact,
)
from statemachine.errors import Code
from statemachine.feature_levels import IMPORT_QUEUES
from statemachine.replica import Consistency, caller_authorization
from statemachine.schema.artifacts import Artifact
from statemachine.settings import Artifacts
from statemachine.state import State
from statemachine.types import HEX, MAX_COUNT, Scope
from statemachine.work import availability
from statemachine.work.project_versions import PROJECT

router = APIRouter(tags=["artifacts"], route_class=ApiRoute)

_CONTENT_RANGE = re.compile(r"bytes ([0-9]{1,18})-([0-9]{1,18})/([0-9]{1,18})")
_SIZE_ONLY_RANGE = re.compile(r"bytes \*/([0-9]{1,18})")


@router.get("/artifacts", dependencies=[READ])
def list_artifacts(state: CurrentState, query: Query[ArtifactFilter]) -> ArtifactList:
    """List artifacts, newest first."""

    def matches_query(artifact: Artifact) -> bool:
        return (
            query.kind in ("", artifact.kind)
            and query.config in ("", artifact.config)
            and (not query.peer or query.peer in artifact.holders)
        )

    artifacts, after = paginate(state.artifacts, query, matches_query)
    return ArtifactList(artifacts, len(state.artifacts), after)


def validate_digest(digest: str) -> str:
    if not re.fullmatch(HEX, digest):
        raise Problem(Code.INVALID, f"invalid digest {digest[:80]!r}: expected 64 lower-case hex digits")
    return digest


class ArtifactDownloadQuery(Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    bring: Annotated[bool, Meta(description="Fetch the artifact from other nodes if this node has no copy.")] = False


@router.get("/artifacts/{digest}/info", dependencies=[READ])
def get_artifact_info(state: CurrentState, digest: str, query: Query[ArtifactInfoQuery]) -> ArtifactView:
    """Get an artifact's metadata, the nodes that store it, and what needs it.

    The first 8 or more digits of the digest are sufficient.
    """
    artifact = _find_artifact_by_prefix(state, digest)
    # Every download starts with this request, and finding the needs reads a whole training window.
    needs = FileNeeds(state).iter_needs(artifact)
    roles = tuple(dict.fromkeys(need.role for need in needs)) if query.needs else None
    missing_copies = Durability(state).count_missing_copies(artifact)
    return ArtifactView(artifact, availability.reachable_holders(state, artifact), roles, missing_copies)


def _find_artifact_by_prefix(state: State, prefix: str) -> Artifact:
    if not re.fullmatch(f"[0-9a-f]{{{MIN_DIGITS},64}}", prefix):
        raise Problem(
            Code.INVALID, f"invalid digest {prefix[:80]!r}: expected {MIN_DIGITS} to 64 lower-case hex digits"
        )
    matches = [prefix] if prefix in state.artifacts else [key for key in state.artifacts if key.startswith(prefix)]
    if not matches:
        raise Problem(Code.NOT_FOUND, f"unknown artifact {prefix}")
    if len(matches) > 1:
        raise Problem(Code.INVALID, f"{prefix!r} matches both {matches[0]} and {matches[1]}; specify the full digest")
    return state.artifacts[matches[0]]


@router.get(
    "/artifacts/{digest}",
    dependencies=[READ],
    responses=declare_response_media(
        {"application/octet-stream": "The artifact's contents. A single `Range` and `If-Range` are supported."},
        "range_not_satisfiable",
        "saturated",
        statuses=(200, 206),
    ),
)
async def download_artifact(call: CurrentCall, digest: str, query: Query[ArtifactDownloadQuery]) -> FileResponse:
    """Download an artifact from this node.

    Use `HEAD` to check whether the node has the artifact and to get its size. The ETag is the digest, so byte ranges
    from separate requests always belong to the same contents.

    A node that has reached its transfer limit returns 503 with `Retry-After`. A request with the header
    `Ringrift-Spread: 1` is also rejected if other nodes have the artifact and this node has already sent its share of
    the copies.

    If the node has no copy but can access an object store that has one, it fetches the artifact from the store. With
    `bring`, it also fetches from other nodes. The node returns 503 until the fetch is complete, with its progress in
    the header `Ringrift-Fetched-Bytes`. While a node that accepts no connections uploads the artifact, the header has
    the progress of that upload. A 404 response has the progress of any transfer to this node in the same header.

    Downloading project code requires a token with the `node` scope; a read-only token is not sufficient. Without that
    scope, a file that the cluster does not list is not found, even if this node still stores the file.
    """
    services = call.services
    await _authorize_download(call, validate_digest(digest))
    path = await asyncio.to_thread(services.files.blobs.touch, digest)
    if path is None:
        locations = await read_state(call, lambda state: queries.resolve_input(state, "", digest))
        own_node_id = services.replica.status().node_id
        can_fetch = any(name == own_node_id for name, _ in locations.store_nodes) or (query.bring and locations.holders)
        fetched_bytes = await asyncio.to_thread(_count_arrived_bytes, services, digest)
        if can_fetch and services.files.start_fetch(digest):
            if query.bring and not fetched_bytes and services.files.query_copy_progress is not None:
                # A holder behind NAT first uploads the file to a storage node, from which this node then fetches it.
                fetched_bytes = await services.files.query_copy_progress(digest)
            detail = f"this node is still fetching artifact {digest}; retry shortly"
            raise Problem("saturated", detail, {FETCHED_BYTES_HEADER: str(fetched_bytes)})
        addresses = ", ".join(address for _, address in locations.holders or locations.store_nodes) or "no live node"
        hint = "; add `?bring=true` to fetch it through this node" if locations.holders and not query.bring else ""
        detail = f"this node has no copy of artifact {digest}; available from: {addresses}{hint}"
        raise Problem(Code.NOT_FOUND, detail, {FETCHED_BYTES_HEADER: str(fetched_bytes)})
    size = path.stat().st_size
    drop_unsupported_range_header(call.scope["headers"], size, f"the file {digest}")
    headers = {"etag": f'"{digest}"', "cache-control": "private, max-age=31536000, immutable"}
    if call.scope["method"] == "HEAD":
        return FileResponse(path, media_type="application/octet-stream", headers=headers)
    rules, other_holders = _find_other_nodes_storing_artifact(services, digest)
    if not services.files.gate.can_start_upload(
        digest, size, len(other_holders), rules, spread=bool(call.header(SPREAD_HEADER.encode()))
    ):
        alternatives = (
            f" or download from {', '.join(other_holders)}" if other_holders else " (no other live node has a copy)"
        )
        raise Problem("saturated", f"this node has reached its transfer limit; retry later{alternatives}")
    return RateLimitedFileResponse(path, digest, services.files.gate, headers)


def _count_arrived_bytes(services: Services, digest: str) -> int:
    """Return the progress of this node's download of a file, or of another node's upload to this node. Blocks."""
    files = services.files
    return max(files.uploads.count_fetched_bytes(digest), count_incoming_bytes(files.blobs, digest))


async def _authorize_download(call: RequestContext, digest: str) -> None:
    """Raise Problem if the file may be project code and the caller lacks the `node` scope."""
    if Scope.NODE in GRANTS[call.caller.scope]:
        return
    state = call.services.replica.live_state()
    artifact = state.artifacts.get(digest) if state is not None else None
    if artifact is None:
        # This node may store a new output before its replica lists that output.
        latest = View(consistency=Consistency.LINEARIZABLE)
        artifact = await read_state(call, lambda state: state.artifacts.get(digest), latest)
    if artifact is None:
        raise Problem(Code.NOT_FOUND, f"unknown artifact {digest}")
    if artifact.kind == PROJECT:
        call.authorize(Scope.NODE)


def _find_other_nodes_storing_artifact(services: Services, digest: str) -> tuple[Artifacts, list[str]]:
    """Return the replication settings and the addresses of the other live nodes that store an artifact."""
    state = services.replica.live_state()
    if state is None:
        return Artifacts(), []
    own_node_id = services.replica.status().node_id
    holders = availability.reachable_holders(state, state.artifacts.get(digest))
    return state.artifact_rules, [address for name, address in holders if name != own_node_id]


class RateLimitedFileResponse(FileResponse):
    """A file response that is rate-limited and tracked by the node's `UploadLimiter`."""

    chunk_size = 1024 * 1024

    def __init__(self, path: Path, digest: str, gate: UploadLimiter, headers: dict[str, str]) -> None:
        super().__init__(path, media_type="application/octet-stream", headers=headers)
        self._digest = digest
        self._gate = gate

    async def __call__(self, scope: Scope_, receive: Receive, send: Send) -> None:
        with self._gate.track_upload(self._digest) as transfer:

            async def send_with_rate_limit(message: Message) -> None:
                await self._gate.limiter.wait_for_bandwidth(len(message.get("body", b"")))
                await send(message)
                transfer.sent_bytes += len(message.get("body", b""))

            await super().__call__(scope, receive, send_with_rate_limit)


class UploadQuery(Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    kind: Annotated[
        str,
        Meta(
            max_length=128,
            description="Kind of a new artifact, such as model or games. Not needed for a copy of a known artifact.",
        ),
    ] = ""
    config: Annotated[str, Meta(max_length=64, description="Config that the artifact belongs to, if any.")] = ""
    staged: Annotated[
        bool, Meta(description="Store an output that its job has not reported yet, without registering it.")
    ] = False
    games: Annotated[
        int,
        Meta(ge=0, le=MAX_COUNT, description="For kind `games`: number of games to add to the config as newly played."),
    ] = 0
    name: Annotated[
        str,
        Meta(max_length=256, description="File name of games or of a model. Its extension identifies the format."),
    ] = ""
    initial: Annotated[
        bool, Meta(description="For kind `model`: the model is untrained, so it is `g0` if its config has no model.")
    ] = False


@router.get("/artifacts/{digest}/upload", dependencies=[NODE], responses=declare_error_codes(Code.CONFLICT))
async def get_upload_progress(call: CurrentCall, digest: str) -> Received:
    """Get the number of bytes received for an upload.

    To resume the upload from that offset, `PUT` the remaining bytes with `Content-Range`.

    A request with the header `Ringrift-Target: NODE` is rejected by every other node.
    """
    target, own_node_id = call.header(TARGET_HEADER.encode()), call.services.replica.status().node_id
    if target not in ("", own_node_id):
        raise Problem(
            Code.CONFLICT,
            f"this address leads to node {own_node_id}, not to {target[:128]}; give that node a `bind` and `advertise` "
            "address that other nodes can reach",
        )
    files = call.services.files
    will_fetch = files.will_fetch(validate_digest(digest))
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
    responses={202: {}, **declare_error_codes("digest_mismatch", "no_room", "out_of_step")},
    openapi_extra=declare_binary_body("application/octet-stream"),
)
async def upload_artifact(call: CurrentCall, digest: str, query: Query[UploadQuery]) -> Stored | Received:
    """Upload an artifact to this node.

    The contents are verified against the digest before the artifact is registered. An `initial` model requires the
    `admin` scope, and so does a model with a `name` on a follower.

    To upload in chunks, send the chunks in order with `Content-Range: bytes FIRST-LAST/SIZE`. A 202 response reports
    the number of bytes received so far. If all bytes have been received, send `Content-Range: bytes */SIZE` without a
    body to request verification. Partial uploads from different clients are stored separately.
    """
    validate_digest(digest)
    services = call.services
    await _validate_upload_query(call, digest, query)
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
        services.files.expect_listing(digest)
        call.status = 202
        return Received(size, True)
    node = services.replica.status().node_id
    named_model = AddModel(digest, size, query.config, node, query.name)
    if _is_registered_artifact(services, digest) and not query.kind:
        command: AddHolder | RegisterArtifact | AddGames | AddModel = AddHolder(digest, node)
    elif query.games:
        is_queued = await read_state(call, lambda state: _queues_imported_games(state, query.config))
        command = (QueueGames if is_queued else AddGames)(digest, size, query.config, node, query.games, query.name)
    elif query.initial:
        command = AddInitialModel(digest, size, query.config, node, query.name)
    elif query.kind == "model" and query.name and not await find_feature_level_errors(call, [named_model]):
        command = named_model
    else:
        kind = query.kind or "file"
        command = RegisterArtifact(digest=digest, size_bytes=size, artifact_kind=kind, config=query.config, peer=node)
    # The node registers its copy under its own identity, but a follower's token is not enough to add a model.
    if not (command.required_scope is Scope.ADMIN and call.caller.scope is Scope.ADMIN):
        call.caller = ANONYMOUS
        caller_authorization.set("")
    outcome = await commit_command(call, command)
    services.files.blobs.mark_as_listed([digest])
    is_new = not isinstance(command, AddHolder) and bool(outcome.result)
    return Stored(digest, size, is_new, outcome.index)


async def _validate_upload_query(call: RequestContext, digest: str, query: UploadQuery) -> None:
    """Raise Problem before the node receives gigabytes that it would then reject."""
    if has_proof(call):
        if query.kind:
            raise Problem("unauthorized", "a node's proof cannot register an artifact; omit `kind`, or send a token")
        if not query.staged and not _is_registered_artifact(call.services, digest):
            raise Problem(Code.NOT_FOUND, f"this node does not know artifact {digest} yet; retry later")
    if query.staged and (query.kind or query.config or query.games):
        raise Problem(
            Code.INVALID, "a staged upload is described by its job's result; omit `kind`, `config` and `games`"
        )
    commands: list[Command] = []
    if query.games:
        if query.kind != "games" or not query.config:
            raise Problem(Code.INVALID, "the `games` parameter requires `kind=games` and a `config`")
        commands.append(AddGames(digest, 0, query.config, "node", query.games))
    if query.initial:
        if query.kind != "model" or not query.config:
            raise Problem(Code.INVALID, "the `initial` parameter requires `kind=model` and a `config`")
        call.authorize(Scope.ADMIN)
        commands.append(AddInitialModel(digest, 0, query.config, "node", query.name))
    if commands and (level_errors := await find_feature_level_errors(call, commands)):
        raise Problem(Code.INVALID, level_errors[0])
    is_named_model = query.kind == "model" and query.name
    if is_named_model and call.caller.scope is not Scope.ADMIN and call.services.replica.status().role == "follower":
        named_model = AddModel(digest, 0, query.config, "node", query.name)
        if not await find_feature_level_errors(call, [named_model]):
            raise Problem(
                "forbidden",
                f"token {call.caller.name!r} has scope {call.caller.scope}, but a follower adds a model with a `name` "
                "only for scope admin; omit `name`, or upload the model to a voter",
            )


def _queues_imported_games(state: State, key: str) -> bool:
    config = state.stored_configs.get(key)
    if config is None or key in state.branches or not state.cluster.supports(IMPORT_QUEUES):
        return False
    return uses_builtin_trainer(config, state.template(config.training.stage.template))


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

"""Routes for artifacts, addressed by SHA-256 digest: metadata, downloads and removal."""

from __future__ import annotations

import asyncio
from contextlib import nullcontext
from pathlib import Path
from typing import Annotated

from msgspec import Meta, Struct
from starlette.responses import FileResponse
from starlette.types import Message, Receive, Send
from starlette.types import Scope as Scope_

from executors.storage.limits import MIN_PIECE_BYTES, WAITING_PIECE_INTERVAL_S, UploadLimiter
from executors.storage.upload_progress import count_incoming_bytes
from executors.types import FETCHED_BYTES_HEADER, SMALL_FILE_BYTES
from ringrift_cluster.api.batch_relay import request_batch_through_tunnel
from ringrift_cluster.api.call import RequestContext
from ringrift_cluster.api.context import Services
from ringrift_cluster.api.dependencies import READ
from ringrift_cluster.api.file_arrival import fetch_file_and_wait
from ringrift_cluster.api.openapi import declare_response_media
from ringrift_cluster.api.reads import LATEST, read_state
from ringrift_cluster.api.router import Router
from ringrift_cluster.api.writes import commit_command, commit_deduplicated
from ringrift_cluster.operations.artifacts.listings import (
    get_artifact_info,
    list_artifacts,
    validate_digest,
)
from ringrift_cluster.operations.artifacts.removals import (
    plan_removal,
    read_removal_candidates,
    validate_selection,
)
from ringrift_cluster.operations.artifacts.transfers import (
    explain_missing_copy,
    is_artifact_available,
    list_holders_from_before_restore,
)
from ringrift_cluster.protocol.base import Outcome
from ringrift_cluster.protocol.http_ranges import SingleRangeFileResponse
from ringrift_cluster.protocol.problems import Problem
from ringrift_cluster.protocol.removals import FileRemoval
from statemachine import queries
from statemachine.cluster.tokens import GRANTS
from statemachine.errors import Code
from statemachine.types import Scope
from statemachine.work.project_versions import PROJECT

router = Router("artifacts")
router.add_reads({"/artifacts": list_artifacts, "/artifacts/{digest}/info": get_artifact_info})

MIN_PIECES_PER_FILE = 32


class ArtifactDownloadQuery(Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    bring: Annotated[bool, Meta(description="Fetch the artifact from other nodes if this node has no copy.")] = False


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
async def download_artifact(call: RequestContext, digest: str, query: ArtifactDownloadQuery) -> FileResponse:
    """Download an artifact from this node.

    Use `HEAD` to check whether the node has the artifact and to get its size. The ETag is the digest, so byte ranges
    from separate requests always belong to the same contents.

    A node that has the artifact always sends it. Concurrent downloads share the node's bandwidth.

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
    own_node_id = services.replica.status().node_id
    absent_holders: list[str] = []
    if path is None and query.bring:
        absent_holders = await read_state(call, lambda state: list_holders_from_before_restore(state, digest))
        is_available = await read_state(call, lambda state: is_artifact_available(state, digest))
        # Most files arrive within milliseconds, but a client would pause for a second before it retries each one.
        # A holder from before a restore may be running again.
        if absent_holders or is_available:
            await fetch_file_and_wait(services.files, digest)
            path = await asyncio.to_thread(services.files.blobs.touch, digest)
    if path is None:
        locations = await read_state(call, lambda state: queries.resolve_input(state, "", digest))
        has_other_holder = any(name != own_node_id for name, _ in locations.holders)
        can_fetch = any(name == own_node_id for name, _ in locations.store_nodes) or (query.bring and has_other_holder)
        fetched_bytes = await asyncio.to_thread(_count_arrived_bytes, services, digest)
        if absent_holders and not fetched_bytes:
            detail = (
                f"artifact {digest} was not restored, and the nodes that had it have not joined the restored cluster: "
                f"{', '.join(absent_holders)}; start one of them, or restore a backup with files"
            )
            raise Problem(Code.NOT_FOUND, detail, {FETCHED_BYTES_HEADER: "0"})
        if can_fetch and (storage := services.files.storage()):
            storage.start_fetch_for_client(digest)
            if query.bring and not fetched_bytes:
                # A holder behind NAT first uploads the file to a storage node, from which this node then fetches it.
                fetched_bytes = await storage.query_copy_progress(digest)
                if not fetched_bytes and has_other_holder:
                    holder = next(name for name, _ in locations.holders if name != own_node_id)
                    await request_batch_through_tunnel(call, holder, [digest])
            source = " or ".join(name for name, _ in locations.holders if name != own_node_id) or "the bucket"
            detail = f"this node is still fetching artifact {digest} from {source}; retry shortly"
            raise Problem("saturated", detail, {FETCHED_BYTES_HEADER: str(fetched_bytes)})
        detail = explain_missing_copy(digest, locations, own_node_id, bring=query.bring)
        raise Problem(Code.NOT_FOUND, detail, {FETCHED_BYTES_HEADER: str(fetched_bytes)})
    size = path.stat().st_size
    headers = {"etag": f'"{digest}"', "cache-control": "private, max-age=31536000, immutable"}
    if call.scope["method"] == "HEAD":
        return SingleRangeFileResponse(path, media_type="application/octet-stream", headers=headers)
    takes_turns = size > SMALL_FILE_BYTES and services.replica.status().votes
    return RateLimitedFileResponse(path, size, services.files.gate, headers, takes_turns=takes_turns)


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
        artifact = await read_state(call, lambda state: state.artifacts.get(digest), LATEST)
    if artifact is None:
        raise Problem(Code.NOT_FOUND, f"unknown artifact {digest}")
    if artifact.kind == PROJECT:
        call.authorize(Scope.NODE)


class RateLimitedFileResponse(SingleRangeFileResponse):
    """A file response that is rate-limited and tracked by the node's `UploadLimiter`."""

    def __init__(
        self, path: Path, size_bytes: int, gate: UploadLimiter, headers: dict[str, str], *, takes_turns: bool
    ) -> None:
        super().__init__(path, media_type="application/octet-stream", headers=headers)
        self._gate = gate
        self._takes_turns = takes_turns
        # A turn ends when the last piece is in the buffers, so a piece must be a small part of the file.
        self._max_piece_bytes = max(size_bytes // MIN_PIECES_PER_FILE, self.chunk_size)

    async def __call__(self, scope: Scope_, receive: Receive, send: Send) -> None:
        gate = self._gate
        with gate.track_upload(), gate.queue_for_turn() if self._takes_turns else nullcontext() as turn:

            async def send_with_rate_limit(message: Message) -> None:
                await gate.limiter.wait_for_bandwidth(len(message.get("body", b"")))
                await send(message)
                gate.sent_bytes += len(message.get("body", b""))
                if turn is not None and not turn.done() and message.get("more_body"):
                    await asyncio.wait([turn], timeout=WAITING_PIECE_INTERVAL_S)
                has_turn = turn is None or turn.done()
                self.chunk_size = min(gate.choose_piece_bytes(), self._max_piece_bytes) if has_turn else MIN_PIECE_BYTES

            await super().__call__(scope, receive, send_with_rate_limit)


@router.write
async def remove_artifacts(call: RequestContext, body: FileRemoval) -> Outcome:
    validate_selection(body)
    artifacts, since_ms = await read_state(call, lambda state: read_removal_candidates(state, body), LATEST)
    *earlier_commands, last_command = plan_removal(artifacts, since_ms, body)
    outcomes = [await commit_command(call, command) for command in earlier_commands]
    outcomes.append(await commit_deduplicated(call, last_command, body.request_id))
    lists = {name: [value for outcome in outcomes for value in outcome.result[name]] for name in outcomes[0].result}
    return Outcome(lists, outcomes[-1].index)

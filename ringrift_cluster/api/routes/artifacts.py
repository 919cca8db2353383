"""Files by their sha256: what is known of them, their bytes, which node holds them, and which copies are missing."""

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

from executors.storage.download import write_all
from executors.storage.fetch import SPREAD_HEADER
from executors.storage.limits import UploadLimiter
from executors.storage.store import FileTooLarge, WrongDigest
from executors.storage.upload import QuotaExceeded, UploadBusy, WrongOffset
from executors.types import StorageStatus
from ringrift_cluster.api.authorizer import ANONYMOUS
from ringrift_cluster.api.call import Call
from ringrift_cluster.api.context import Services
from ringrift_cluster.api.dependencies import ADMIN, NODE, READ, Body, CurrentCall, CurrentState, Query
from ringrift_cluster.api.feature_levels import too_early
from ringrift_cluster.api.openapi import consumes, produces, refuses
from ringrift_cluster.api.reads import page_of, read_state
from ringrift_cluster.api.routing import ApiRoute
from ringrift_cluster.api.writes import commit
from ringrift_cluster.protocol.artifacts import (
    ArtifactFilter,
    ArtifactList,
    ArtifactView,
    DoubtedCopy,
    ManifestList,
    MissingCopy,
    NodeFiles,
    PlanPage,
    Received,
    Room,
    Stored,
    Sync,
    SyncStatus,
)
from ringrift_cluster.protocol.base import Cursor, Outcome, View
from ringrift_cluster.protocol.http_ranges import admit_range
from ringrift_cluster.protocol.problems import Disconnected, Problem
from statemachine import queries
from statemachine.artifacts import registry as artifact_registry
from statemachine.artifacts import replication
from statemachine.artifacts.replication import CopyPlan
from statemachine.commands.artifacts import AddGames, AddHolder, RegisterArtifact, RequestSync
from statemachine.errors import Code
from statemachine.replica import on_behalf
from statemachine.schema.artifacts import Artifact
from statemachine.settings import Artifacts
from statemachine.state import State
from statemachine.types import HEX, MAX_COUNT, Scope
from statemachine.work import availability
from statemachine.work.project_versions import PROJECT

router = APIRouter(tags=["artifacts"], route_class=ApiRoute)

_CONTENT_RANGE = re.compile(r"bytes ([0-9]{1,18})-([0-9]{1,18})/([0-9]{1,18})")
_NOTHING_MORE = re.compile(r"bytes \*/([0-9]{1,18})")


@router.get("/artifacts", dependencies=[READ])
def listing(state: CurrentState, query: Query[ArtifactFilter]) -> ArtifactList:
    """Files, newest first."""

    def keep(row: Artifact) -> bool:
        return (
            query.kind in ("", row.kind)
            and query.config in ("", row.config)
            and (not query.peer or query.peer in row.holders)
        )

    rows, after = page_of(state.artifacts, query, keep)
    return ArtifactList(rows, len(state.artifacts), after)


def checked(digest: str) -> str:
    if not re.fullmatch(HEX, digest):
        raise Problem(Code.INVALID, f"a digest is 64 lower-case hex digits, not {digest[:80]!r}")
    return digest


class FetchQuery(Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    bring: Annotated[bool, Meta(description="Let this node get the file from others if it lacks it.")] = False


@router.get("/artifacts/{digest}/info", dependencies=[READ])
def info(state: CurrentState, digest: str, query: Query[View]) -> ArtifactView:
    """What is known of a file."""
    checked(digest)
    row = state.artifacts.get(digest)
    if row is None:
        raise Problem(Code.NOT_FOUND, f"no file {digest} is known")
    return ArtifactView(row, availability.holders_of(state, row))


@router.get(
    "/artifacts/{digest}",
    dependencies=[READ],
    responses=produces(
        {"application/octet-stream": "The file; one `Range` and `If-Range` are honoured."},
        "range_not_satisfiable",
        "saturated",
        statuses=(200, 206),
    ),
)
async def fetch(call: CurrentCall, digest: str, query: Query[FetchQuery]) -> FileResponse:
    """The bytes of a file that this node holds.

    `HEAD` tells size and presence. The entity tag is the digest, so a part always fits the rest.

    A node that sends enough answers 503 with `Retry-After`. Who sends the header `Ringrift-Spread: 1` is refused
    as well while others hold the file and this node has sent its share of the copies. A node with access to an object
    store that has the file gets it from there, and with `bring` also from other nodes, and answers 503 until it has it.

    Code of projects is for nodes: a token that may only read gets none.
    """
    services = call.services
    state = services.replica.live_state()
    file = state.artifacts.get(checked(digest)) if state is not None else None
    if file is not None and file.kind == PROJECT:
        call.authorize(Scope.NODE)
    path = await asyncio.to_thread(services.files.blobs.touch, digest)
    if path is None:
        item = await read_state(call, lambda state: queries.resolve(state, "", digest))
        here = services.replica.status().node_id
        can_bring = any(name == here for name, _ in item.store_nodes) or (query.bring and item.holders)
        if can_bring and services.files.bring(digest):
            raise Problem("saturated", f"{digest} is on its way to this node; come back in a moment")
        known = ", ".join(address for _, address in item.holders or item.store_nodes) or "no live node holds it"
        raise Problem(Code.NOT_FOUND, f"this node does not hold {digest}; ask: {known}")
    size = path.stat().st_size
    admit_range(call.scope["headers"], size, f"the file {digest}")
    headers = {"etag": f'"{digest}"', "cache-control": "private, max-age=31536000, immutable"}
    if call.scope["method"] == "HEAD":
        return FileResponse(path, media_type="application/octet-stream", headers=headers)
    rules, others = _holders_beside(services, digest)
    if not services.files.gate.admits(
        digest, size, len(others), rules, spread=bool(call.header(SPREAD_HEADER.encode()))
    ):
        raise Problem("saturated", f"this node sends enough; come back, or ask: {', '.join(others) or 'nobody else'}")
    return Sent(path, digest, services.files.gate, headers)


def _holders_beside(services: Services, digest: str) -> tuple[Artifacts, list[str]]:
    """The rules for copies, and the addresses of the live nodes besides this one that hold a file."""
    state = services.replica.live_state()
    if state is None:
        return Artifacts(), []
    here = services.replica.status().node_id
    holders = availability.holders_of(state, state.artifacts.get(digest))
    return state.artifact_rules, [address for name, address in holders if name != here]


class Sent(FileResponse):
    """A file on its way out, counted by the gate."""

    chunk_size = 1024 * 1024

    def __init__(self, path: Path, digest: str, gate: UploadLimiter, headers: dict[str, str]) -> None:
        super().__init__(path, media_type="application/octet-stream", headers=headers)
        self._digest = digest
        self._gate = gate

    async def __call__(self, scope: Scope_, receive: Receive, send: Send) -> None:
        with self._gate.transfer(self._digest) as one:

            async def counted(message: Message) -> None:
                await self._gate.limiter.take(len(message.get("body", b"")))
                await send(message)
                one.sent_bytes += len(message.get("body", b""))

            await super().__call__(scope, receive, counted)


class UploadQuery(Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    kind: Annotated[
        str, Meta(max_length=128, description="What a new file is: model, games, ... A copy of a known one needs none.")
    ] = ""
    config: Annotated[str, Meta(max_length=64, description="Its game config, when it has one.")] = ""
    games: Annotated[
        int, Meta(ge=0, le=MAX_COUNT, description="Of kind games: how many count for its config, as if played now.")
    ] = 0
    name: Annotated[str, Meta(max_length=256, description="Its file name, with games: programs go by its ending.")] = ""


@router.get("/artifacts/{digest}/upload", dependencies=[NODE])
async def uploaded(call: CurrentCall, digest: str) -> Received:
    """How much of an upload has arrived.

    An upload goes on from there: `PUT` the rest with `Content-Range`.
    """
    services = call.services
    if services.files.blobs.path(checked(digest)) is not None:
        return Received(0, True)
    return Received(await asyncio.to_thread(services.files.uploads.received, digest, _sender(call)), False)


@router.put(
    "/artifacts/{digest}",
    status_code=201,
    dependencies=[NODE],
    responses={202: {}, **refuses("digest_mismatch", "no_room", "out_of_step")},
    openapi_extra=consumes("application/octet-stream"),
)
async def store(call: CurrentCall, digest: str, query: Query[UploadQuery]) -> Stored | Received:
    """Store a file on this node.

    The bytes are verified against the digest before the file is known to anybody.

    A file may come in pieces with `Content-Range: bytes FIRST-LAST/SIZE`, in order: 202 says how much is here.
    When all of it is, `Content-Range: bytes */SIZE` without a body asks for it to be verified.
    Each caller's pieces are a file of their own.
    """
    checked(digest)
    services = call.services
    if query.games:
        if query.kind != "games" or not query.config:
            raise Problem(Code.INVALID, "games are counted of a file of kind games that names its config")
        # Before gigabytes are taken for nothing.
        for text in (await too_early(call, [AddGames(digest, 0, query.config, "node", query.games)])).values():
            raise Problem(Code.INVALID, text)
    if services.files.blobs.path(digest) is None:
        if _piece(call) and not query.kind and not _is_known(services, digest):
            # Its sender may be ahead of this node; what it is must not be guessed.
            raise Problem(Code.NOT_FOUND, f"no file {digest} is known here yet; come back, or say its kind")
        held = await _receive(call, digest)
        if held is not None:
            call.status = 202
            return held
    path = services.files.blobs.path(digest)
    if path is None:
        raise Problem("unexpected", f"the store took {digest} and does not show it")
    size = path.stat().st_size
    node = services.replica.status().node_id
    # This node holds the file now and says so itself, whoever brought it.
    call.caller = ANONYMOUS
    on_behalf.set("")
    if _is_known(services, digest) and not query.kind:
        command: AddHolder | RegisterArtifact | AddGames = AddHolder(digest, node)
    elif query.games:
        command = AddGames(digest, size, query.config, node, query.games, query.name)
    else:
        kind = query.kind or "file"
        command = RegisterArtifact(digest=digest, size_bytes=size, artifact_kind=kind, config=query.config, peer=node)
    outcome = await commit(call, command)
    new = not isinstance(command, AddHolder) and bool(outcome.result)
    return Stored(digest, size, new, outcome.index)


def _is_known(services: Services, digest: str) -> bool:
    state = services.replica.live_state()
    return state is not None and digest in state.artifacts


async def _receive(call: Call, digest: str) -> Received | None:
    """Take the body into the store; an answer when it was a piece and more has to come. Raises Problem."""
    piece = _piece(call)
    quota = call.services.limits.upload_bytes
    announced = call.header(b"content-length")
    total = piece[1] if piece else int(announced) if announced.isdigit() else 0
    if total > quota:
        raise Problem("too_large", f"the file is {total} bytes; at most {quota} are taken")
    uploads = call.services.files.uploads
    try:
        uploads.check_room(0 if piece else total)
        if piece is None:
            await _receive_whole(call, digest, quota)
            return None
        received, stored = await uploads.take(digest, _sender(call), piece[0], piece[1], _body(call))
    except QuotaExceeded as error:
        raise Problem("no_room", str(error)) from None
    except UploadBusy as error:
        raise Problem("busy", str(error)) from None
    except WrongOffset as error:
        raise Problem("out_of_step", str(error)) from None
    except FileTooLarge as error:
        raise Problem("too_large", str(error)) from None
    except WrongDigest as error:
        raise Problem("digest_mismatch", str(error)) from None
    return None if stored else Received(received, False)


def _piece(call: Call) -> tuple[int, int] | None:
    """(where the piece begins, size of the whole file), when the body is a piece."""
    given = call.header(b"content-range")
    if not given:
        return None
    if whole := _NOTHING_MORE.fullmatch(given):
        return int(whole[1]), int(whole[1])
    match = _CONTENT_RANGE.fullmatch(given)
    first, last, size = (int(part) for part in match.groups()) if match else (1, 0, 0)
    if not first <= last < size or str(last - first + 1) != call.header(b"content-length"):
        raise Problem(Code.INVALID, "Content-Range is bytes FIRST-LAST/SIZE, or bytes */SIZE, and fits Content-Length")
    return first, size


def _sender(call: Call) -> str:
    return call.caller.peer or call.caller.name


async def _body(call: Call) -> AsyncIterator[bytes]:
    while True:
        message = await call.receive()
        if message["type"] == "http.disconnect":
            raise Disconnected
        yield message.get("body", b"")
        if not message.get("more_body", False):
            return


async def _receive_whole(call: Call, digest: str, quota: int) -> None:
    """Write the body into the store by pieces. Raises TooLarge and WrongDigest."""
    writer = await asyncio.to_thread(call.services.files.blobs.writer, quota)
    try:
        await write_all(_body(call), writer.write, asyncio.to_thread)
        await asyncio.to_thread(writer.commit, digest)
    except BaseException:
        await asyncio.to_thread(writer.abandon)
        raise


sync_router = APIRouter(tags=["sync"], route_class=ApiRoute)

#: rows of the plan in one answer
ROWS = 1_000


@sync_router.get("/manifest", dependencies=[READ])
def cluster_manifest(state: CurrentState, query: Query[Cursor]) -> ManifestList:
    """What each node holds, by kind and config.

    Nodes, and object stores with names that begin with `store:`. Read from kept counters, never by a scan.
    """
    nodes, after = artifact_registry.manifests(state, query.after, query.limit)
    return ManifestList(nodes, len(state.artifacts), after)


async def files_of(call: Call, name: str, query: Cursor) -> NodeFiles:
    def ask(state: State) -> NodeFiles:
        own = call.services.replica.status().node_id
        if name != own and name not in state.peers and name not in state.index.held:
            raise Problem(Code.NOT_FOUND, f"no node {name!r} is known, and nobody of that name holds a file")
        rows, after = page_of(state.artifacts, query, lambda row: name in row.holders)
        return NodeFiles(
            artifact_registry.manifest_of(state, name), [artifact_registry.file_of(row, name) for row in rows], after
        )

    return await read_state(call, ask, query)


@sync_router.get("/data_manifest", dependencies=[READ])
async def own_files(call: CurrentCall, query: Query[Cursor]) -> NodeFiles:
    """The files that this node holds."""
    return await files_of(call, call.services.replica.status().node_id, query)


@sync_router.get("/manifest/{peer_id:any}", dependencies=[READ])
async def node_files(call: CurrentCall, peer_id: str, query: Query[Cursor]) -> NodeFiles:
    """The files that one node holds.

    Also those of an object store, by its name `store:...`.
    """
    return await files_of(call, peer_id, query)


def _status(state: State, plan: CopyPlan, node_id: str, node: StorageStatus | None) -> SyncStatus:
    missing = [
        MissingCopy(
            c.digest, c.kind, c.size_bytes, c.target, c.via, tuple(name for name, _ in (*c.sources, *c.store_nodes))
        )
        for c in plan.copies
    ]
    return SyncStatus(
        state="LOST" if plan.lost else "SYNCING" if missing else "SYNCED",
        missing=missing,
        missing_bytes=sum(copy.size_bytes for copy in missing),
        lost=plan.lost,
        doubted=[DoubtedCopy(d, state.artifacts[d].doubted) for d in sorted(state.index.doubted)[:ROWS]],
        storage_nodes=[
            Room(name, state.index.held_bytes(name), peer.facts.store_bytes)
            for name, peer in sorted(replication.storage_nodes(state).items())
        ],
        stores=sorted(state.index.store_nodes),
        asked=state.cluster.syncs,
        rules=state.artifact_rules,
        total_files=len(state.artifacts),
        next=plan.next,
        node_id=node_id,
        node=node,
    )


@sync_router.get("/sync/status", dependencies=[READ])
async def status(call: CurrentCall, query: Query[PlanPage]) -> SyncStatus:
    """Which copies are missing where.

    Each node carries out its own part of this plan, which follows from the rows alone. Each answer is about the
    next 1,000 files; `node` is what this node does at the moment.
    """
    services = call.services
    node_id, own = services.replica.status().node_id, services.files.storage()

    def ask(state: State) -> SyncStatus:
        return _status(state, replication.plan_copies(state, query.after, ROWS), node_id, own)

    return await read_state(call, ask, query)


@sync_router.post("/admin/sync/trigger", dependencies=[ADMIN])
async def trigger(call: CurrentCall, body: Body[Sync]) -> Outcome:
    """Have every node look at its files now.

    Every node lists its directory, forgets who did not answer, and copies and sends what is missing at once. The
    result is how often that was asked for.
    """
    return await commit(call, RequestSync(reason=body.reason))

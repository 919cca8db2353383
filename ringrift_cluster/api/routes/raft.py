"""Routes for Raft status, proposals of encoded commands, and the replication stream for followers."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Annotated, Any

import msgspec
from fastapi import Response
from msgspec import Meta, Struct

from executors.text import decoder_errors
from ringrift_cluster.api.call import RequestContext
from ringrift_cluster.api.dependencies import ADMIN, NODE, READ
from ringrift_cluster.api.errors import rejection_to_problem
from ringrift_cluster.api.leader_relay import stream_from_voter
from ringrift_cluster.api.openapi import declare_binary_body, declare_response_media
from ringrift_cluster.api.router import Router
from ringrift_cluster.api.writes import admit
from ringrift_cluster.connections.voters import FORWARDED_HEADER
from ringrift_cluster.operations.cluster.voters import classify_connectivity
from ringrift_cluster.operations.settings.proposed_values import refuse_unusual_numbers
from ringrift_cluster.protocol.base import build_struct_from_attributes
from ringrift_cluster.protocol.problems import Problem
from ringrift_cluster.protocol.voters import Leader, RaftStatus
from ringrift_cluster.raft.options import RaftLimits
from ringrift_cluster.relay.asgi_request import AsgiApp
from ringrift_cluster.replication.broadcast import TOKEN_VALID
from statemachine.commands import ValidatedCommandBytes, encode_command
from statemachine.commands.base import MAX_COMMAND_BYTES
from statemachine.errors import UNDECODABLE, Code, Rejected
from statemachine.replica import CommittedProposal, ReplicaStatus

#: These routes are declared here for the OpenAPI document, but a separate ASGI application serves them.
feed_router = Router("feed")

MSGPACK = "application/msgpack"


class AsgiAppDelegatingResponse(Response):
    """A response that delegates to another ASGI application, with additional extensions in its scope."""

    def __init__(self, app: AsgiApp, extensions: Mapping[str, object]) -> None:
        super().__init__()
        self._app = app
        self._extensions = extensions

    async def __call__(self, scope: Any, receive: Any, send: Any) -> None:
        scope["extensions"] = {**scope.get("extensions", {}), **self._extensions}
        await self._app(scope, receive, send)


@feed_router.get(
    "/feed/snapshot",
    summary="Download the latest snapshot",
    dependencies=[NODE],
    responses=declare_response_media(
        {"application/octet-stream": "A snapshot file, which includes its own checksum."}, Code.NOT_FOUND, "busy"
    ),
)
@feed_router.get(
    "/feed/entries",
    summary="Stream committed Raft log entries after a given position",
    dependencies=[NODE],
    responses=declare_response_media(
        {MSGPACK: "A stream of log entries, each with the resulting state digest, and updates of this node's status."},
        Code.NOT_FOUND,
        Code.CONFLICT,
        Code.INVALID,
        "busy",
    ),
)
async def serve_replication_feed(call: RequestContext) -> AsgiAppDelegatingResponse:
    """The format is binary and intended for other nodes. For JSON, use `GET /state/dump` or `GET /events`."""
    if call.services.links.feed is None:
        raise Problem(Code.NOT_FOUND, "this node does not serve the replication stream; send the request to a voter")
    return AsgiAppDelegatingResponse(call.services.links.feed, {TOKEN_VALID: call.is_token_still_valid})


@feed_router.get(
    "/feed/backup",
    dependencies=[ADMIN],
    responses=declare_response_media(
        {"application/octet-stream": "A snapshot file that includes every write acknowledged before the request."},
        Code.NOT_FOUND,
        "busy",
        "no_leader",
    ),
)
async def download_backup(call: RequestContext) -> Response:
    """Download a snapshot of the current state.

    The snapshot includes the secret values, so a follower relays it from a voter. It contains no artifacts, like the
    file of `ringrift-node cluster backup --state-only`.
    """
    if call.services.replica.status().votes:
        return await serve_replication_feed(call)
    return await stream_from_voter(call)


router = Router("raft")

MAX_COMMANDS = RaftLimits().commands_per_entry

_decode = msgspec.msgpack.Decoder(list[bytes]).decode
_encode = msgspec.msgpack.Encoder().encode


class ProposeQueryParameters(Struct, frozen=True, forbid_unknown_fields=True):
    timeout: Annotated[float, Meta(gt=0, le=60, description="Seconds to wait for the commit.")] = 10.0


@router.post(
    "/propose",
    dependencies=[READ],
    responses=declare_response_media(
        {MSGPACK: "A map of `index`, `term` and `results`: one tagged result (done or rejected) per command, in order."}
    ),
    openapi_extra=declare_binary_body(MSGPACK),
)
async def propose_encoded_commands(call: RequestContext, query: ProposeQueryParameters) -> Response:
    """Commit encoded commands to the Raft log.

    The body is a msgpack array of binary strings, each of which is one encoded command.

    Each command requires the same token scope as its dedicated route, and a `submit` token can send only what such a
    route accepts. A duration or size must be in the range for a number without a unit. Errors are returned as JSON
    problem documents.

    Commands are idempotent by ID, so it is safe to resend them after an `outcome_unknown` error. An empty array acts as
    a barrier: the returned index follows all previously acknowledged writes.
    """
    raw = await call.read_body()
    try:
        commands = _decode(raw)
    except UNDECODABLE as error:
        raise Problem(Code.INVALID, f"invalid body: expected a msgpack array of binary strings: {error}") from None
    if len(commands) > MAX_COMMANDS:
        raise Problem(Code.INVALID, f"the proposal has {len(commands)} commands; the limit is {MAX_COMMANDS}")
    validated = [_validate_encoded_command(number, data) for number, data in enumerate(commands)]
    decisions = await admit(call, [data.command for data in validated], is_encoded=True)
    state = call.services.replica.live_state()
    for number, (data, decision) in enumerate(zip(validated, decisions, strict=True)):
        if isinstance(decision, Rejected):
            raise rejection_to_problem(decision)
        if state is not None and not call.header(FORWARDED_HEADER.encode()):
            refuse_unusual_numbers(state, data.command)
        commands[number] = data if decision is data.command else encode_command(decision)
    proposed: CommittedProposal = await call.services.replica.propose(commands, timeout_s=query.timeout)
    call.index = proposed.index
    return Response(_encode(proposed), media_type=MSGPACK)


def _validate_encoded_command(number: int, data: bytes) -> ValidatedCommandBytes:
    if len(data) > MAX_COMMAND_BYTES:
        raise Problem("too_large", f"command {number} is {len(data)} bytes; the limit is {MAX_COMMAND_BYTES} bytes")
    try:
        return ValidatedCommandBytes(data)
    except msgspec.MsgspecError as error:
        raise Problem(Code.INVALID, f"command {number}: {decoder_errors.explain(error)}") from None


@router.get("/election/leader", dependencies=[READ])
async def get_leader(call: RequestContext) -> Leader:
    """Get the current leader.

    The response reflects this node's current view. The leader is null if this node does not know of one.
    """
    status = call.services.replica.status()
    return Leader(
        status.leader_id, call.services.get_leader_http_address(), status.term, status.node_id, status.role == "leader"
    )


@router.get("/raft/state", dependencies=[READ])
async def get_replica_status(call: RequestContext) -> ReplicaStatus:
    """Get the Raft status of this replica.

    The response contains the most recently published values, so the request is cheap and never blocks.
    """
    return call.services.get_replica_status()


@router.get("/raft/status", dependencies=[READ])
async def get_raft_status(call: RequestContext) -> RaftStatus:
    """Get a summary of the Raft consensus status."""
    replica_status = call.services.replica.status()
    return build_struct_from_attributes(
        RaftStatus,
        replica_status,
        raft_enabled=True,
        raft_initialized=replica_status.ready,
        consensus_mode="raft",
        is_leader=replica_status.role == "leader",
        leader_address=call.services.get_leader_http_address(),
        cluster_health=classify_connectivity(replica_status),
        timestamp=call.services.wall_ms() / 1000,
    )

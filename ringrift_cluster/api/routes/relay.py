"""Requests to nodes that cannot be dialled, through the tunnels that they keep open to the voters."""

from __future__ import annotations

import asyncio
import logging
from typing import Annotated, Literal

from fastapi import APIRouter
from msgspec import Meta, Struct
from starlette.responses import StreamingResponse

from ringrift_cluster.api.call import Call
from ringrift_cluster.api.dependencies import NODE, READ, STREAM, Body, CurrentCall, Query
from ringrift_cluster.api.forward import (
    FRAMES_MEDIA_TYPE,
    ForwardBody,
    ForwardedRequest,
    ForwardedResponse,
    as_framed_response,
    as_response,
    ask_directly,
    forward_request,
    voter_addresses,
    with_deadline,
)
from ringrift_cluster.api.openapi import consumes, produces
from ringrift_cluster.api.routes.voters import ask_voter
from ringrift_cluster.api.routing import ApiRoute
from ringrift_cluster.connections.limits import TRICKLES
from ringrift_cluster.protocol.frames import BrokenFrame
from ringrift_cluster.protocol.problems import Problem
from ringrift_cluster.protocol.relay import Answered, ChannelRow, RelayStatus
from ringrift_cluster.relay.server import NoAnswer, TunnelBusy, TunnelServer
from statemachine.errors import Code
from statemachine.types import Id

log = logging.getLogger("ringrift.relay")

router = APIRouter(tags=["relay"], route_class=ApiRoute)

STATUS_S = 3.0
#: a look at a node is over by then, however it goes on
LOOK_S = 30.0


def _tunnel(call: Call) -> TunnelServer:
    tunnel = call.services.links.tunnel_server
    if tunnel is None:
        raise Problem(Code.NOT_FOUND, "this node does not vote; channels are held by voters")
    return tunnel


class Holder(Struct, frozen=True, forbid_unknown_fields=True):
    #: the node that opens it
    node_id: Id


@router.get(
    "/relay/channel",
    dependencies=[NODE],
    responses=produces(
        {"application/octet-stream": "Frames with one request each, for as long as the node holds it."},
        "busy",
        "other_site",
    ),
)
async def channel(call: CurrentCall, query: Query[Holder]) -> StreamingResponse:
    """A node's channel to this voter.

    Opened by every follower. Requests for it come down as frames; it answers each with POST /relay/answers/ID.
    """
    tunnel = _tunnel(call)
    if call.header(b"user-agent").startswith("Mozilla/"):
        # It would take the place of the node's own, and any page can have a browser GET an address.
        raise Problem("other_site", "a channel is opened by a node, not by a browser")
    if call.caller.peer and call.caller.peer != query.node_id:
        raise Problem("forbidden", f"token {call.caller.name!r} opens a channel for {call.caller.peer!r} alone")
    try:
        opened = tunnel.open_channel(query.node_id)
    except TunnelBusy as error:
        raise Problem("busy", str(error)) from None

    async def leave() -> None:
        tunnel.close_channel(opened)

    return ForwardedResponse(tunnel.frames(opened), leave, "application/octet-stream")


@router.post("/relay/answers/{answer_id}", dependencies=[NODE], openapi_extra=consumes("application/octet-stream"))
async def take_answer(call: CurrentCall, answer_id: str) -> Answered:
    """An answer to what came down a channel.

    Frames: the head, then the body in pieces, with beats while there is nothing. It ends when nobody reads on.
    """
    tunnel = _tunnel(call)
    call.scope[TRICKLES] = call.closes = True
    try:
        if await tunnel.receive_answer(answer_id, call.caller.peer, call.receive, call.admitted):
            return Answered(True)
    except (NoAnswer, BrokenFrame) as error:
        raise Problem(Code.INVALID, str(error)) from None
    raise Problem(Code.NOT_FOUND, f"nobody waits for the answer {answer_id!r}")


@router.post(
    "/relay/forward",
    dependencies=[READ, STREAM],
    responses=produces(
        {
            "application/json": "The node's answer, with its status.",
            "text/plain": "Where it answers with text.",
            FRAMES_MEDIA_TYPE: "The same in frames, for `framed`.",
        },
        "unreachable",
        "no_channel",
    ),
)
async def forward(call: CurrentCall, body: Body[ForwardBody]) -> ForwardedResponse:
    """Ask another node.

    Passed on: logs of jobs, /health, /ready, /status, /metrics, /admin/health and /sync/orphans; with an admin token
    also /admin/restart, /admin/shutdown, /workload/try, /sync/orphans/purge and /sync/bucket/claim. Nothing else, and
    only to nodes of the cluster.
    """
    if not body.framed:
        return as_response(await forward_request(call, body.node_id, body.request))
    found = await ask_directly(call, body.node_id, body.request)
    if found is None:
        raise Problem("no_channel", f"{body.node_id!r} holds no channel to this voter")
    return as_framed_response(found)


class Whom(Struct, frozen=True, forbid_unknown_fields=True):
    local: Annotated[bool, Meta(description="Only the channels that are held by this node.")] = False


@router.get("/relay/status", dependencies=[READ])
async def status(call: CurrentCall, query: Query[Whom]) -> RelayStatus:
    """Which node has its channel where.

    The channels of all voters, each as its voter sees it.
    """
    services = call.services
    own = services.replica.status().node_id
    rows = _rows(services.links.tunnel_server, own)
    others = {} if query.local else {v: url for v, url in voter_addresses(call).items() if v != own}
    found = await asyncio.gather(
        *(ask_voter(call, url, "/relay/status?local=true", RelayStatus, STATUS_S) for url in others.values())
    )
    for held in found:
        rows += held.channels if held is not None else []
    silent = [voter for voter, held in zip(others, found, strict=True) if held is None]
    rows.sort(key=lambda row: (row.node_id, row.open_for_s))
    return RelayStatus(rows, silent, services.links.channel() if services.links.channel is not None else None)


def _rows(tunnel: TunnelServer | None, voter: str) -> list[ChannelRow]:
    if tunnel is None:
        return []
    return [
        ChannelRow(
            opened.node, voter, round(tunnel.open_for_s(opened), 1), opened.requests, tunnel.open_requests[opened.node]
        )
        for opened in tunnel.channels.values()
    ]


def _looking_at(what: Literal["health", "ready", "status", "metrics"], summary: str) -> None:
    @router.get(
        f"/relay/{{node_id:any}}/{what}",
        summary=summary,
        dependencies=[READ],
        responses=produces(
            {"text/plain" if what == "metrics" else "application/json": f"As GET /{what} of that node."},
            "unreachable",
            statuses=(200, 503),
        ),
    )
    async def look(call: CurrentCall, node_id: str) -> ForwardedResponse:
        """Any node answers for any other, for a monitor that can only ask by path."""
        asked = ForwardedRequest("GET", f"/{what}")
        try:
            async with asyncio.timeout(LOOK_S):
                found = await forward_request(call, node_id, asked)
        except TimeoutError:
            raise Problem("unreachable", f"{node_id!r} did not answer within {LOOK_S:g} s") from None
        return as_response(with_deadline(found, LOOK_S))


_looking_at("health", "Is that node's process alive?")
_looking_at("ready", "May that node get traffic?")
_looking_at("status", "The cluster as that node sees it")
_looking_at("metrics", "That node's numbers for Prometheus")

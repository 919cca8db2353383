"""Routes that relay requests to nodes behind NAT through the reverse tunnels that those nodes open to voters."""

from __future__ import annotations

import asyncio
import logging
from typing import Annotated, Literal

from msgspec import Meta, Struct
from starlette.responses import StreamingResponse

from ringrift_cluster.api.call import RequestContext
from ringrift_cluster.api.dependencies import NODE, READ, STREAM
from ringrift_cluster.api.forward import (
    FRAMES_MEDIA_TYPE,
    ForwardBody,
    ForwardedRequest,
    ForwardedResponse,
    encode_response_as_frames,
    forward_request,
    get_voter_http_addresses,
    limit_response_duration,
    to_streaming_response,
    try_send_locally_or_via_tunnel,
)
from ringrift_cluster.api.openapi import declare_binary_body, declare_response_media
from ringrift_cluster.api.router import Router
from ringrift_cluster.api.routes.voters import fetch_json_from_voter
from ringrift_cluster.connections.limits import HANDLES_BODY_TIMEOUT
from ringrift_cluster.protocol.frames import BrokenFrame
from ringrift_cluster.protocol.problems import Problem
from ringrift_cluster.protocol.relay import Answered, ChannelRow, RelayStatus
from ringrift_cluster.relay.server import NoTunnelResponse, TunnelBusy, TunnelServer
from statemachine.errors import Code
from statemachine.types import Id

log = logging.getLogger("ringrift.relay")

router = Router("relay")

STATUS_TIMEOUT_S = 3.0
#: Overall timeout for a relayed health, readiness, status or metrics request.
RELAY_TIMEOUT_S = 30.0


def _require_tunnel_server(call: RequestContext) -> TunnelServer:
    tunnel = call.services.links.tunnel_server
    if tunnel is None:
        raise Problem(Code.NOT_FOUND, "this node is not a voter; only voters accept relay channels")
    return tunnel


class OpenChannelQuery(Struct, frozen=True, forbid_unknown_fields=True):
    #: ID of the node that opens the channel.
    node_id: Annotated[Id, Meta(description="The ID of the follower that opens the tunnel.")]


@router.get(
    "/relay/channel",
    dependencies=[NODE],
    responses=declare_response_media(
        {"application/octet-stream": "A stream of frames, one per request, for as long as the channel is open."},
        "busy",
        "other_site",
    ),
)
async def open_relay_channel(call: RequestContext, query: OpenChannelQuery) -> StreamingResponse:
    """Open a reverse tunnel (channel) from a node to this voter.

    Every follower opens a channel. The voter sends requests through it as frames, and the follower responds to each
    with `POST /relay/answers/ID`.
    """
    tunnel = _require_tunnel_server(call)
    if call.header(b"user-agent").startswith("Mozilla/"):
        # Any web page can make a browser send this GET request, which would replace the node's real channel.
        raise Problem("other_site", "only nodes can open a relay channel; browser requests are rejected")
    if call.caller.peer and call.caller.peer != query.node_id:
        raise Problem("forbidden", f"token {call.caller.name!r} can open a channel only for node {call.caller.peer!r}")
    try:
        opened = tunnel.open_channel(query.node_id)
    except TunnelBusy as error:
        raise Problem("busy", str(error)) from None

    async def close_channel() -> None:
        tunnel.close_channel(opened)

    return ForwardedResponse(tunnel.stream_channel_frames(opened), close_channel, "application/octet-stream")


@router.post(
    "/relay/answers/{answer_id}", dependencies=[NODE], openapi_extra=declare_binary_body("application/octet-stream")
)
async def receive_relayed_response(call: RequestContext, answer_id: str) -> Answered:
    """Send the response to a request that was received through a channel.

    The request body is a sequence of frames: the response headers, then the response body in chunks, with keepalive
    frames while there is no data. The transfer ends when the original client stops reading.
    """
    tunnel = _require_tunnel_server(call)
    call.scope[HANDLES_BODY_TIMEOUT] = call.close_connection = True
    try:
        if await tunnel.receive_response(answer_id, call.caller.peer, call.receive, call.is_token_still_valid):
            return Answered(True)
    except (NoTunnelResponse, BrokenFrame) as error:
        raise Problem(Code.INVALID, str(error)) from None
    raise Problem(Code.NOT_FOUND, f"no pending request is waiting for response {answer_id!r}")


@router.post(
    "/relay/forward",
    dependencies=[READ, STREAM],
    responses=declare_response_media(
        {
            "application/json": "The target node's response, with its status code.",
            "text/plain": "The target node's response, if it is plain text.",
            FRAMES_MEDIA_TYPE: "The target node's response as frames, if `framed` is set.",
        },
        "unreachable",
        "no_channel",
    ),
)
async def forward_to_node(call: RequestContext, body: ForwardBody) -> ForwardedResponse:
    """Forward a request to another node of the cluster.

    Only these paths can be forwarded: job logs, /artifacts/batch, /health, /ready, /status, /metrics, /admin/health and
    /sync/orphans. An admin token also allows /admin/restart, /admin/shutdown, /workload/try, /sync/orphans/purge and
    /sync/bucket/claim.
    """
    if not body.framed:
        return to_streaming_response(await forward_request(call, body.node_id, body.request))
    response = await try_send_locally_or_via_tunnel(call, body.node_id, body.request)
    if response is None:
        raise Problem("no_channel", f"node {body.node_id!r} has no open channel to this voter")
    return encode_response_as_frames(response)


class RelayStatusQuery(Struct, frozen=True, forbid_unknown_fields=True):
    local: Annotated[bool, Meta(description="List only the channels that are connected to this node.")] = False


@router.get("/relay/status", dependencies=[READ])
async def list_relay_channels(call: RequestContext, query: RelayStatusQuery) -> RelayStatus:
    """List the open relay channels.

    Each voter reports the channels that are connected to it.
    """
    services = call.services
    own_node_id = services.replica.status().node_id
    channels = _describe_open_relay_channels(services.links.tunnel_server, own_node_id)
    other_voters = (
        {}
        if query.local
        else {voter_id: url for voter_id, url in get_voter_http_addresses(call).items() if voter_id != own_node_id}
    )
    responses = await asyncio.gather(
        *(
            fetch_json_from_voter(call, url, "/relay/status?local=true", RelayStatus, STATUS_TIMEOUT_S)
            for url in other_voters.values()
        )
    )
    for response in responses:
        channels += response.channels if response is not None else []
    unreachable = [voter for voter, response in zip(other_voters, responses, strict=True) if response is None]
    channels.sort(key=lambda row: (row.node_id, row.open_for_s))
    return RelayStatus(channels, unreachable, services.links.channel() if services.links.channel is not None else None)


def _describe_open_relay_channels(tunnel: TunnelServer | None, voter: str) -> list[ChannelRow]:
    if tunnel is None:
        return []
    return [
        ChannelRow(
            opened.node,
            voter,
            round(opened.age_s, 1),
            opened.requests,
            tunnel.open_requests[opened.node],
        )
        for opened in tunnel.channels.values()
    ]


def _add_relay_route(what: Literal["health", "ready", "status", "metrics"], summary: str) -> None:
    @router.get(
        f"/relay/{{node_id:any}}/{what}",
        summary=summary,
        dependencies=[READ],
        responses=declare_response_media(
            {"text/plain" if what == "metrics" else "application/json": f"The target node's response to GET /{what}."},
            "unreachable",
            statuses=(200, 503),
        ),
    )
    async def relay_monitoring_request(call: RequestContext, node_id: str) -> ForwardedResponse:
        """Any node can relay this request, for monitoring tools that can select a target node only by URL path."""
        request = ForwardedRequest("GET", f"/{what}")
        try:
            async with asyncio.timeout(RELAY_TIMEOUT_S):
                response = await forward_request(call, node_id, request)
        except TimeoutError:
            raise Problem("unreachable", f"node {node_id!r} did not respond within {RELAY_TIMEOUT_S:g} s") from None
        return to_streaming_response(limit_response_duration(response, RELAY_TIMEOUT_S))


_add_relay_route("health", "Check whether another node's process is alive")
_add_relay_route("ready", "Check whether another node is ready to serve requests")
_add_relay_route("status", "Get the cluster status as seen by another node")
_add_relay_route("metrics", "Get another node's Prometheus metrics")

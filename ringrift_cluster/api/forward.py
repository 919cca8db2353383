"""Forwards a request to its target node, either directly or through a reverse tunnel.

    any node -- POST /relay/forward --> the target (if it is a voter) or the voter with its tunnel --> the target

`forward_request` first checks whether this node is the target, then whether the target has a tunnel to this node, and
then tries the other voters.

The caller's token is sent only to voters; the voter passes the caller's identity on to the target. This node rebuilds
the target's error responses instead of passing them through, because a client sends its token to the leader address in
an error response.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import AsyncGenerator, Awaitable, Callable
from contextlib import aclosing
from dataclasses import dataclass, replace
from typing import Annotated, Any, Literal
from urllib.parse import parse_qsl

import httpx
import msgspec
from msgspec import Meta, Struct
from starlette.responses import StreamingResponse

from ringrift_cluster.api.call import RequestContext
from ringrift_cluster.api.writes import record_audit_event
from ringrift_cluster.config.members import voter_urls_from_state
from ringrift_cluster.protocol.frames import BrokenFrame
from ringrift_cluster.protocol.http_errors import NOT_SENT
from ringrift_cluster.protocol.problems import ERROR_KINDS, Problem, StreamInterrupted, decode_problem_document
from ringrift_cluster.protocol.wire import encode_request
from ringrift_cluster.relay.asgi_request import AsgiApp, AsgiRequest, IncompleteResponse
from ringrift_cluster.relay.protocol import (
    MAX_BODY_BYTES,
    MAX_QUERY_CHARS,
    AllowedRoute,
    ChannelDecoder,
    RelayedCaller,
    ResponseHead,
    TunnelRequest,
    decode_response_head,
    encode_frame,
    encode_message,
    find_allowed_route,
)
from ringrift_cluster.relay.server import NoTunnelChannel, NoTunnelResponse, TunnelBusy
from statemachine.cluster.tokens import GRANTS
from statemachine.errors import UNDECODABLE, Code
from statemachine.schema.peers import PeerStatus
from statemachine.types import Id, Scope

log = logging.getLogger("ringrift.relay")

FRAMES_MEDIA_TYPE = "application/vnd.ringrift.frames"
FORWARD_PATH = "/relay/forward"
CONNECT_TIMEOUT_S = 2.0
#: Timeout for a voter's response. The voter has its own timeout for the target's response headers and reports it.
RESPONSE_TIMEOUT_S = 15.0
#: Total retry time and pause between retries, which cover a tunnel that moves to another voter.
RETRY_S, PAUSE_S = 4.0, 0.3
#: Maximum `wait` of a forwarded read. It must be well below `RESPONSE_TIMEOUT_S`.
MAX_WAIT_S = 5.0
#: Limits for the target's error response: bytes to read, seconds to wait, and characters of detail to pass on.
MAX_ERROR_BYTES, ERROR_READ_TIMEOUT_S, DETAIL_CHARS = 64 * 1024, 5.0, 1000
#: Error codes that mean that a voter did not forward the request, so another voter can be tried.
NOT_FORWARDED = frozenset(code for code, kind in ERROR_KINDS.items() if kind.ask_another)
#: Paths whose 503 responses have a body that monitoring tools read.
PROBES = frozenset({"/health", "/ready"})


@dataclass(frozen=True, slots=True)
class ForwardedRequest:
    """A request to another node. `path` is decoded, `query` is URL-encoded, and `body` is a JSON object or empty."""

    method: Literal["GET", "POST"]
    path: str
    query: str = ""
    body: bytes = b""


class ForwardBody(Struct, frozen=True, forbid_unknown_fields=True):
    """A request to send an HTTP request to another node and return that node's response."""

    #: The target node.
    node_id: Id
    #: The path to request on the target node.
    path: Annotated[str, Meta(max_length=1024)]
    method: Literal["GET", "POST"] = "GET"
    #: The query string of the forwarded request.
    query: Annotated[str, Meta(max_length=MAX_QUERY_CHARS)] = ""
    #: The JSON body of the forwarded request. Used only for POST requests.
    body: dict[str, Any] | None = None
    #: Set by a forwarding node. The response is sent in frames, and the request is not passed to another voter.
    framed: bool = False

    @property
    def request(self) -> ForwardedRequest:
        return ForwardedRequest(
            self.method, self.path, self.query, b"" if self.body is None else msgspec.json.encode(self.body)
        )


@dataclass(frozen=True, slots=True)
class NodeResponse:
    """The response of another node. The owner must call `leave`, whether or not it reads the whole body.

    `pieces` yields the body in chunks, and raises StreamInterrupted if it is interrupted. Empty chunks are keep-alives.
    """

    head: ResponseHead
    pieces: AsyncGenerator[bytes]
    leave: Callable[[], Awaitable[None]]


class RetryableForwardError(Problem):
    """Forwarding failed and is safe to retry, because the request did not reach its target or was a read."""


async def forward_request(
    call: RequestContext, node: str, request: ForwardedRequest, *, retry_s: float | None = None
) -> NodeResponse:
    """Send a request to `node` by any available route and return the response. Raises Problem on failure."""
    check_forwarding_allowed(call, request)
    services = call.services
    state = services.replica.live_state()
    is_self_or_voter = not is_other_node(call, node) or node in get_voter_http_addresses(call)
    if state is not None and node not in state.peers and not is_self_or_voter:
        raise Problem(Code.NOT_FOUND, f"no node {node!r} is known; GET /peers lists the nodes")
    deadline_s = services.monotonic_s() + (RETRY_S if retry_s is None else retry_s)
    while True:
        try:
            response = await try_send_locally_or_via_tunnel(call, node, request) or await _send_via_voters(
                call, node, request
            )
        except RetryableForwardError as problem:
            _raise_if_node_has_left(call, node)
            if services.monotonic_s() > deadline_s:
                raise Problem(problem.code, _describe_node_outage(call, node) or problem.detail) from None
        else:
            return (
                response
                if response.head.status < 300
                else await _raise_error_response_unless_probe(node, request, response)
            )
        await asyncio.sleep(PAUSE_S)


def _describe_node_outage(call: RequestContext, node: str) -> str:
    """Return a message if the cluster has also lost contact with the node, so that no route is to blame."""
    state = call.services.replica.live_state()
    peer = state.peers.get(node) if state is not None else None
    if peer is None or peer.status is PeerStatus.ALIVE:
        return ""
    return f"node {node!r} is down or disconnected, and sends no heartbeats; start it again, or check its network"


def _raise_if_node_has_left(call: RequestContext, node: str) -> None:
    """Raise Problem if the node announced its departure, because waiting for its tunnel is then useless."""
    state = call.services.replica.live_state()
    peer = state.peers.get(node) if state is not None else None
    if peer is None or not peer.left:
        return
    if peer.ephemeral:
        raise Problem(
            Code.NOT_FOUND,
            f"the ephemeral node {node!r} has left the cluster ({peer.left}), and its job logs have left with it; "
            "`ringrift-node jobs show JOB` still shows the outcome of a job",
        )
    raise Problem("unreachable", f"node {node!r} has left the cluster ({peer.left}); start it again to reach it")


def check_forwarding_allowed(call: RequestContext, request: ForwardedRequest) -> AllowedRoute:
    """Check that the request can be forwarded and that the caller may make it. Raises Problem otherwise."""
    rule = find_allowed_route(request.method, request.path)
    if rule is None:
        raise Problem(
            "forbidden",
            f"{request.method} {request.path} cannot be forwarded; see POST {FORWARD_PATH} for the requests that can",
        )
    if rule.scope not in GRANTS[call.caller.scope]:
        raise Problem("forbidden", f"token {call.caller.name!r} lacks the required scope {rule.scope}")
    if len(request.body) > MAX_BODY_BYTES:
        raise Problem("too_large", f"the request is too large to forward; the body limit is {MAX_BODY_BYTES} bytes")
    if len(request.query) > MAX_QUERY_CHARS:
        raise Problem("too_large", f"the query is too long to forward; the limit is {MAX_QUERY_CHARS} characters")
    if _is_wait_parameter_too_long(request.query):
        raise Problem(Code.INVALID, f"invalid query: `wait` must be at most {MAX_WAIT_S:g} s in a forwarded request")
    return rule


def _is_wait_parameter_too_long(query: str) -> bool:
    try:
        return any(not float(value) <= MAX_WAIT_S for name, value in parse_qsl(query) if name == "wait")
    except ValueError:
        return False  # The target node reports a non-numeric value.


async def try_send_locally_or_via_tunnel(
    call: RequestContext, node: str, request: ForwardedRequest
) -> NodeResponse | None:
    """Send the request if `node` is this node or has a tunnel to it, and return None otherwise. Raises Problem."""
    services = call.services
    tunnel, own_app = services.links.tunnel_server, services.links.own_app
    is_local = node == services.replica.status().node_id
    if (own_app is None or not is_local) and (tunnel is None or node not in tunnel.channels):
        return None
    if check_forwarding_allowed(call, request).scope is Scope.ADMIN:
        # Record the action here, because a non-voting target learns the caller's identity only from this voter.
        await record_audit_event(call, f"relay {request.method} {request.path}", node)
    caller = RelayedCaller(call.caller.name, call.caller.scope, call.caller.peer)
    tunnel_request = TunnelRequest("0", request.method, request.path, request.query, request.body, caller)
    if own_app is not None and is_local:
        return await _send_to_local_asgi_app(own_app, tunnel_request)
    assert tunnel is not None
    try:
        answer = await tunnel.relay_request(node, tunnel_request)
    except NoTunnelChannel:
        return None
    except TunnelBusy as error:
        raise Problem("busy", str(error)) from None
    except NoTunnelResponse as error:
        raise _build_no_response_error(request, str(error)) from None

    async def close_tunnel_response() -> None:
        answer.release()

    return NodeResponse(answer.head, _translate_stream_errors(answer.pieces), close_tunnel_response)


async def _send_to_local_asgi_app(app: AsgiApp, sent: TunnelRequest) -> NodeResponse:
    asgi_request = AsgiRequest(app, sent)
    await asgi_request.__aenter__()
    try:
        return NodeResponse(
            await asgi_request.read_response_head(),
            _translate_stream_errors(asgi_request.stream_body_chunks()),
            asgi_request.close,
        )
    except BaseException:
        await asgi_request.close()
        raise


async def _send_via_voters(call: RequestContext, node: str, request: ForwardedRequest) -> NodeResponse:
    """Forward the request through another voter. Raises Problem, or RetryableForwardError if none can."""
    services, voters = call.services, get_voter_http_addresses(call)
    status = services.replica.status()
    if services.links.http is None:
        raise Problem("unreachable", "this node does not forward requests to other nodes")
    last_used = services.links.channel_voters.get(node)
    other_voters = [voter for voter in voters if voter != status.node_id]
    other_voters.sort(key=lambda voter: (voter != last_used, voter not in status.voters_heard, voter))
    problem = RetryableForwardError(
        "unreachable",
        f"node {node!r} has no tunnel to a reachable voter; check that it is running, and see GET /relay/status",
    )
    candidate_voters = [node] if node in voters else other_voters
    for voter in candidate_voters:
        try:
            response = await _send_via_voter(call, services.links.http, voters[voter], node, request)
        except RetryableForwardError as error:
            problem = error if error.code != "no_channel" else problem
            continue
        services.links.channel_voters[node] = voter
        return response
    services.links.channel_voters.pop(node, None)
    raise problem


async def _send_via_voter(
    call: RequestContext, http: httpx.AsyncClient, url: str, node: str, request: ForwardedRequest
) -> NodeResponse:
    """Forward the request through the voter at `url`. Raises Problem or RetryableForwardError on failure."""
    body = msgspec.json.decode(request.body) if request.body else None
    forward_body = ForwardBody(node, request.path, request.method, request.query, body, framed=True)
    headers = {"content-type": "application/json", "accept-encoding": "identity"}
    if authorization := call.header(b"authorization"):
        headers["authorization"] = authorization
    http_request = http.build_request(
        "POST",
        url + FORWARD_PATH,
        content=encode_request(forward_body),
        headers=headers,
        timeout=httpx.Timeout(RESPONSE_TIMEOUT_S, connect=CONNECT_TIMEOUT_S),
    )
    try:
        response = await http.send(http_request, stream=True)
    except NOT_SENT as error:
        log.info("event=voter_not_asked url=%s to=%s reason=%s", url, node, error)
        raise RetryableForwardError("no_channel", f"the voter at {url} cannot be reached") from None
    except httpx.HTTPError as error:
        if request.method == "GET":
            raise RetryableForwardError("no_channel", f"the voter at {url} did not respond") from None
        raise _build_no_response_error(
            request, f"the voter that forwards requests to {node} did not respond: {error!r}"
        ) from None
    try:
        if response.status_code != httpx.codes.OK:
            problem = decode_problem_document(await anext(response.aiter_raw(64 * 1024), b""))
            await response.aclose()
            if problem.code in NOT_FORWARDED:
                raise RetryableForwardError(problem.code, problem.detail)
            raise Problem(problem.code if problem.code in ERROR_KINDS else "unreachable", problem.detail)
        chunks = _read_frame_payloads(response)
        return NodeResponse(
            decode_response_head(await anext(chunks, b"")), _translate_stream_errors(chunks), response.aclose
        )
    except (httpx.HTTPError, BrokenFrame) as error:
        await response.aclose()
        raise _build_no_response_error(
            request, f"the response from {node} was interrupted: {str(error) or type(error).__name__}"
        ) from None
    except asyncio.CancelledError:
        await response.aclose()
        raise


async def _read_frame_payloads(response: httpx.Response) -> AsyncGenerator[bytes]:
    """Yield the payloads of a framed response. Raises HTTPError or BrokenFrame."""
    frames = ChannelDecoder()
    async for data in response.aiter_raw():
        for payload in frames.feed(data):
            yield payload
    if frames.has_partial_frame:
        raise BrokenFrame("the response ended in the middle of a frame")


async def _translate_stream_errors(pieces: AsyncGenerator[bytes]) -> AsyncGenerator[bytes]:
    """Yield the chunks of `pieces`, converting transport errors to StreamInterrupted."""
    try:
        async with aclosing(pieces):
            async for chunk in pieces:
                yield chunk
    except (IncompleteResponse, NoTunnelResponse, BrokenFrame, httpx.HTTPError) as error:
        raise StreamInterrupted(str(error) or type(error).__name__) from error


def _build_no_response_error(request: ForwardedRequest, message: str) -> Problem:
    return Problem("unreachable" if request.method == "GET" else "outcome_unknown", message)


async def _raise_error_response_unless_probe(
    node: str, request: ForwardedRequest, answer: NodeResponse
) -> NodeResponse:
    """Raise the target's error response as a Problem. A probe's 503 is returned instead, without the leader address."""
    body = await read_bounded_body(answer, MAX_ERROR_BYTES, ERROR_READ_TIMEOUT_S)
    status, media_type = answer.head.status, answer.head.media_type
    if request.path in PROBES and status == 503 and media_type.startswith("application/json"):
        try:
            document = msgspec.json.decode(body, type=dict[str, Any])
        except UNDECODABLE:
            raise Problem("unreachable", f"cannot decode the response from {node!r}") from None
        document.pop("leader", None)
        return _build_response_from_bytes(answer.head, msgspec.json.encode(document))
    problem = decode_problem_document(body)
    detail = problem.detail[:DETAIL_CHARS] or f"node {node!r} responded with status {status}"
    raise Problem(problem.code, detail) if problem.code in ERROR_KINDS else _build_no_response_error(request, detail)


async def read_bounded_body(response: NodeResponse, max_bytes: int, timeout_s: float) -> bytes:
    """Read a response body and release the response.

    Return only the start of a body that exceeds `max_bytes`, takes longer than `timeout_s` or is interrupted.
    """
    body = bytearray()
    try:
        async with asyncio.timeout(timeout_s), aclosing(response.pieces) as chunks:
            async for chunk in chunks:
                body += chunk
                if len(body) > max_bytes:
                    break
    except (TimeoutError, StreamInterrupted) as error:
        log.info("event=response_not_read reason=%s", error)
    finally:
        await response.leave()
    return bytes(body)


def _build_response_from_bytes(head: ResponseHead, body: bytes) -> NodeResponse:
    async def yield_whole_body() -> AsyncGenerator[bytes]:
        yield body

    async def do_nothing() -> None:
        return

    return NodeResponse(head, yield_whole_body(), do_nothing)


# Responses to the client


class ForwardedResponse(StreamingResponse):
    """Streams another node's response to the client. `leave` is always awaited at the end, even after an error."""

    def __init__(
        self,
        pieces: AsyncGenerator[bytes],
        leave: Callable[[], Awaitable[None]],
        media_type: str,
        status: int = 200,
    ) -> None:
        super().__init__(pieces, status, media_type=media_type)
        self._leave = leave

    async def __call__(self, scope: Any, receive: Any, send: Any) -> None:
        try:
            await super().__call__(scope, receive, send)
        finally:
            await self._leave()


def to_streaming_response(answer: NodeResponse) -> ForwardedResponse:
    return ForwardedResponse(answer.pieces, answer.leave, answer.head.media_type, answer.head.status)


def encode_response_as_frames(answer: NodeResponse) -> ForwardedResponse:
    """Return the response in frames, so that the forwarding node can detect a truncated or stalled response."""

    async def encode_response_frames() -> AsyncGenerator[bytes]:
        yield encode_message(answer.head)
        async with aclosing(answer.pieces) as pieces:
            async for piece in pieces:
                yield encode_frame(piece)

    return ForwardedResponse(encode_response_frames(), answer.leave, FRAMES_MEDIA_TYPE)


def limit_response_duration(answer: NodeResponse, seconds: float) -> NodeResponse:
    """Return a response that raises StreamInterrupted unless it ends within `seconds`, despite keep-alives."""
    clock = asyncio.get_running_loop().time
    deadline_s = clock() + seconds

    async def stream_until_deadline() -> AsyncGenerator[bytes]:
        async with aclosing(answer.pieces) as parts:
            while True:
                try:
                    async with asyncio.timeout_at(deadline_s):
                        chunk = await anext(parts, None)
                except TimeoutError:
                    chunk = b""
                if chunk is None:
                    return
                if clock() >= deadline_s:
                    raise StreamInterrupted(f"the response did not complete within {seconds:g} s")
                yield chunk

    return replace(answer, pieces=stream_until_deadline())


# Helpers for routes that may forward their request


def is_other_node(call: RequestContext, node: str | None) -> bool:
    """Return whether `node` is set and identifies a node other than this one."""
    return bool(node) and node != call.services.replica.status().node_id


async def post_to_node(call: RequestContext, node: str | None, path: str, body: Struct) -> ForwardedResponse:
    """Forward a POST request to another node and return its response. Raises Problem on failure."""
    return to_streaming_response(
        await forward_request(call, node or "", ForwardedRequest("POST", path, body=encode_request(body)))
    )


def get_voter_http_addresses(call: RequestContext) -> dict[str, str]:
    """Return the HTTP addresses of all voters, including this node if it is one."""
    return voter_urls_from_state(call.services.replica.live_state()) or dict(call.services.voters)

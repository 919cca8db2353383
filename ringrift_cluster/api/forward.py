"""Sends a request on to the node that it is for, wherever that node is connected.

    any node -- POST /relay/forward --> the target, if it votes, or the voter with its channel --> the target

`forward_request` tries this node itself, then a channel to this node, then the other voters.

A caller's token is sent to voters alone; the target learns from the voter who asks. What the target refuses is
repeated in this node's own words, because a client sends its token to where a refusal says that the leader is.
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

from ringrift_cluster.api.call import Call
from ringrift_cluster.api.writes import record_act
from ringrift_cluster.config.members import urls_in_log
from ringrift_cluster.protocol.frames import BrokenFrame
from ringrift_cluster.protocol.http_errors import NOT_SENT
from ringrift_cluster.protocol.problems import TABLE, BrokenOff, Problem, read_problem
from ringrift_cluster.relay.asgi_request import AnswerBroken, AsgiApp, AsgiRequest
from ringrift_cluster.relay.protocol import (
    MAX_BODY_BYTES,
    MAX_QUERY_CHARS,
    AllowedRequest,
    AnswerHead,
    ChannelDecoder,
    RelayedCaller,
    TunnelRequest,
    allowed_request,
    decode_head,
    encode_frame,
    encode_message,
)
from ringrift_cluster.relay.server import NoAnswer, NoChannel, TunnelBusy
from statemachine.cluster.tokens import GRANTS
from statemachine.errors import UNDECODABLE, Code
from statemachine.types import Id, Scope

log = logging.getLogger("ringrift.relay")

FRAMES_MEDIA_TYPE = "application/vnd.ringrift.frames"
FORWARD_PATH = "/relay/forward"
CONNECT_S = 2.0
#: the voter itself waits for the head of an answer and says when there is none
HEAD_S = 15.0
#: a node whose channel moves to another voter is asked again for so long, after such pauses
RETRY_S, PAUSE_S = 4.0, 0.3
#: the longest `wait` of a read at another node; well below HEAD_S
MAX_WAIT_S = 5.0
#: how much of a refusal is read, for how long, and how much of its text is repeated
REFUSAL_BYTES, REFUSAL_S, DETAIL_CHARS = 64 * 1024, 5.0, 1000
#: codes with which a voter says that it has not sent the request on, so that another one may be asked
NOT_FORWARDED = frozenset(code for code, kind in TABLE.items() if kind.ask_another)
#: their 503 has a body for monitors
PROBES = frozenset({"/health", "/ready"})


@dataclass(frozen=True, slots=True)
class ForwardedRequest:
    """What a node is asked. `path` is decoded, `query` as in a URL, `body` a JSON object or nothing."""

    method: Literal["GET", "POST"]
    path: str
    query: str = ""
    body: bytes = b""


class ForwardBody(Struct, frozen=True, forbid_unknown_fields=True):
    """The body of POST /relay/forward."""

    node_id: Id
    path: Annotated[str, Meta(max_length=1024)]
    method: Literal["GET", "POST"] = "GET"
    query: Annotated[str, Meta(max_length=MAX_QUERY_CHARS)] = ""
    #: for a POST
    body: dict[str, Any] | None = None
    #: asked by a node that passes it on itself: the answer comes in frames, and no further node is asked
    framed: bool = False

    @property
    def request(self) -> ForwardedRequest:
        return ForwardedRequest(
            self.method, self.path, self.query, b"" if self.body is None else msgspec.json.encode(self.body)
        )


@dataclass(frozen=True, slots=True)
class ForwardedAnswer:
    """The answer of another node. `pieces` raises BrokenOff; empty ones mean that the node is still at work.

    Whoever has it calls `leave`, at its end or before it.
    """

    head: AnswerHead
    pieces: AsyncGenerator[bytes, None]
    leave: Callable[[], Awaitable[None]]


class NotForwarded(Problem):
    """The request did not reach its node, or it was a read: it may be sent again."""


async def forward_request(call: Call, node: str, request: ForwardedRequest) -> ForwardedAnswer:
    """Ask a node, wherever it is. Raises Problem."""
    check_allowed(call, request)
    services = call.services
    state = services.replica.live_state()
    known = not is_other_node(call, node) or node in voter_addresses(call)
    if state is not None and node not in state.peers and not known:
        raise Problem(Code.NOT_FOUND, f"no node {node!r} is known; GET /peers lists them")
    until_s = services.monotonic_s() + RETRY_S
    while True:
        try:
            answer = await ask_directly(call, node, request) or await _ask_voters(call, node, request)
        except NotForwarded as problem:
            if services.monotonic_s() > until_s:
                raise Problem(problem.code, problem.detail) from None
        else:
            return answer if answer.head.status < 300 else await _refusal(node, request, answer)
        await asyncio.sleep(PAUSE_S)


def check_allowed(call: Call, request: ForwardedRequest) -> AllowedRequest:
    """Raises Problem if the request is not among those that are forwarded, or the caller may not make it."""
    found = allowed_request(request.method, request.path)
    if found is None:
        raise Problem(
            "forbidden",
            f"{request.method} {request.path} is not passed on to other nodes; see POST {FORWARD_PATH} for what is",
        )
    if found.scope not in GRANTS[call.caller.scope]:
        raise Problem("forbidden", f"token {call.caller.name!r} is not good for this; it needs {found.scope}")
    if len(request.body) > MAX_BODY_BYTES or len(request.query) > MAX_QUERY_CHARS:
        raise Problem("too_large", f"a request to another node has at most {MAX_BODY_BYTES} bytes of body")
    if _waits_long(request.query):
        raise Problem(Code.INVALID, f"the query: a request to another node has a `wait` of at most {MAX_WAIT_S:g} s")
    return found


def _waits_long(query: str) -> bool:
    try:
        return any(not float(value) <= MAX_WAIT_S for name, value in parse_qsl(query) if name == "wait")
    except ValueError:
        return False  # no number: the node says so itself


async def ask_directly(call: Call, node: str, request: ForwardedRequest) -> ForwardedAnswer | None:
    """The answer of this node itself, or of one whose channel is here; None if it is neither. Raises Problem."""
    services = call.services
    tunnel, own_app = services.links.tunnel_server, services.links.own_app
    is_own = node == services.replica.status().node_id
    if (own_app is None or not is_own) and (tunnel is None or node not in tunnel.channels):
        return None
    if check_allowed(call, request).scope is Scope.ADMIN:
        # Recorded here, because a target that does not vote knows the caller only from this voter.
        await record_act(call, f"relay {request.method} {request.path}", node)
    caller = RelayedCaller(call.caller.name, call.caller.scope, call.caller.peer)
    sent = TunnelRequest("0", request.method, request.path, request.query, request.body, caller)
    if own_app is not None and is_own:
        return await _ask_own_app(own_app, sent)
    assert tunnel is not None
    try:
        answer = await tunnel.ask(node, sent)
    except NoChannel:
        return None
    except TunnelBusy as error:
        raise Problem("busy", str(error)) from None
    except NoAnswer as error:
        raise _unanswered(request, str(error)) from None

    async def leave() -> None:
        answer.leave()

    return ForwardedAnswer(answer.head, _unbroken(answer.pieces), leave)


async def _ask_own_app(app: AsgiApp, sent: TunnelRequest) -> ForwardedAnswer:
    asked = AsgiRequest(app, sent)
    await asked.__aenter__()
    try:
        return ForwardedAnswer(await asked.head(), _unbroken(asked.pieces()), asked.close)
    except BaseException:
        await asked.close()
        raise


async def _ask_voters(call: Call, node: str, request: ForwardedRequest) -> ForwardedAnswer:
    """The answer through another voter. Raises Problem, NotForwarded when none of them reaches the node."""
    services, voters = call.services, voter_addresses(call)
    status = services.replica.status()
    if services.links.http is None:
        raise Problem("unreachable", "this node asks no others")
    last_used = services.links.channel_voters.get(node)
    others = [voter for voter in voters if voter != status.node_id]
    others.sort(key=lambda voter: (voter != last_used, voter not in status.voters_heard, voter))
    problem = NotForwarded(
        "unreachable", f"{node!r} holds no channel to a voter that answers; is it up? see GET /relay/status"
    )
    for voter in [node] if node in voters else others:
        try:
            answer = await _ask_voter(call, services.links.http, voters[voter], node, request)
        except NotForwarded as error:
            problem = error if error.code != "no_channel" else problem
            continue
        services.links.channel_voters[node] = voter
        return answer
    services.links.channel_voters.pop(node, None)
    raise problem


async def _ask_voter(
    call: Call, http: httpx.AsyncClient, url: str, node: str, request: ForwardedRequest
) -> ForwardedAnswer:
    """The answer through one voter. Raises Problem, NotForwarded."""
    body = msgspec.json.decode(request.body) if request.body else None
    order = ForwardBody(node, request.path, request.method, request.query, body, framed=True)
    headers = {"content-type": "application/json", "accept-encoding": "identity"}
    if given := call.header(b"authorization"):
        headers["authorization"] = given
    sent = http.build_request(
        "POST",
        url + FORWARD_PATH,
        content=msgspec.json.encode(order),
        headers=headers,
        timeout=httpx.Timeout(HEAD_S, connect=CONNECT_S),
    )
    try:
        response = await http.send(sent, stream=True)
    except NOT_SENT as error:
        log.info("event=voter_not_asked url=%s to=%s reason=%s", url, node, error)
        raise NotForwarded("no_channel", f"the voter at {url} cannot be reached") from None
    except httpx.HTTPError as error:
        if request.method == "GET":
            raise NotForwarded("no_channel", f"the voter at {url} does not answer") from None
        raise _unanswered(request, f"the voter that passes it on to {node} did not answer: {error!r}") from None
    try:
        if response.status_code != httpx.codes.OK:
            said = read_problem(await anext(response.aiter_raw(64 * 1024), b""))
            await response.aclose()
            if said.code in NOT_FORWARDED:
                raise NotForwarded(said.code, said.detail)
            raise Problem(said.code if said.code in TABLE else "unreachable", said.detail)
        pieces = _unframed(response)
        return ForwardedAnswer(decode_head(await anext(pieces, b"")), _unbroken(pieces), response.aclose)
    except (httpx.HTTPError, BrokenFrame) as error:
        await response.aclose()
        raise _unanswered(request, f"the answer of {node} broke off: {str(error) or type(error).__name__}") from None
    except asyncio.CancelledError:
        await response.aclose()
        raise


async def _unframed(response: httpx.Response) -> AsyncGenerator[bytes, None]:
    """The payloads of a framed answer. Raises HTTPError, BrokenFrame."""
    frames = ChannelDecoder()
    async for data in response.aiter_raw():
        for payload in frames.feed(data):
            yield payload
    if frames.unfinished:
        raise BrokenFrame("the answer ends within a frame")


async def _unbroken(pieces: AsyncGenerator[bytes, None]) -> AsyncGenerator[bytes, None]:
    """The same pieces, with any failure as BrokenOff."""
    try:
        async with aclosing(pieces):
            async for piece in pieces:
                yield piece
    except (AnswerBroken, NoAnswer, BrokenFrame, httpx.HTTPError) as error:
        raise BrokenOff(str(error) or type(error).__name__) from error


def _unanswered(request: ForwardedRequest, sentence: str) -> Problem:
    return Problem("unreachable" if request.method == "GET" else "outcome_unknown", sentence)


async def _refusal(node: str, request: ForwardedRequest, answer: ForwardedAnswer) -> ForwardedAnswer:
    """The 503 of a probe, without the address of the leader. Raises Problem for all other refusals."""
    try:
        body = await _beginning(answer)
    finally:
        await answer.leave()
    status, kind = answer.head.status, answer.head.media_type
    if request.path in PROBES and status == 503 and kind.startswith("application/json"):
        try:
            document = msgspec.json.decode(body, type=dict[str, Any])
        except UNDECODABLE:
            raise Problem("unreachable", f"the answer of {node!r} cannot be read") from None
        document.pop("leader", None)
        return _complete(answer.head, msgspec.json.encode(document))
    problem = read_problem(body)
    detail = problem.detail[:DETAIL_CHARS] or f"{node!r} answered {status}"
    raise Problem(problem.code, detail) if problem.code in TABLE else _unanswered(request, detail)


async def _beginning(answer: ForwardedAnswer) -> bytes:
    """The first bytes of a body: a refusal has no more."""
    body = b""
    try:
        async with asyncio.timeout(REFUSAL_S), aclosing(answer.pieces) as pieces:
            async for piece in pieces:
                body += piece
                if len(body) > REFUSAL_BYTES:
                    break
    except (TimeoutError, BrokenOff) as error:
        log.info("event=refusal_not_read reason=%s", error)
    return body


def _complete(head: AnswerHead, body: bytes) -> ForwardedAnswer:
    async def pieces() -> AsyncGenerator[bytes, None]:
        yield body

    async def leave() -> None:
        return

    return ForwardedAnswer(head, pieces(), leave)


# Answers on their way to the client


class ForwardedResponse(StreamingResponse):
    """The answer of another node as this one's. `leave` is awaited however it ends."""

    def __init__(
        self,
        pieces: AsyncGenerator[bytes, None],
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


def as_response(answer: ForwardedAnswer) -> ForwardedResponse:
    return ForwardedResponse(answer.pieces, answer.leave, answer.head.media_type, answer.head.status)


def as_framed_response(answer: ForwardedAnswer) -> ForwardedResponse:
    """The same for a node that passes it on itself: it learns when the answer broke off or fell silent."""

    async def frames() -> AsyncGenerator[bytes, None]:
        yield encode_message(answer.head)
        async with aclosing(answer.pieces) as pieces:
            async for piece in pieces:
                yield encode_frame(piece)

    return ForwardedResponse(frames(), answer.leave, FRAMES_MEDIA_TYPE)


def with_deadline(answer: ForwardedAnswer, seconds: float) -> ForwardedAnswer:
    """The same, broken off when it has not ended by then: signs of life alone keep nothing open."""
    clock = asyncio.get_running_loop().time
    until_s = clock() + seconds

    async def pieces() -> AsyncGenerator[bytes, None]:
        async with aclosing(answer.pieces) as parts:
            while True:
                try:
                    async with asyncio.timeout_at(until_s):
                        piece = await anext(parts, None)
                except TimeoutError:
                    piece = b""
                if piece is None:
                    return
                if clock() >= until_s:
                    raise BrokenOff(f"it did not end within {seconds:g} s")
                yield piece

    return replace(answer, pieces=pieces())


# What routes need to decide whether they forward


def is_other_node(call: Call, node: str | None) -> bool:
    """Whether a request that names a node is for another one than this."""
    return bool(node) and node != call.services.replica.status().node_id


async def post_to_node(call: Call, node: str | None, path: str, body: Struct) -> ForwardedResponse:
    """The answer of another node to a POST. Raises Problem."""
    return as_response(
        await forward_request(call, node or "", ForwardedRequest("POST", path, body=msgspec.json.encode(body)))
    )


def voter_addresses(call: Call) -> dict[str, str]:
    """The HTTP addresses of the voters, this one's too."""
    return urls_in_log(call.services.replica.live_state()) or dict(call.services.voters)

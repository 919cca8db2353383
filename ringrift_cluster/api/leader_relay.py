"""Relays the requests that only the leader can serve, so that a client needs to reach only one node.

    any node --> the leader
    any node --> another voter --> the leader     (if the node cannot reach the leader, or does not know it)

The leader receives the original request, with the caller's token and request ID, on the original route. It therefore
authorizes, audits and deduplicates the request as if the client had sent it, and it may run an earlier release. The
token is sent only to voters.

Commands do not need this module, because the replica forwards them.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, Awaitable, Callable

import httpx
from msgspec import Struct

from ringrift_cluster.api.call import RequestContext
from ringrift_cluster.api.forward import CONNECT_TIMEOUT_S, ForwardedResponse, get_voter_http_addresses
from ringrift_cluster.api.older_clients import read_client_level
from ringrift_cluster.api.writes import REQUEST_ID
from ringrift_cluster.protocol.http_errors import NOT_SENT, describe_error
from ringrift_cluster.protocol.problems import (
    ERROR_KINDS,
    ClientDisconnected,
    Problem,
    StreamInterrupted,
    decode_problem_document,
)
from ringrift_cluster.protocol.wire import FEATURE_LEVEL_HEADER, decode_response, encode_request
from statemachine.errors import UNDECODABLE
from statemachine.replica import NoLeader

#: The number of nodes that have relayed a request. The limit ends a loop between nodes that disagree on the leader.
HOPS_HEADER = b"ringrift-hops"
MAX_HOPS = 2
#: Timeouts for the leader's response. The slowest write waits for a new voter to start its log and catch up.
READ_TIMEOUT_S, WRITE_TIMEOUT_S = 5.0, 45.0
#: A voter writes a new snapshot before it starts to send a backup.
STREAM_TIMEOUT_S = 120.0


async def serve_on_leader[T](
    call: RequestContext, serve: Callable[[], Awaitable[T]], response_type: type[T], body: Struct | None = None
) -> T:
    """Return the result of `serve` if this node is the leader. Otherwise relay the request and return the response.

    `body` is the request's decoded body. `serve` raises NoLeader only if it has changed nothing. Raises Problem, or any
    exception of `serve`.
    """
    replica = call.services.replica
    if replica.status().role == "leader":
        try:
            return await serve()
        except NoLeader:
            # A leader that is asked to remove itself transfers its leadership first.
            if replica.status().role == "leader":
                raise
    return await _cancel_on_disconnect(call, _relay_request(call, response_type, body))


async def stream_from_voter(call: RequestContext) -> ForwardedResponse:
    """Send a GET request to the first reachable voter, and stream that voter's response. Raises Problem."""
    http = call.services.links.http
    if http is None:
        raise Problem("no_leader", "this node does not contact other nodes; send the request to a voter")
    reason = "no voter is known"
    for voter, url in _list_relay_targets(call, hops=0):
        request = http.build_request(
            "GET",
            url + call.scope["path"],
            headers={b"authorization": call.headers.get(b"authorization", b"")},
            timeout=httpx.Timeout(STREAM_TIMEOUT_S, connect=CONNECT_TIMEOUT_S),
        )
        try:
            response = await http.send(request, stream=True)
        except httpx.HTTPError as error:
            reason = f"{voter}: {describe_error(error)}"
            continue
        media_type = response.headers.get("content-type", "")
        return ForwardedResponse(_read_chunks(response), response.aclose, media_type, response.status_code)
    raise Problem("no_leader", f"cannot relay the request to a voter ({reason}); retry, or send the request to a voter")


async def _read_chunks(response: httpx.Response) -> AsyncGenerator[bytes]:
    try:
        async for chunk in response.aiter_bytes():
            yield chunk
    except httpx.HTTPError as error:
        raise StreamInterrupted(describe_error(error)) from error


async def _cancel_on_disconnect[T](call: RequestContext, relay: Awaitable[T]) -> T:
    """Await the relay while the client waits, so that an abandoned change is not sent to further voters."""
    relay_task = asyncio.ensure_future(relay)
    disconnect_task = asyncio.create_task(_wait_for_disconnect(call))
    try:
        await asyncio.wait((relay_task, disconnect_task), return_when=asyncio.FIRST_COMPLETED)
        if not relay_task.done():
            raise ClientDisconnected
        return relay_task.result()
    finally:
        relay_task.cancel()
        disconnect_task.cancel()


async def _wait_for_disconnect(call: RequestContext) -> None:
    while (await call.receive())["type"] != "http.disconnect":
        pass


async def _relay_request[T](call: RequestContext, response_type: type[T], body: Struct | None) -> T:
    """Try voters until one acts on the request. Raises Problem, which is the first voter's if none of them acts."""
    hops_text = call.header(HOPS_HEADER) or "0"
    hops = int(hops_text) if hops_text in map(str, range(MAX_HOPS)) else MAX_HOPS
    problems = []
    for voter, url in _list_relay_targets(call, hops):
        try:
            return await _send_to_voter(call, voter, url, hops + 1, response_type, body)
        except Problem as problem:
            if not ERROR_KINDS[problem.code].ask_another:
                raise
            problems.append(problem)
    status = call.services.replica.status()
    if status.leader_id is None:
        raise Problem("no_leader", f"{status.node_id} knows of no leader; see `ringrift-node cluster voters list`")
    if problems:
        raise problems[0]
    raise _build_not_relayed_error(call, status.leader_id, "the nodes do not agree on the leader or its address yet")


def _list_relay_targets(call: RequestContext, hops: int) -> list[tuple[str, str]]:
    """Return the IDs and URLs of the voters to try, the leader first. Only the first node tries other voters."""
    status = call.services.replica.status()
    urls = get_voter_http_addresses(call)
    if hops >= MAX_HOPS:
        return []
    voters = [voter for voter in urls if voter != status.node_id and (hops == 0 or voter == status.leader_id)]
    voters.sort(key=lambda voter: (voter != status.leader_id, voter not in status.voters_heard, voter))
    return [(voter, urls[voter]) for voter in voters]


async def _send_to_voter[T](
    call: RequestContext, voter: str, url: str, hops: int, response_type: type[T], body: Struct | None
) -> T:
    http = call.services.links.http
    if http is None:
        raise _build_not_relayed_error(call, voter, "this node does not contact other nodes")
    headers = {
        # Without this header, the HTTP client would add this node's own token, which may permit more than the caller's.
        b"authorization": call.headers.get(b"authorization", b""),
        b"content-type": b"application/json",
        HOPS_HEADER: b"%d" % hops,
        FEATURE_LEVEL_HEADER.encode(): b"%d" % read_client_level(call),
    }
    if REQUEST_ID in call.headers:
        headers[REQUEST_ID] = call.headers[REQUEST_ID]
    is_read = call.scope["method"] in ("GET", "HEAD")
    try:
        response = await http.request(
            "GET" if is_read else call.scope["method"],
            httpx.URL(url + call.scope["path"], query=call.scope["query_string"] or None),
            content=None if body is None else encode_request(body),
            headers=headers,
            timeout=httpx.Timeout(READ_TIMEOUT_S if is_read else WRITE_TIMEOUT_S, connect=CONNECT_TIMEOUT_S),
        )
        if response.is_success:
            index = response.headers.get("ringrift-index", "")
            call.index = int(index) if index.isdecimal() else None
            return decode_response(response.content, response_type)
    except NOT_SENT as error:
        raise _build_not_relayed_error(call, voter, describe_error(error)) from None
    except (httpx.HTTPError, *UNDECODABLE) as error:
        reason = describe_error(error)
    else:
        problem = decode_problem_document(response.content)
        if problem.code in ERROR_KINDS:
            raise Problem(problem.code, problem.detail)
        reason = f"unexpected response with HTTP status {response.status_code}"
    if is_read:
        raise _build_not_relayed_error(call, voter, reason)
    raise Problem(
        "outcome_unknown",
        f"the request was relayed to {voter}, which did not confirm it ({reason}); retry it with the same request ID",
    )


def _build_not_relayed_error(call: RequestContext, leader: str, reason: str) -> Problem:
    node = call.services.replica.status().node_id
    address = call.services.get_voter_http_address(leader) or "an unknown address"
    return Problem(
        "no_leader",
        f"{node} cannot relay the request to the leader {leader} at {address} ({reason}); "
        f"retry, or send the request to {leader}, for example through a port that is forwarded to it",
    )

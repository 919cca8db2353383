"""Selects the voter that a node sends each kind of request to, and fails over to the next voter.

Raft log and snapshots    from `current_voter`, until `switch_to_next_voter` is called    (replication.voter_client)
requests to this node     through a reverse tunnel to the voter that streams the log      (relay.client)
commands, leadership      to the leader first, then to the other voters
heartbeats, secrets       to `current_voter` first, which spreads the load across voters
"""

from __future__ import annotations

import asyncio
import random
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Mapping, Sequence
from contextlib import asynccontextmanager
from functools import partial
from itertools import chain
from typing import Any

import httpx
import msgspec

from executors.backoff import Backoff
from ringrift_cluster.protocol.http_errors import NOT_SENT, describe_error
from ringrift_cluster.protocol.problems import ERROR_KINDS, ProblemDocument, decode_problem_document
from ringrift_cluster.protocol.secrets import SecretRequest, SecretValues
from ringrift_cluster.protocol.voters import Transferred
from statemachine import replica as rp
from statemachine.errors import UNDECODABLE, Code, Refused
from statemachine.types import Beat

PROPOSE, HEARTBEAT = "/propose", "/heartbeat"
MSGPACK = "application/msgpack"
#: Marks commands whose durations and sizes a node has already checked. Only that node knows which of them had a unit.
#: The check protects users from mistakes, so the header needs no permission.
FORWARDED_HEADER = "ringrift-forwarded"

CONNECT_TIMEOUT_S = 2.0
#: Maximum time that a voter waits for the outcome of a proposal.
MAX_WAIT_S = 60.0
#: An unreachable voter is tried last for this long.
UNREACHABLE_PENALTY_S = 10.0
#: Timeouts of a leadership transfer request: per voter, and in total.
TRANSFER_TIMEOUT_S, TOTAL_TRANSFER_TIMEOUT_S = 20.0, 60.0
#: Maximum size of a response body, except for streams and snapshots.
MAX_RESPONSE_BYTES = 16 * 1024 * 1024
#: Delay before retrying a proposal that no voter has accepted.
_BACKOFF = Backoff(0.1, 0.75)


class _HeartbeatResponse(msgspec.Struct):
    index: int


_encode = msgspec.msgpack.Encoder().encode
_decode_proposed = msgspec.msgpack.Decoder(rp.CommittedProposal).decode
_decode_beat = msgspec.json.Decoder(_HeartbeatResponse).decode
_decode_secrets = msgspec.json.Decoder(SecretValues).decode
_decode_leader = msgspec.json.Decoder(Transferred).decode


class VoterConnection:
    """Sends requests to the voters, with failover.

    `urls` maps node IDs to "http://host:port". The voters are shuffled once, to spread the nodes across them.
    """

    def __init__(
        self,
        urls: Mapping[str, str],
        http: httpx.AsyncClient,
        *,
        rng: random.Random | None = None,
        clock: Callable[[], float] = time.monotonic,
    ) -> None:
        if not urls:
            raise ValueError("a follower requires at least one voter")
        self._configured = dict(urls)
        #: The voter URLs from the cluster state, and the URLs currently in use.
        self._replicated_urls: Mapping[str, str] = {}
        self._urls = dict(urls)
        self._rng = rng or random.Random()
        self._order = sorted(urls)
        self._rng.shuffle(self._order)
        self._http = http
        self._clock = clock
        self.leader: str | None = None
        #: The time of the last failed connection to each voter.
        self._unreachable_at_s: dict[str, float] = {}
        #: The voter that is streaming the Raft log to this node, or empty if there is none.
        self.source = ""

    # Voter selection

    @property
    def current_voter(self) -> str:
        """The voter from which the Raft log is requested."""
        return self._order[0]

    @property
    def active_voter_ids(self) -> list[str]:
        """The voters in the cluster state, or the configured voters if the state is not known yet."""
        return [voter for voter in self._order if voter in (self._replicated_urls or self._urls)]

    def url(self, voter: str) -> str:
        return self._urls[voter]

    def switch_to_next_voter(self) -> None:
        """Switch to the next voter.

        The current voter's address may have changed. If the cluster state and the node's settings have different URLs
        for that voter, successive attempts alternate between the two.
        """
        previous = self._order.pop(0)
        self._order.append(previous)
        configured, replicated = self._configured.get(previous, ""), self._replicated_urls.get(previous, "")
        if configured.startswith("https:"):
            # The cluster state may still have the URL from before TLS was enabled.
            replicated = replicated.replace("http://", "https://", 1)
        # Never replace an https URL with an http URL.
        if configured and replicated and configured.startswith("https:") == replicated.startswith("https:"):
            self._urls[previous] = replicated if self._urls[previous] == configured else configured

    def update_addresses(self, urls: Mapping[str, str]) -> None:
        """Update the voter list from the cluster state. Voters listed only in the node's settings are tried last."""
        if urls == self._replicated_urls or not urls:
            return
        self._replicated_urls = dict(urls)
        merged_urls = {**{n: u for n, u in self._configured.items() if n not in urls}, **urls}
        retained = [v for v in self._order if v in urls]
        added = sorted(urls.keys() - set(retained))
        self._rng.shuffle(added)
        self._order = [*retained, *added, *(v for v in self._order if v in merged_urls and v not in urls)]
        # Keep the old URLs, because a request in progress may still fail over to a voter that was just removed.
        self._urls |= merged_urls

    def _list_voters_leader_first(self) -> list[str]:
        """Return the voters with the leader first, but with recently unreachable voters last.

        This node may be unable to reach the leader's address. The other voters forward requests to the leader.
        """
        cutoff = self._clock() - UNREACHABLE_PENALTY_S
        return sorted(
            self._order, key=lambda voter: (self._unreachable_at_s.get(voter, cutoff) > cutoff, voter != self.leader)
        )

    # Requests that any voter can handle

    async def propose(self, commands: Sequence[bytes], timeout_s: float) -> rp.CommittedProposal:
        """Commit the commands through any voter that accepts them, trying the leader first.

        Raises NoLeader, Busy, TooLarge or ReadOnly if the commands were definitely not committed, and OutcomeUnknown if
        they may have been.
        """
        body = _encode([bytes(command) for command in commands])

        async def send_request(voter: str, remaining_s: float) -> rp.CommittedProposal:
            wait = {"timeout": min(remaining_s, MAX_WAIT_S)}
            return await self._post_to_voter(PROPOSE, body, _decode_proposed, voter, remaining_s + 1.0, params=wait)

        # An empty proposal (a barrier) changes nothing, so it is safe to retry.
        retryable = (rp.NoLeader,) if commands else (rp.NoLeader, rp.OutcomeUnknown)
        return await self._request_with_failover(
            self._list_voters_leader_first, send_request, timeout_s, retryable, _BACKOFF.retry_delays(self._rng)
        )

    async def send_heartbeat(self, beat: Beat, timeout_s: float) -> int:
        """Send a heartbeat to any voter that accepts it, and return the log index at which it was applied.

        Raises ReplicaError, or Refused if the heartbeat was rejected.
        """
        send_request = partial(self._post_to_voter, HEARTBEAT, _encode(beat), _decode_beat)
        return (await self._request_with_failover(self._order.copy, send_request, timeout_s)).index

    async def read_secrets(self, request: SecretRequest, timeout_s: float) -> dict[str, str]:
        """Read secret values from any voter that responds. Raises ReplicaError."""
        send_request = partial(self._post_to_voter, request.route.path, _encode(request), _decode_secrets)
        return (await self._request_with_failover(self._order.copy, send_request, timeout_s)).values

    async def transfer_leadership(self, target: str | None) -> str:
        """Request a leadership transfer and return the ID of the new leader. Raises ReplicaError."""
        body = msgspec.json.encode({"target": target} if target else {})

        async def send_request(voter: str, remaining_s: float) -> Transferred:
            within_s = min(remaining_s, TRANSFER_TIMEOUT_S)
            return await self._post_to_voter(
                "/admin/election/start", body, _decode_leader, voter, within_s, "application/json"
            )

        return (
            await self._request_with_failover(self._list_voters_leader_first, send_request, TOTAL_TRANSFER_TIMEOUT_S)
        ).leader_id

    async def _request_with_failover[T](
        self,
        voters: Callable[[], list[str]],
        send_request: Callable[[str, float], Awaitable[T]],
        timeout_s: float,
        retryable_errors: tuple[type[rp.ReplicaError], ...] = (rp.ReplicaError,),
        pauses: Iterable[float] = (),
    ) -> T:
        """Try the voters in order and return the first successful response.

        After an error of a type in `retryable_errors`, try the next voter. After all voters have failed, wait for the
        next delay in `pauses` and start again.
        """
        deadline = self._clock() + timeout_s
        last_error: rp.ReplicaError = rp.NoLeader("no voter could be reached")
        for pause_s in chain((0.0,), pauses):
            if self._clock() + pause_s >= deadline:
                break
            await asyncio.sleep(pause_s)
            for voter in voters():
                remaining_s = deadline - self._clock()
                if remaining_s <= 0:
                    break
                try:
                    return await send_request(voter, remaining_s)
                except retryable_errors as error:
                    last_error = error
        raise last_error

    async def _post_to_voter[T](
        self,
        path: str,
        body: bytes,
        decode: Callable[[bytes], T],
        voter: str,
        within_s: float,
        media_type: str = MSGPACK,
        **request: Any,
    ) -> T:
        """POST to a voter and return the decoded response. Raises ReplicaError, or Refused for a rejected heartbeat."""
        headers = {"content-type": media_type, "accept-encoding": "identity", FORWARDED_HEADER: "1"}
        # Forward the token of the request being served, if any. Otherwise the node's own token is used.
        if caller_authorization := rp.caller_authorization.get():
            headers["authorization"] = caller_authorization
        try:
            async with (
                enforce_response_deadline(within_s),
                self._http.stream(
                    "POST",
                    self._urls[voter] + path,
                    content=body,
                    headers=httpx.Headers(headers, encoding="latin-1"),
                    # A connection failure must be detected before the overall timeout expires.
                    timeout=httpx.Timeout(within_s, connect=min(CONNECT_TIMEOUT_S, within_s / 2)),
                    **request,
                ) as response,
            ):
                response_body = await read_response_body(response)
        except NOT_SENT as error:
            self._unreachable_at_s[voter] = self._clock()
            raise rp.NoLeader(f"voter {voter} is unreachable ({describe_error(error)})") from error
        except httpx.HTTPError as error:
            raise rp.OutcomeUnknown(
                f"the request was sent to voter {voter}, but no response was received ({describe_error(error)})"
            ) from error
        self._unreachable_at_s.pop(voter, None)
        if response.status_code != httpx.codes.OK:
            problem = decode_problem_document(response_body)
            if path == HEARTBEAT and problem.code in tuple(Code):
                raise Refused(Code(problem.code), problem.detail)
            raise _convert_to_replica_error(voter, response.status_code, problem)
        try:
            return decode(response_body)
        except UNDECODABLE as error:
            raise rp.OutcomeUnknown(f"cannot decode the response from voter {voter}: {error}") from error


@asynccontextmanager
async def enforce_response_deadline(seconds: float) -> AsyncIterator[None]:
    """Raise ReadTimeout if the block takes longer than `seconds`. httpx limits only the time between two reads."""
    try:
        async with asyncio.timeout(seconds):
            yield
    except TimeoutError as error:
        raise httpx.ReadTimeout(f"the response took more than {seconds:g} s") from error


async def read_response_body(response: httpx.Response) -> bytes:
    """Read a response body. Raises HTTPError if reading fails or the body exceeds `MAX_RESPONSE_BYTES`."""
    body = bytearray()
    async for chunk in response.aiter_raw():
        body += chunk
        if len(body) > MAX_RESPONSE_BYTES:
            raise httpx.ReadError(f"the response exceeds {MAX_RESPONSE_BYTES} bytes")
    return bytes(body)


def describe_voter_error(voter: str, status: int, problem: ProblemDocument) -> str:
    """Describe an error response from a voter, and add the remedy if it is known."""
    message = f"voter {voter} returned HTTP {status}: {problem.detail or problem.code or 'no reason given'}"
    if status == httpx.codes.UNAUTHORIZED:
        return f"{message}; start this node with --auth-token-file or --join-token-file"
    if not problem.code:
        return f"{message}; the response does not appear to come from a cluster node, so check the voter's address"
    return message


def _convert_to_replica_error(voter: str, status: int, problem: ProblemDocument) -> rp.ReplicaError:
    message = describe_voter_error(voter, status, problem)
    kind = ERROR_KINDS.get(problem.code)
    if status in (404, 405) or (kind is not None and kind.ask_another):
        return rp.NoLeader(message)
    match problem.code:
        case "busy":
            return rp.Busy(message)
        case "too_large":
            return rp.TooLarge(problem.detail)
        case "invalid":
            return rp.ReadOnly(f"{message}; the voters run a different release")
        case "unauthorized" | "token_over" | "forbidden":
            return rp.ReadOnly(f"{message}; configure this node with a token that is authorized for the request")
        case "other_site" | "other_user":
            return rp.ReadOnly(message)
    return rp.OutcomeUnknown(message)

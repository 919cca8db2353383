"""`TunnelClient`: the follower side of the reverse tunnel."""

from __future__ import annotations

import asyncio
import logging
import random
import time
from collections.abc import AsyncGenerator, Callable
from contextlib import aclosing

import httpx
import msgspec

from executors.backoff import Backoff
from ringrift_cluster.connections.voters import VoterConnection
from ringrift_cluster.protocol.frames import BrokenFrame
from ringrift_cluster.protocol.http_errors import describe_error
from ringrift_cluster.protocol.problems import (
    ERROR_KINDS,
    MEDIA_TYPE,
    Problem,
    build_problem_document,
    decode_problem_document,
)
from ringrift_cluster.relay.asgi_request import AsgiApp, AsgiRequest, IncompleteResponse
from ringrift_cluster.relay.protocol import (
    IDLE_TIMEOUT_S,
    KEEPALIVE_FRAME,
    KEEPALIVE_INTERVAL_S,
    ChannelDecoder,
    ResponseHead,
    TunnelRequest,
    decode_request,
    encode_frame,
    encode_message,
    find_allowed_route,
)
from ringrift_cluster.relay.server import MAX_OPEN_REQUESTS

log = logging.getLogger("ringrift.relay")

CONNECT_S = 3.0
#: A response is abandoned if the voter does not read from it for this long.
WRITE_TIMEOUT_S = 60.0
#: Delay between attempts to open a channel.
BACKOFF = Backoff(0.2, 5.0)
#: How long to avoid a voter after its channel failed.
FAILED_VOTER_COOLDOWN_S = 10.0
#: How long a node that is shutting down waits for in-flight responses.
SHUTDOWN_GRACE_S = 1.0


class ChannelClosed(Exception):  # noqa: N818 - an expected outcome
    """The voter rejected or closed the channel. The message gives the reason."""


class TunnelClient:
    """Keeps a channel open to the voter that this node follows, and passes its requests to the node's HTTP app.

    Runs on the same event loop as the HTTP application.
    """

    def __init__(
        self,
        node: str,
        voters: VoterConnection,
        http: httpx.AsyncClient,
        app: AsgiApp,
        *,
        clock: Callable[[], float] = time.monotonic,
    ) -> None:
        """`node` is the ID of this node, and `app` is its HTTP application."""
        self._node = node
        self._voters = voters
        self._http = http
        self._app = app
        self._clock = clock
        self._failed_at: dict[str, float] = {}
        self._response_tasks: set[asyncio.Task[None]] = set()
        #: The voter that the channel is connected to (empty if there is no channel), and the time when it was opened.
        self.voter = ""
        self.since_s = 0.0
        self.opened = 0
        self.last_error = ""

    @property
    def channel_age_s(self) -> float:
        return self._clock() - self.since_s if self.voter else 0.0

    @property
    def active_response_count(self) -> int:
        return len(self._response_tasks)

    def metrics(self) -> dict[str, float]:
        """Return the tunnel metrics of this follower."""
        return {
            "relay_channel_open": bool(self.voter),
            "relay_channel_opened_total": self.opened,
            "relay_answers_open": len(self._response_tasks),
        }

    async def run(self) -> None:
        """Keep a channel open until cancelled."""
        rng = random.Random()
        retry_delays, previous_error = BACKOFF.retry_delays(rng), ""
        try:
            while True:
                voter, opened_before = self._choose_voter(), self.opened
                try:
                    await self._serve_channel(voter)
                except (httpx.HTTPError, BrokenFrame, ChannelClosed) as error:
                    self._failed_at[voter] = self._clock()
                    self.last_error = f"voter {voter}: {describe_error(error)}"
                    # While no channel can be opened, avoid logging the same error repeatedly.
                    if self.opened > opened_before or str(error) != previous_error:
                        log.info("event=channel_lost voter=%s reason=%s", voter, describe_error(error))
                    previous_error = str(error)
                if self.opened > opened_before:
                    retry_delays = BACKOFF.retry_delays(rng)
                # Also wait after switching voters, because the preferred voter may change with every keepalive.
                await asyncio.sleep(next(retry_delays))
        finally:
            for task in self._response_tasks:
                task.cancel()

    async def wait_for_in_flight_responses(self) -> None:
        """Wait briefly for in-flight responses to finish before the node shuts down."""
        if self._response_tasks:
            await asyncio.wait(self._response_tasks, timeout=SHUTDOWN_GRACE_S)

    def _choose_voter(self) -> str:
        """Choose the voter for the channel, preferring the current replication source unless it failed recently.

        If all voters failed recently, choose the one whose failure is oldest. The replication source is preferred
        because replication switches away from a voter that has lost its leader, and such a voter does not receive
        requests for this node either. The source may also be another follower, or a voter under a different name; those
        sources do not accept channels.
        """
        cutoff_s = self._clock() - FAILED_VOTER_COOLDOWN_S
        return min(
            self._voters.active_voter_ids,
            key=lambda voter: (max(self._failed_at.get(voter, cutoff_s), cutoff_s), voter != self._voters.source),
        )

    async def _serve_channel(self, voter: str) -> None:
        """Serve one channel until another voter is preferred. Raises HTTPError, BrokenFrame or ChannelClosed."""
        url, timeout = self._voters.url(voter), httpx.Timeout(IDLE_TIMEOUT_S, connect=CONNECT_S)
        headers = {"accept-encoding": "identity"}
        request = self._http.build_request(
            "GET", f"{url}/relay/channel", params={"node_id": self._node}, headers=headers, timeout=timeout
        )
        response = await self._http.send(request, stream=True)
        try:
            if response.status_code != httpx.codes.OK:
                problem = decode_problem_document(await anext(response.aiter_raw(64 * 1024), b""))
                raise ChannelClosed(problem.detail or f"the channel request returned HTTP {response.status_code}")
            decoder = ChannelDecoder()
            async for data in response.aiter_raw():
                if not self.voter:
                    self.voter, self.since_s, self.last_error = voter, self._clock(), ""
                    self.opened += 1
                    log.info("event=channel_open voter=%s", voter)
                for payload in decoder.feed(data):
                    if payload:
                        self._spawn_request_handler_task(decode_request(payload), url)
                preferred_voter = self._choose_voter()
                if preferred_voter != voter and preferred_voter == self._voters.source:
                    log.info("event=channel_moves voter=%s to=%s", voter, preferred_voter)
                    return
            raise ChannelClosed("the voter closed the channel")
        finally:
            self.voter = ""
            await response.aclose()

    def _spawn_request_handler_task(self, request: TunnelRequest, url: str) -> None:
        in_flight = len(self._response_tasks)
        if in_flight >= 2 * MAX_OPEN_REQUESTS:
            log.warning("event=relayed_request_dropped path=%s open=%d", request.path, in_flight)
            return  # Send no error response: a voter that respects its own limit never sends this many requests.
        if in_flight >= MAX_OPEN_REQUESTS:
            problem = Problem("busy", f"{self._node} is already handling {in_flight} relayed requests; retry later")
            handler = self._send_error(request, url, problem)
        elif find_allowed_route(request.method, request.path) is None:
            # The voter may run a newer release that allows more routes.
            handler = self._send_error(
                request, url, Problem("forbidden", f"{self._node} does not allow relayed requests to {request.path}")
            )
        else:
            handler = self._serve_relayed_request(request, url)
        task = asyncio.create_task(handler, name="relay-answer")
        self._response_tasks.add(task)
        task.add_done_callback(self._on_response_done)

    def _on_response_done(self, task: asyncio.Task[None]) -> None:
        self._response_tasks.discard(task)
        if not task.cancelled() and (error := task.exception()) is not None:
            log.error("event=relay_answer_failed", exc_info=error)

    async def _serve_relayed_request(self, request: TunnelRequest, url: str) -> None:
        """Send the response to the voter that sent the request, even if the channel has moved to another voter."""
        async with (
            AsgiRequest(self._app, request) as local_request,
            aclosing(_stream_response_frames(local_request)) as frames,
        ):
            await self._send_response_frames(request, url, frames)

    async def _send_error(self, request: TunnelRequest, url: str, problem: Problem) -> None:
        log.warning(
            "event=relayed_request_refused method=%s path=%s code=%s", request.method, request.path, problem.code
        )
        head = ResponseHead(ERROR_KINDS[problem.code].status, MEDIA_TYPE)
        body = msgspec.json.encode(build_problem_document(problem))
        await self._send_response_frames(request, url, encode_message(head) + encode_frame(body))

    async def _send_response_frames(
        self, request: TunnelRequest, url: str, frames: AsyncGenerator[bytes] | bytes
    ) -> None:
        try:
            response = await self._http.post(
                f"{url}/relay/answers/{request.id}",
                content=frames,
                headers={"content-type": "application/octet-stream"},
                # The voter replies only when the end of the response has left this node's buffers.
                timeout=httpx.Timeout(WRITE_TIMEOUT_S, connect=CONNECT_S, pool=IDLE_TIMEOUT_S),
            )
        except (httpx.HTTPError, IncompleteResponse) as error:
            log.info("event=relay_answer_broke path=%s reason=%s", request.path, error)
            return
        if response.status_code != httpx.codes.OK:
            log.info("event=relay_answer_unwanted path=%s status=%d", request.path, response.status_code)


async def _stream_response_frames(local_request: AsgiRequest) -> AsyncGenerator[bytes]:
    """Yield the frames of one response, with keepalives until its header is available. Raises IncompleteResponse."""
    head: ResponseHead | None = None
    while head is None:
        try:
            async with asyncio.timeout(KEEPALIVE_INTERVAL_S):
                head = await local_request.read_response_head()
        except TimeoutError:
            yield KEEPALIVE_FRAME
    yield encode_message(head)
    async with aclosing(local_request.stream_body_chunks()) as chunks:
        async for chunk in chunks:
            yield encode_frame(chunk)

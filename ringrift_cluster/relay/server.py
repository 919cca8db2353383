"""`TunnelServer`: the voter side of the reverse tunnel. It runs on a single event loop."""

from __future__ import annotations

import asyncio
import time
from collections import Counter
from collections.abc import AsyncGenerator, Awaitable, Callable
from typing import Any

from msgspec import structs

from ringrift_cluster.protocol.frames import BrokenFrame
from ringrift_cluster.relay.protocol import (
    IDLE_TIMEOUT_S,
    KEEPALIVE_FRAME,
    KEEPALIVE_INTERVAL_S,
    ChannelDecoder,
    ResponseHead,
    TunnelRequest,
    decode_response_head,
    encode_message,
)

#: Maximum number of concurrent relayed requests for each follower.
MAX_OPEN_REQUESTS = 16
#: Maximum number of open channels on one voter.
MAX_CHANNELS = 4096
#: Maximum time to wait for a response header.
RESPONSE_HEADER_TIMEOUT_S = 10.0


class NoTunnelChannel(Exception):  # noqa: N818 - an expected outcome
    """The request was not sent, because the follower has no open channel to this voter."""


class TunnelBusy(Exception):  # noqa: N818 - an expected outcome
    """The request was not sent, because too many requests or channels are open."""


class NoTunnelResponse(Exception):  # noqa: N818 - an expected outcome
    """The request was sent, but no complete response was received."""


class TunnelChannel:
    """A follower's long-lived HTTP request, whose response body carries relayed requests to that follower."""

    def __init__(self, node: str) -> None:
        self.node = node
        self._opened_s = time.monotonic()
        #: Number of requests sent through this channel.
        self.requests = 0
        self.closed = False
        self._waiting: asyncio.Queue[bytes] = asyncio.Queue()

    @property
    def age_s(self) -> float:
        return time.monotonic() - self._opened_s

    def enqueue_request_frame(self, frame: bytes) -> None:
        """Queue a request frame for the follower. Raises TunnelBusy if the queue is full."""
        if self._waiting.qsize() >= MAX_OPEN_REQUESTS:
            raise TunnelBusy(f"too many requests are queued in the tunnel to {self.node}; retry later")
        self._waiting.put_nowait(frame)
        self.requests += 1

    def close(self) -> None:
        self.closed = True
        self._waiting.put_nowait(KEEPALIVE_FRAME)

    async def next_frame(self) -> bytes:
        """Return the next queued frame, or a keepalive if no frame arrives within `KEEPALIVE_INTERVAL_S`."""
        try:
            async with asyncio.timeout(KEEPALIVE_INTERVAL_S):
                return await self._waiting.get()
        except TimeoutError:
            return KEEPALIVE_FRAME


class RelayedResponse:
    """A streaming response from a follower, consisting of a header and body chunks.

    An empty chunk means that the follower is still processing the request. Iterating over `pieces` raises
    NoTunnelResponse or BrokenFrame if the response is interrupted. The caller must call `release`, whether or not it
    reads the whole body.
    """

    def __init__(self, head: ResponseHead, pieces: AsyncGenerator[bytes], done: asyncio.Event) -> None:
        self.head = head
        self.pieces = pieces
        self._done = done

    def release(self) -> None:
        self._done.set()


class PendingResponse:
    """A request that has been sent and is waiting for its response header."""

    def __init__(self, node: str) -> None:
        self.node = node
        self.response_future: asyncio.Future[RelayedResponse] = asyncio.get_running_loop().create_future()
        #: Whether the follower has sent a keepalive for this request.
        self.alive = False


class TunnelServer:
    """Sends requests through the followers' channels and matches each incoming response to its request."""

    def __init__(self, new_id: Callable[[], str]) -> None:
        self._new_id = new_id
        self.channels: dict[str, TunnelChannel] = {}
        self._pending: dict[str, PendingResponse] = {}
        #: Number of in-flight requests for each node.
        self.open_requests: Counter[str] = Counter()
        self.requests = 0
        self._closing = False

    def metrics(self) -> dict[str, float]:
        """Return the tunnel metrics of this voter."""
        return {
            "relay_channels": len(self.channels),
            "relay_requests_open": self.open_requests.total(),
            "relay_requests_total": self.requests,
        }

    def close(self) -> None:
        """Close all channels because this voter is shutting down. The followers reconnect to other voters."""
        self._closing = True
        for channel in self.channels.values():
            channel.close()

    # Channels

    def open_channel(self, node: str) -> TunnelChannel:
        """Open a channel for a node, replacing any previous channel, which may have failed undetected.

        Raises TunnelBusy if this voter has too many channels.
        """
        if node not in self.channels and len(self.channels) >= MAX_CHANNELS:
            raise TunnelBusy(f"this voter has reached its limit of {MAX_CHANNELS} tunnel channels; use another voter")
        channel = TunnelChannel(node)
        if (previous := self.channels.get(node)) is not None:
            previous.close()
        self.channels[node] = channel
        if self._closing:
            channel.close()
        return channel

    async def stream_channel_frames(self, channel: TunnelChannel) -> AsyncGenerator[bytes]:
        """Yield the frames to send through a channel until it is closed."""
        # Send a keepalive immediately to confirm to the follower that the channel is open.
        yield KEEPALIVE_FRAME
        while not channel.closed:
            yield await channel.next_frame()

    def close_channel(self, channel: TunnelChannel) -> None:
        channel.closed = True
        if self.channels.get(channel.node) is channel:
            del self.channels[channel.node]

    # Requests

    async def relay_request(self, node: str, request: TunnelRequest) -> RelayedResponse:
        """Send a request to a node and wait for the response header.

        Raises NoTunnelChannel or TunnelBusy if the request was not sent, or NoTunnelResponse if the node did not
        respond.
        """
        channel = self.channels.get(node)
        if channel is None or channel.closed:
            raise NoTunnelChannel(f"{node} has no open tunnel channel to this voter")
        if self.open_requests[node] >= MAX_OPEN_REQUESTS:
            raise TunnelBusy(f"{node} is already handling {MAX_OPEN_REQUESTS} relayed requests; retry later")
        request = structs.replace(request, id=self._new_id())
        pending = PendingResponse(node)
        response: RelayedResponse | None = None
        channel.enqueue_request_frame(encode_message(request))
        self.requests += 1
        self._pending[request.id] = pending
        self.open_requests[node] += 1
        try:
            async with asyncio.timeout(RESPONSE_HEADER_TIMEOUT_S):
                response = await pending.response_future
            return response
        except TimeoutError:
            if not pending.alive:
                # The connection may be broken. If the node is still running, it opens a new channel.
                channel.close()
            raise NoTunnelResponse(f"{node} did not respond within {RESPONSE_HEADER_TIMEOUT_S:g} s") from None
        finally:
            del self._pending[request.id]
            if response is None:
                self._abandon_request(node, pending.response_future)

    def _abandon_request(self, node: str, response_future: asyncio.Future[RelayedResponse]) -> None:
        """Release a request whose caller is no longer waiting for the response."""
        if response_future.done() and not response_future.cancelled() and response_future.exception() is None:
            response_future.result().release()  # The response arrived just as the caller stopped waiting.
        else:
            response_future.cancel()
            self._release_request_slot(node)

    def _release_request_slot(self, node: str) -> None:
        self.open_requests[node] -= 1
        if not self.open_requests[node]:
            del self.open_requests[node]

    async def receive_response(
        self, id: str, node: str, receive: Callable[[], Awaitable[Any]], token_valid: Callable[[], bool]
    ) -> bool:
        """Pass a follower's response to the waiting caller, and return once the caller has finished reading it.

        Returns False if no caller is waiting for the response. `node` is the node that the sender's token belongs to,
        or empty if the token is valid for all nodes. `receive` returns the ASGI messages of the POST request that
        carries the response. Raises NoTunnelResponse or BrokenFrame.
        """
        pending = self._pending.get(id)
        if pending is None or pending.response_future.done() or (node and node != pending.node):
            return False
        response_future = pending.response_future
        chunks = _read_frame_payloads(receive, token_valid)
        try:
            head = await _read_response_header(chunks, pending)
        except (NoTunnelResponse, BrokenFrame) as error:
            if not response_future.done():
                response_future.set_exception(NoTunnelResponse(f"{pending.node} did not respond: {error}"))
            raise
        if head is None or response_future.done():
            return False
        done = asyncio.Event()
        response_future.set_result(RelayedResponse(head, chunks, done))
        try:
            await done.wait()
        finally:
            self._release_request_slot(pending.node)
        return True


async def _read_response_header(chunks: AsyncGenerator[bytes], pending: PendingResponse) -> ResponseHead | None:
    """Return the response header, skipping keepalives, or None if the caller has stopped waiting.

    Raises NoTunnelResponse or BrokenFrame.
    """
    async for payload in chunks:
        if payload:
            return decode_response_head(payload)
        pending.alive = True
        if pending.response_future.done():
            return None
    raise BrokenFrame("the response ended before its header was received")


async def _read_frame_payloads(
    receive: Callable[[], Awaitable[Any]], token_valid: Callable[[], bool]
) -> AsyncGenerator[bytes]:
    """Yield the payload of each frame in a body, with b"" for a keepalive. Raises NoTunnelResponse or BrokenFrame."""
    decoder = ChannelDecoder()
    while True:
        try:
            async with asyncio.timeout(IDLE_TIMEOUT_S):
                message = await receive()
        except TimeoutError:
            raise NoTunnelResponse(f"no data was received from the node for {IDLE_TIMEOUT_S:g} s") from None
        if message["type"] == "http.disconnect":
            raise NoTunnelResponse("the connection to the node was lost")
        if not token_valid():
            raise NoTunnelResponse("the node's token has expired or was revoked")
        for payload in decoder.feed(message.get("body", b"")):
            yield payload
        if not message.get("more_body", False):
            if decoder.has_partial_frame:
                raise BrokenFrame("the response ended in the middle of a frame")
            return

"""The voter side of relay channels, with nodes that respond, hang, send invalid data or disconnect."""

from __future__ import annotations

import asyncio
import itertools
from collections.abc import AsyncIterator
from typing import Any

import pytest

from ringrift_cluster.protocol.frames import BrokenFrame
from ringrift_cluster.relay import server
from ringrift_cluster.relay.protocol import (
    KEEPALIVE_FRAME,
    ChannelDecoder,
    RelayedCaller,
    ResponseHead,
    TunnelRequest,
    decode_request,
    encode_frame,
    encode_message,
)
from ringrift_cluster.relay.server import NoTunnelChannel, NoTunnelResponse, TunnelBusy, TunnelServer
from statemachine.types import Scope

ASK = TunnelRequest("0", "GET", "/health", "", b"", RelayedCaller("me", Scope.READ))


@pytest.fixture
def tunnel(monkeypatch: pytest.MonkeyPatch) -> TunnelServer:
    numbers = itertools.count(1)
    return TunnelServer(lambda: f"{next(numbers):x}")


class FakeTunnelFollower:
    """A follower that the test drives: its channel, and the body of each response as ASGI messages."""

    def __init__(self, tunnel: TunnelServer, name: str = "n1") -> None:
        self.tunnel = tunnel
        self.channel = tunnel.open_channel(name)
        self._frames = tunnel.stream_channel_frames(self.channel)
        self.body: asyncio.Queue[dict[str, Any]] = asyncio.Queue()

    async def asked(self) -> TunnelRequest:
        async for frame in self._frames:
            for payload in ChannelDecoder().feed(frame):
                if payload:
                    return decode_request(payload)
        raise AssertionError("the channel ended")

    def says(self, data: bytes, more: bool = True) -> None:
        self.body.put_nowait({"type": "http.request", "body": data, "more_body": more})

    def vanishes(self) -> None:
        self.body.put_nowait({"type": "http.disconnect"})

    async def take(self, id: str, peer: str = "n1", good: bool = True) -> bool:
        return await self.tunnel.receive_response(id, peer, self.body.get, lambda: good)


async def collected(pieces: AsyncIterator[bytes]) -> bytes:
    return b"".join([piece async for piece in pieces])


async def test_response_is_returned_to_the_caller(tunnel: TunnelServer) -> None:
    node = FakeTunnelFollower(tunnel)
    asking = asyncio.create_task(tunnel.relay_request("n1", ASK))
    ask = await node.asked()
    taking = asyncio.create_task(node.take(ask.id))
    node.says(encode_message(ResponseHead(200, "text/plain")) + encode_frame(b"he") + KEEPALIVE_FRAME)
    answer = await asking
    assert answer.head == ResponseHead(200, "text/plain")
    assert tunnel.metrics() == {"relay_channels": 1, "relay_requests_open": 1, "relay_requests_total": 1}
    node.says(encode_frame(b"llo"), more=False)
    assert await collected(answer.pieces) == b"hello"
    assert not taking.done()
    answer.release()
    assert await taking is True
    assert tunnel.metrics()["relay_requests_open"] == 0


async def test_caller_disconnect_cancels_the_nodes_response(tunnel: TunnelServer) -> None:
    node = FakeTunnelFollower(tunnel)
    asking = asyncio.create_task(tunnel.relay_request("n1", ASK))
    ask = await node.asked()
    taking = asyncio.create_task(node.take(ask.id))
    node.says(encode_message(ResponseHead(200, "text/plain")))
    (await asking).release()
    assert await asyncio.wait_for(taking, 5) is True
    assert not tunnel.open_requests


async def test_a_caller_that_leaves_before_the_answer_leaves_nothing_behind(tunnel: TunnelServer) -> None:
    node = FakeTunnelFollower(tunnel)
    asking = asyncio.create_task(tunnel.relay_request("n1", ASK))
    ask = await node.asked()
    asking.cancel()
    with pytest.raises(asyncio.CancelledError):
        await asking
    assert await node.take(ask.id) is False, "nobody waits for it any more"
    assert not tunnel.open_requests


async def test_without_a_channel_nothing_is_sent(tunnel: TunnelServer) -> None:
    with pytest.raises(NoTunnelChannel):
        await tunnel.relay_request("n1", ASK)
    node = FakeTunnelFollower(tunnel)
    tunnel.close_channel(node.channel)
    with pytest.raises(NoTunnelChannel):
        await tunnel.relay_request("n1", ASK)


async def test_a_second_channel_of_a_node_takes_the_place_of_the_first(tunnel: TunnelServer) -> None:
    first = FakeTunnelFollower(tunnel)
    second = FakeTunnelFollower(tunnel)
    assert [frame async for frame in first._frames] == [KEEPALIVE_FRAME], "the first one ends"
    tunnel.close_channel(first.channel)
    assert tunnel.channels == {"n1": second.channel}


async def test_concurrent_requests_per_node_are_limited(tunnel: TunnelServer) -> None:
    FakeTunnelFollower(tunnel)
    asking = [asyncio.create_task(tunnel.relay_request("n1", ASK)) for _ in range(server.MAX_OPEN_REQUESTS)]
    await asyncio.sleep(0)
    with pytest.raises(TunnelBusy, match=str(server.MAX_OPEN_REQUESTS)):
        await tunnel.relay_request("n1", ASK)
    FakeTunnelFollower(tunnel, "n2")
    assert tunnel.open_requests["n2"] == 0, "its neighbour is not held up"
    for task in asking:
        task.cancel()
    await asyncio.wait(asking)
    assert not tunnel.open_requests


async def test_channels_per_voter_are_limited(tunnel: TunnelServer, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(server, "MAX_CHANNELS", 1)
    FakeTunnelFollower(tunnel)
    with pytest.raises(TunnelBusy):
        FakeTunnelFollower(tunnel, "n2")
    FakeTunnelFollower(tunnel)


async def test_a_node_that_does_not_answer_loses_its_channel(
    tunnel: TunnelServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(server, "RESPONSE_HEADER_TIMEOUT_S", 0.01)
    node = FakeTunnelFollower(tunnel)
    with pytest.raises(NoTunnelResponse, match="n1"):
        await tunnel.relay_request("n1", ASK)
    assert node.channel.closed
    assert not tunnel.open_requests


async def test_a_node_that_works_on_its_answer_keeps_its_channel(
    tunnel: TunnelServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    loop = asyncio.get_running_loop()
    now = loop.time()
    monkeypatch.setattr(loop, "time", lambda: now)
    node = FakeTunnelFollower(tunnel)
    asking = asyncio.create_task(tunnel.relay_request("n1", ASK))
    ask = await node.asked()
    taking = asyncio.create_task(node.take(ask.id))
    node.says(KEEPALIVE_FRAME)
    while not node.body.empty():
        await asyncio.sleep(0)
    now += server.RESPONSE_HEADER_TIMEOUT_S / 2
    node.says(KEEPALIVE_FRAME)
    while not node.body.empty():
        await asyncio.sleep(0)
    now += server.RESPONSE_HEADER_TIMEOUT_S / 2 + 0.1
    with pytest.raises(NoTunnelResponse, match="n1"):
        await asking
    assert not node.channel.closed
    assert not tunnel.open_requests
    node.says(KEEPALIVE_FRAME)
    assert await taking is False, "it need not work on: nobody waits"


async def test_response_head_may_follow_heartbeats(tunnel: TunnelServer) -> None:
    node = FakeTunnelFollower(tunnel)
    asking = asyncio.create_task(tunnel.relay_request("n1", ASK))
    ask = await node.asked()
    taking = asyncio.create_task(node.take(ask.id))
    node.says(KEEPALIVE_FRAME + KEEPALIVE_FRAME)
    node.says(KEEPALIVE_FRAME + encode_message(ResponseHead(200, "text/plain")) + encode_frame(b"late"), more=False)
    answer = await asking
    assert await collected(answer.pieces) == b"late"
    answer.release()
    assert await taking is True


async def test_an_answer_is_taken_from_the_asked_node_alone_and_once(tunnel: TunnelServer) -> None:
    node = FakeTunnelFollower(tunnel)
    asking = asyncio.create_task(tunnel.relay_request("n1", ASK))
    ask = await node.asked()
    assert await node.take(ask.id, "n2") is False
    assert await node.take("ffff") is False
    taking = asyncio.create_task(node.take(ask.id))
    node.says(encode_message(ResponseHead(200, "text/plain")), more=False)
    answer = await asking
    assert await node.take(ask.id) is False, "it is answered already"
    answer.release()
    await taking


@pytest.mark.parametrize(
    "hostile", [b"\xff" * 8, encode_frame(b"garbage"), encode_message(ResponseHead(200, "text/plain"))[:-1]]
)
async def test_unreadable_response_head_is_rejected(tunnel: TunnelServer, hostile: bytes) -> None:
    node = FakeTunnelFollower(tunnel)
    asking = asyncio.create_task(tunnel.relay_request("n1", ASK))
    ask = await node.asked()
    node.says(hostile, more=False)
    with pytest.raises(BrokenFrame):
        await node.take(ask.id)
    with pytest.raises(NoTunnelResponse):
        await asking
    assert not tunnel.open_requests


@pytest.mark.parametrize("end", ["vanishes", "falls silent", "is revoked", "ends within a frame", "sends no frame"])
async def test_truncated_response_does_not_appear_complete(
    tunnel: TunnelServer, end: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    node = FakeTunnelFollower(tunnel)
    asking = asyncio.create_task(tunnel.relay_request("n1", ASK))
    ask = await node.asked()
    good = True
    taking = asyncio.create_task(tunnel.receive_response(ask.id, "n1", node.body.get, lambda: good))
    node.says(encode_message(ResponseHead(200, "text/plain")) + encode_frame(b"half"))
    answer = await asking
    monkeypatch.setattr(server, "IDLE_TIMEOUT_S", 0.01)
    match end:
        case "vanishes":
            node.vanishes()
        case "is revoked":
            good = False
            node.says(encode_frame(b"more"))
        case "ends within a frame":
            node.says(encode_frame(b"more")[:-1], more=False)
        case "sends no frame":
            node.says(b"\xff\xff\xff\xff")
    assert await anext(answer.pieces) == b"half"
    with pytest.raises((NoTunnelResponse, BrokenFrame)):
        await collected(answer.pieces)
    answer.release()
    await taking
    assert not tunnel.open_requests


async def test_a_voter_that_leaves_ends_its_channels(tunnel: TunnelServer) -> None:
    node = FakeTunnelFollower(tunnel)
    tunnel.close()
    assert [frame async for frame in node._frames] == [KEEPALIVE_FRAME]
    late = FakeTunnelFollower(tunnel, "n2")
    assert [frame async for frame in late._frames] == [KEEPALIVE_FRAME]

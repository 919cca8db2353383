"""A faulty or malicious voter causes a specific error in the follower and cannot exhaust its memory."""

from __future__ import annotations

import asyncio
import gzip
import random
import time
from collections.abc import AsyncIterator, Callable
from pathlib import Path
from typing import Any

import httpx
import pytest

from executors.storage.errors import FileTooLarge
from ringrift_cluster.api.examples import BEAT
from ringrift_cluster.client.client import Client
from ringrift_cluster.client.errors import ClientError
from ringrift_cluster.client.operations.all_groups import Operations
from ringrift_cluster.client.session import HttpReply, Next, Open
from ringrift_cluster.connections.voters import MAX_RESPONSE_BYTES
from ringrift_cluster.replication import protocol, voter_client
from ringrift_cluster.replication.voter_client import LogPositionRefused, ReceivedBatch, VoterClient, VoterFailed
from statemachine import replica as rp
from tests.support.messages import build_mention_pattern

DEEP = b"\x91" * 60_000 + b"\xc0"
DEEP_JSON = b"[" * 60_000 + b"]" * 60_000
NONSENSE: dict[str, bytes] = {
    "empty": b"",
    "no utf-8 in msgpack": b"\x92\xa4\xff\xfe\xfd\xfc\x90",
    "no utf-8 in json": b'{"index": "\xff", "leader_id": "\xff", "code": "\xff"}',
    "deep msgpack": DEEP,
    "deep json": DEEP_JSON,
    "another type": b'{"index": "one", "leader_id": 7, "code": []}',
    "a list": b"[1, 2]",
    "html": b"<html>hello</html>",
}


async def endless() -> AsyncIterator[bytes]:
    while True:
        yield b"x" * 65_536


async def trickle(begin: bytes = b"x") -> AsyncIterator[bytes]:
    yield begin
    while True:
        yield b"x"
        await asyncio.sleep(0.01)  # slows the response to a trickle


def asking(answer: Callable[[httpx.Request], httpx.Response]) -> VoterClient:
    http = httpx.AsyncClient(transport=httpx.MockTransport(answer))
    return VoterClient({"a": "http://a"}, http, rng=random.Random(1), clock=time.monotonic)


async def streamed(voters: VoterClient, seconds: float = 5.0) -> list[ReceivedBatch]:
    return [heard async for heard in voters.stream_entries("c", 1, bytes(32), seconds)]


CALLS: dict[str, Callable[[VoterClient], Any]] = {
    "stream": streamed,
    "propose": lambda voters: voters.propose((b"x",), 0.3),
    "heartbeat": lambda voters: voters.send_heartbeat(BEAT, 0.3),
    "transfer": lambda voters: voters.transfer_leadership(None),
}


@pytest.mark.parametrize("status", [200, 400, 409, 500])
@pytest.mark.parametrize("body", NONSENSE.values(), ids=NONSENSE)
@pytest.mark.parametrize("call", CALLS.values(), ids=CALLS)
def test_invalid_voter_response_raises_a_descriptive_error(call: Any, body: bytes, status: int) -> None:
    voters = asking(lambda request: httpx.Response(status, stream=httpx.ByteStream(body)))
    with pytest.raises((VoterFailed, LogPositionRefused, rp.ReplicaError)):
        asyncio.run(call(voters))


@pytest.mark.parametrize("call", CALLS.values(), ids=CALLS)
def test_endless_response_is_aborted(call: Any) -> None:
    voters = asking(lambda request: httpx.Response(200, content=endless()))
    with pytest.raises((VoterFailed, rp.ReplicaError), match=f"{MAX_RESPONSE_BYTES}|{int.from_bytes(b'xxxx')}"):
        asyncio.run(call(voters))


@pytest.mark.parametrize("status", [400, 409, 503])
def test_endless_error_response_is_aborted(status: int) -> None:
    voters = asking(lambda request: httpx.Response(status, content=endless()))
    with pytest.raises((VoterFailed, LogPositionRefused)):
        asyncio.run(streamed(voters))


@pytest.mark.parametrize("call", [CALLS["propose"], CALLS["heartbeat"]], ids=["propose", "beat"])
def test_trickling_response_is_aborted(call: Any) -> None:
    voters = asking(lambda request: httpx.Response(200, content=trickle()))
    with pytest.raises((VoterFailed, rp.ReplicaError)):
        asyncio.run(call(voters))


@pytest.mark.parametrize("status", [200, 503])
def test_trickling_stream_is_aborted(status: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(voter_client, "MESSAGE_TIMEOUT_S", 0.2)
    voters = asking(lambda request: httpx.Response(status, content=trickle(begin=b"\0\3\0\0")))
    with pytest.raises(VoterFailed, match=build_mention_pattern(0.2)):
        asyncio.run(streamed(voters))


def test_voter_is_abandoned_only_if_its_stream_ends_early() -> None:
    voters = asking(lambda request: httpx.Response(200, stream=httpx.ByteStream(b"")))
    with pytest.raises(VoterFailed):
        asyncio.run(streamed(voters))
    assert asyncio.run(streamed(voters, seconds=0.0)) == []


def test_stream_truncated_within_a_message_is_aborted() -> None:
    voters = asking(lambda request: httpx.Response(200, stream=httpx.ByteStream(b"\0\0\1\0abc")))
    with pytest.raises(VoterFailed):
        asyncio.run(streamed(voters, seconds=0.0))


def test_response_is_not_decompressed() -> None:
    asked: list[str] = []

    def answer(request: httpx.Request) -> httpx.Response:
        asked.append(request.headers["accept-encoding"])
        # If decompressed, this body would be a valid empty stream.
        return httpx.Response(200, headers={"content-encoding": "gzip"}, stream=httpx.ByteStream(gzip.compress(b"")))

    with pytest.raises(VoterFailed):
        asyncio.run(streamed(asking(answer), seconds=0.0))
    assert asked == ["identity"]


def test_endless_snapshot_is_aborted(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(protocol, "MAX_SNAPSHOT_BYTES", 1 << 20)
    voters = asking(lambda request: httpx.Response(200, content=endless()))
    with pytest.raises(VoterFailed, check=lambda error: isinstance(error.__cause__, FileTooLarge)):
        asyncio.run(voters.download_snapshot(tmp_path / "draft"))
    assert (tmp_path / "draft").stat().st_size <= 1 << 20


@pytest.mark.parametrize("replaced", [False, True])
def test_interrupted_snapshot_resumes_unless_a_newer_one_exists(replaced: bool, tmp_path: Path) -> None:
    old, new = b"a" * 100_000, b"b" * 90_000
    asked: list[tuple[str | None, str | None]] = []

    async def breaking() -> AsyncIterator[bytes]:
        yield old[:60_000]
        raise httpx.ReadError("the line broke")

    def answer(request: httpx.Request) -> httpx.Response:
        asked.append((request.headers.get("range"), request.headers.get("if-range")))
        if len(asked) == 1:
            return httpx.Response(200, headers={"etag": '"1"'}, content=breaking())
        if replaced:
            return httpx.Response(200, headers={"etag": '"2"'}, stream=httpx.ByteStream(new))
        part = {"content-range": "bytes 60000-99999/100000"}
        return httpx.Response(206, headers=part, stream=httpx.ByteStream(old[60_000:]))

    (tmp_path / "draft").write_bytes(b"of an earlier process")
    asyncio.run(asking(answer).download_snapshot(tmp_path / "draft"))
    assert (tmp_path / "draft").read_bytes() == (new if replaced else old)
    assert asked == [(None, None), ("bytes=60000-", '"1"')]


@pytest.mark.parametrize("body", NONSENSE.values(), ids=NONSENSE)
def test_invalid_node_response_is_a_client_error(body: bytes) -> None:
    transport = httpx.MockTransport(lambda request: httpx.Response(200, content=body + b"\n"))
    with Client("http://a", transport=transport, retry_s=0.1, contact_s=0.1) as client:
        for call in (client.status, client.leader, client.dump):
            with pytest.raises(ClientError):
                call()
        if body:
            with pytest.raises(ClientError):
                list(client.events())


def test_endless_event_line_is_not_buffered() -> None:
    flow = Operations.events(Client("http://a"))
    assert isinstance(next(flow), Open)
    assert isinstance(flow.send(HttpReply(200, {}, b"")), Next)
    assert isinstance(flow.send(b"x" * 65_536), Next)
    with pytest.raises(ClientError):
        for _ in range(100):
            flow.send(b"x" * 65_536)

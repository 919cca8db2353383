"""Tests the HTTP port over real sockets against slow, greedy, idle and non-HTTP clients."""

from __future__ import annotations

import asyncio
import contextlib
import json
import resource
import socket
from collections.abc import AsyncIterator
from dataclasses import dataclass, field, replace
from functools import partial

import pytest
import uvicorn
from uvicorn.server import ServerState

from ringrift_cluster.api.app import create_app
from ringrift_cluster.api.context import Services
from ringrift_cluster.api.limits import ApiLimits
from ringrift_cluster.connections import limits as module
from ringrift_cluster.connections.limits import ConnectionLimits, ConnectionTracker, fit_connections_to_open_file_limit
from statemachine.commands.work import AddWork
from tests.support.memory_replica import MemoryReplica
from tests.support.waiting import wait_until_async

LIMITS = ConnectionLimits(connections=20, pipelined=4)
wait_for_server = partial(wait_until_async, timeout_s=120.0, interval_s=0.001)


@dataclass
class Answer:
    status: int
    headers: dict[str, str]
    body: bytes

    @property
    def problem(self) -> tuple[int, str]:
        """Return the status and code of a problem document."""
        assert self.headers["content-type"] == "application/problem+json"
        return self.status, json.loads(self.body)["code"]


class Raw:
    """A raw TCP connection without an HTTP client."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.reader = reader
        self.writer = writer

    def send_bytes(self, data: bytes | str) -> None:
        self.writer.write(data.encode() if isinstance(data, str) else data)

    async def answer(self, *, head: bool = False) -> Answer:
        text = (await self.reader.readuntil(b"\r\n\r\n")).decode("latin-1")
        first, *rest = text.strip().split("\r\n")
        headers = {k.lower(): v.strip() for k, _, v in (line.partition(":") for line in rest)}
        length = 0 if head else int(headers.get("content-length", "0"))
        return Answer(int(first.split(" ")[1]), headers, await self.reader.readexactly(length))

    async def ended(self) -> bytes:
        """Return the remaining bytes received before the peer closed the connection."""
        data = b""
        with contextlib.suppress(ConnectionError):
            while chunk := await self.reader.read(1 << 16):
                data += chunk
        return data


@dataclass
class Port:
    """A server whose clock advances only when the test advances it."""

    number: int
    limits: ConnectionLimits
    now: float = 0.0
    opened: list[Raw] = field(default_factory=list)

    def __post_init__(self) -> None:
        self.connections = ConnectionTracker(self.limits, lambda: self.now)

    def advance(self, seconds: float) -> None:
        self.now += seconds
        self.connections.close_connections_over_limits()

    async def received(self, path: bytes) -> None:
        """Wait until the server has parsed this much of a request's path."""
        await wait_for_server(
            lambda: any(getattr(connection, "url", b"") == path for connection in self.connections.open)
        )

    async def open(self) -> Raw:
        raw = Raw(*await asyncio.open_connection("127.0.0.1", self.number, limit=1 << 20))
        self.opened.append(raw)
        return raw

    async def ask(self, request: bytes | str, *, head: bool = False) -> Answer:
        raw = await self.open()
        raw.send_bytes(request)
        return await raw.answer(head=head)


@contextlib.asynccontextmanager
async def serving(services: Services, limits: ConnectionLimits) -> AsyncIterator[Port]:
    """Serve the API without uvicorn's main loop, which takes 0.2 s to stop."""
    listener = socket.socket(socket.AF_INET, socket.SOCK_STREAM, socket.IPPROTO_TCP)
    # Unread responses must pile up in the server, not in the kernel.
    listener.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 4096)
    listener.bind(("127.0.0.1", 0))
    port = Port(listener.getsockname()[1], limits)
    config = uvicorn.Config(create_app(services), ws="none", lifespan="off", log_config=None)
    state, protocol = ServerState(), port.connections.make_protocol_class()
    server = await asyncio.get_running_loop().create_server(
        lambda: protocol(config=config, server_state=state, app_state={}), sock=listener, backlog=256
    )
    try:
        yield port
    finally:
        server.close()
        for raw in port.opened:
            raw.writer.transport.abort()
        for connection in list(state.connections):
            connection.transport.abort()
        for task in state.tasks:
            task.cancel()
        await wait_for_server(lambda: not state.tasks and not state.connections)


@pytest.fixture
async def port(services: Services) -> AsyncIterator[Port]:
    async with serving(services, LIMITS) as made:
        yield made


GET = "GET /ready HTTP/1.1\r\nhost: x\r\n"
ADD = "POST /work/add HTTP/1.1\r\nhost: x\r\ncontent-type: application/json\r\n"


class TestWhatIsNoRequest:
    @pytest.mark.parametrize(
        ("request_", "expected"),
        [
            ("\x00\x01\x02\r\n\r\n", (400, "invalid")),
            ("PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n", (400, "invalid")),
            ("CONNECT a:80 HTTP/1.1\r\nhost: a\r\n\r\n", (400, "invalid")),
            (f"{ADD}content-length: 1\r\ncontent-length: 2\r\n\r\n{{}}", (400, "invalid")),
            (f"{ADD}content-length: 2\r\ntransfer-encoding: chunked\r\n\r\n2\r\n{{}}\r\n0\r\n\r\n", (400, "invalid")),
            (f"{ADD}content-length: -1\r\n\r\n", (400, "invalid")),
            (f"{ADD}content-length: {'9' * 40}\r\n\r\n", (400, "invalid")),
            (f"{ADD}transfer-encoding: chunked\r\n\r\nzz\r\n", (400, "invalid")),
            (f"{ADD}upgrade: h2c\r\nconnection: upgrade\r\ncontent-length: 2\r\n\r\n{{}}", (400, "invalid")),
            (f"{GET}content-length: 5\r\n\r\nhello", (400, "invalid")),
            (f"{GET}x: {'a' * 70_000}\r\n\r\n", (431, "headers_too_large")),
            (GET + "".join(f"x{n}: y\r\n" for n in range(200)) + "\r\n", (431, "headers_too_large")),
            (f"GET /{'a' * 9000} HTTP/1.1\r\nhost: x\r\n\r\n", (414, "uri_too_long")),
            (f"GET /status?{'a' * 9000} HTTP/1.1\r\nhost: x\r\n\r\n", (414, "uri_too_long")),
            (f"{GET}x: a\x00b\r\n\r\n", (400, "invalid")),
            ("GET /status\x00 HTTP/1.1\r\n\r\n", (400, "invalid")),
            ("GET /ä HTTP/1.1\r\nhost: x\r\n\r\n", (400, "invalid")),
        ],
        ids=[
            *(
                "binary",
                "http/2",
                "connect",
                "two lengths",
                "length and chunks",
                "negative",
                "huge length",
                "bad chunk",
            ),
            *("upgrade with a body", "get with a body", "long header", "many headers", "long path", "long query"),
            *("nul in a header", "nul in a path", "not ascii"),
        ],
    )
    async def test_malformed_request_is_rejected_and_changes_nothing(
        self, request_: str, expected: tuple[int, str], port: Port, replica: MemoryReplica
    ) -> None:
        before = replica.machine.index
        raw = await port.open()
        raw.send_bytes(request_)
        answer = await raw.answer()
        assert answer.problem == expected
        assert await raw.ended() == b""
        assert replica.machine.index == before
        assert port.connections.refusals[expected[1]] == 1
        assert (await port.ask(f"{GET}\r\n")).status == 200

    async def test_a_header_without_end_is_not_collected(self, port: Port) -> None:
        raw = await port.open()
        raw.send_bytes(f"{GET}x: ")
        for _ in range(100):
            raw.send_bytes(b"a" * 65_536)
        assert (await raw.answer()).problem == (431, "headers_too_large")

    async def test_trailers_without_end_are_not_collected(self, port: Port) -> None:
        raw = await port.open()
        raw.send_bytes(f"{ADD}transfer-encoding: chunked\r\n\r\n2\r\n{{}}\r\n0\r\n")
        raw.send_bytes("".join(f"x{n}: y\r\n" for n in range(200)))
        assert (await raw.answer()).problem == (431, "headers_too_large")


class TestWhatIsUnusual:
    async def test_http_1_0_is_answered_and_closed(self, port: Port) -> None:
        raw = await port.open()
        raw.send_bytes("GET /ready HTTP/1.0\r\n\r\n")
        assert (await raw.answer()).status == 200
        assert await raw.ended() == b""

    async def test_an_upgrade_that_is_offered_is_not_taken_up(self, port: Port) -> None:
        raw = await port.open()
        raw.send_bytes(f"{GET}connection: upgrade, http2-settings\r\nupgrade: h2c\r\nhttp2-settings: AAA\r\n\r\n")
        assert (await raw.answer()).status == 200
        assert await raw.ended() == b""

    async def test_a_websocket_is_answered_like_any_request(self, port: Port) -> None:
        answer = await port.ask(
            "GET /events HTTP/1.1\r\nhost: x\r\nconnection: upgrade\r\nupgrade: websocket\r\n"
            "sec-websocket-key: AAAAAAAAAAAAAAAAAAAAAA==\r\nsec-websocket-version: 13\r\n\r\n"
        )
        assert answer.status == 200

    async def test_pipelined_requests_are_answered_in_order_up_to_a_limit(self, port: Port) -> None:
        raw = await port.open()
        raw.send_bytes(f"{GET}\r\nGET /status HTTP/1.1\r\nhost: x\r\n\r\nGET /nowhere HTTP/1.1\r\nhost: x\r\n\r\n")
        assert [(await raw.answer()).status for _ in range(3)] == [200, 200, 404]
        flood = await port.open()
        flood.send_bytes(f"{GET}\r\n" * 50)
        # One request is being processed and four are queued.
        assert [(await flood.answer()).status for _ in range(5)] == [200] * 5
        assert (await flood.answer()).problem == (429, "busy")
        assert await flood.ended() == b""
        assert port.connections.refusals["busy"] == 1

    async def test_a_bad_request_after_good_ones_takes_no_answer_from_them(self, port: Port) -> None:
        raw = await port.open()
        raw.send_bytes(f"{GET}\r\n{GET}\r\nthis is no request\r\n\r\n{GET}\r\n")
        assert [(await raw.answer()).status for _ in range(2)] == [200, 200]
        assert (await raw.answer()).problem == (400, "invalid")
        assert await raw.ended() == b""

    async def test_head_of_everything_has_no_body(self, port: Port) -> None:
        for path in ("/status", "/nowhere", "/openapi.json"):
            raw = await port.open()
            raw.send_bytes(f"HEAD {path} HTTP/1.1\r\nhost: x\r\nconnection: close\r\n\r\n")
            assert (await raw.answer(head=True)).status in (200, 404)
            assert await raw.ended() == b""

    async def test_a_body_that_is_announced_is_asked_for_or_refused(self, port: Port) -> None:
        raw = await port.open()
        body = b'{"work_type": "export", "work_id": "late"}'
        raw.send_bytes(f"{ADD}expect: 100-continue\r\ncontent-length: {len(body)}\r\n\r\n")
        assert (await raw.answer()).status == 100
        raw.send_bytes(body)
        assert (await raw.answer()).status == 200
        raw = await port.open()
        raw.send_bytes(f"{ADD}expect: 100-continue\r\ncontent-length: 99999999\r\n\r\n")
        assert (await raw.answer()).problem == (413, "too_large")
        assert await raw.ended() == b""

    async def test_a_client_that_only_half_closes_is_answered(self, port: Port) -> None:
        raw = await port.open()
        raw.send_bytes(f"{GET}connection: close\r\n\r\n")
        raw.writer.write_eof()
        assert (await raw.answer()).status == 200


class TestSlowAndSilent:
    @pytest.mark.parametrize("reused", [False, True])
    async def test_headers_that_trickle_are_ended_in_time(self, port: Port, reused: bool) -> None:
        """The header timeout starts with the first byte, even if that byte arrives just before the idle timeout."""
        raw = await port.open()
        await wait_for_server(lambda: port.connections.open)
        if reused:
            raw.send_bytes(f"{GET}\r\n")
            await raw.answer()
        port.advance((LIMITS.idle_s if reused else LIMITS.head_s) - 1)
        raw.send_bytes("GET /status HT")
        await port.received(b"/status")
        port.advance(LIMITS.head_s - 1)
        assert not port.connections.refusals
        port.advance(2)
        assert (await raw.answer()).problem == (408, "request_timeout")
        assert await raw.ended() == b""
        port.advance(module.LINGER_S + 1)
        await wait_for_server(lambda: not port.connections.open)

    async def test_a_body_that_trickles_is_ended_and_changes_nothing(self, port: Port, replica: MemoryReplica) -> None:
        before = replica.machine.index
        raw = await port.open()
        raw.send_bytes(f'{ADD}content-length: 5000\r\n\r\n{{"work_type"')
        await port.received(b"/work/add")
        port.advance(LIMITS.body_grace_s)
        assert not port.connections.refusals
        port.advance(1)
        assert (await raw.answer()).problem == (408, "request_timeout")
        assert await raw.ended() == b""
        assert replica.machine.index == before

    async def test_idle_connection_is_closed_before_and_after_a_request(
        self, port: Port, monkeypatch: pytest.MonkeyPatch
    ) -> None:
        # This test relies on the server's own timer for the sweeps.
        monkeypatch.setattr(module, "SWEEP_INTERVAL_S", 0.005)
        silent = await port.open()
        blank = await port.open()
        blank.send_bytes("\r\n")
        served = await port.open()
        served.send_bytes(f"{GET}\r\n")
        await served.answer()
        port.now += LIMITS.head_s + 1
        for raw in (silent, blank):
            assert await raw.ended() == b""
        assert [connection.closed for connection in port.connections.idle] == [False]
        port.now += LIMITS.idle_s
        assert await served.ended() == b""
        await wait_for_server(lambda: not port.connections.open)

    async def test_connection_flood_does_not_block_other_clients(self, port: Port) -> None:
        busy = await port.open()
        busy.send_bytes("GET /events?since=-1&follow=true HTTP/1.1\r\nhost: x\r\n\r\n")
        await busy.answer()
        for _ in range(100):
            await port.open()
        assert (await port.ask(f"{GET}\r\n")).status == 200
        assert len(port.connections.open) <= LIMITS.connections
        assert port.connections.refusals["too_many_connections"] >= 80
        assert not busy.reader.at_eof()

    @pytest.mark.parametrize("connection", ["keep-alive", "close"])
    async def test_an_answer_that_nobody_reads_is_not_kept(
        self, port: Port, replica: MemoryReplica, connection: str, monkeypatch: pytest.MonkeyPatch
    ) -> None:
        monkeypatch.setattr(module, "count_acknowledged_bytes", lambda _: 1)  # The kernel delays acknowledgements.
        replica.commit_commands(
            *(AddWork(work=f"d-{n}", work_type="export", params={"x": "y" * 4000}) for n in range(500))
        )
        raw = await port.open()
        raw.writer.transport.pause_reading()
        raw.send_bytes(f"GET /work?limit=1000 HTTP/1.1\r\nhost: x\r\nconnection: {connection}\r\n\r\n")
        await wait_for_server(lambda: port.connections.idle)
        port.advance(0)
        port.advance(LIMITS.unread_s)
        assert not port.connections.refusals
        port.advance(1)
        assert port.connections.refusals == {"unread": 1}

    @pytest.mark.parametrize("has_tcp_statistics", [False, True])
    async def test_a_download_that_advances_is_kept_although_its_buffer_stays_full(
        self, port: Port, monkeypatch: pytest.MonkeyPatch, has_tcp_statistics: bool
    ) -> None:
        acknowledged_bytes = 0
        monkeypatch.setattr(module, "count_acknowledged_bytes", lambda _: acknowledged_bytes)
        await port.ask(GET + "\r\n")
        (connection,) = port.connections.open
        monkeypatch.setattr(connection.transport, "get_write_buffer_size", lambda: 1 << 20)
        for _ in range(5):
            if has_tcp_statistics:
                acknowledged_bytes += 1
            else:
                connection.resume_writing()
            port.advance(LIMITS.unread_s / 3)
        assert not port.connections.refusals
        port.advance(LIMITS.unread_s + 1)
        assert port.connections.refusals == {"unread": 1}


class TestTogether:
    async def test_unread_answers_of_all_together_are_bounded(self, services: Services, replica: MemoryReplica) -> None:
        replica.commit_commands(
            *(AddWork(work=f"d-{n}", work_type="export", params={"x": "y" * 4000}) for n in range(500))
        )
        async with serving(services, replace(LIMITS, unread_bytes=3_000_000)) as port:
            for _ in range(4):
                raw = await port.open()
                raw.writer.transport.pause_reading()
                raw.send_bytes("GET /work?limit=1000 HTTP/1.1\r\nhost: x\r\n\r\n")
            await wait_for_server(lambda: len(port.connections.idle) == 4)
            port.advance(0)
            assert port.connections.refusals == {"too_much_unread": 3}
            answer = await port.ask(f"{GET}\r\n")
            assert answer.status == 200

    async def test_bodies_that_are_gathered_share_a_bound(self, services: Services, replica: MemoryReplica) -> None:
        services.limits = ApiLimits(bodies_bytes=300_000)
        async with serving(services, LIMITS) as port:
            before = replica.machine.index
            slow = [await port.open() for _ in range(3)]
            for raw in slow:
                raw.send_bytes(f"{ADD}content-length: 200001\r\n\r\n".encode() + b" " * 200_000)
            answers = [asyncio.ensure_future(raw.answer()) for raw in slow]
            done, _ = await asyncio.wait(answers, return_when=asyncio.FIRST_COMPLETED)
            assert (await done.pop()).problem == (429, "busy")
            for raw in slow:
                raw.writer.transport.abort()
            await asyncio.gather(*answers, return_exceptions=True)
            await wait_for_server(lambda: services.load.buffered_body_bytes == 0)
            assert replica.machine.index == before


class System:
    """A fake open file limit. macOS reports the limit as unlimited but accepts at most OPEN_MAX."""

    def __init__(self, soft: int, hard: int, most: int = 1 << 30) -> None:
        self.soft, self.hard, self.most = soft, hard, most

    def getrlimit(self, which: int) -> tuple[int, int]:
        return self.soft, self.hard

    def setrlimit(self, which: int, limits: tuple[int, int]) -> None:
        soft, hard = limits
        if not 0 <= soft <= self.most:
            raise ValueError("invalid argument")
        assert hard == self.hard
        self.soft = soft


@pytest.mark.parametrize(
    ("system", "files", "connections"),
    [
        (System(256, 1 << 20), 65_536, 8192),
        (System(256, resource.RLIM_INFINITY), 65_536, 8192),
        (System(100_000, 1 << 20), 100_000, 8192),
        (System(resource.RLIM_INFINITY, resource.RLIM_INFINITY), resource.RLIM_INFINITY, 8192),
        (System(256, 20_000), 20_000, 8192),
        (System(256, 4096), 4096, 3584),
        (System(256, 600), 600, 300),
        (System(256, resource.RLIM_INFINITY, most=10_240), 10_240, 8192),
        (System(256, resource.RLIM_INFINITY, most=0), 256, 128),
    ],
)
def test_connections_stay_within_their_cap_and_within_the_open_files(
    system: System, files: int, connections: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(resource, "getrlimit", system.getrlimit)
    monkeypatch.setattr(resource, "setrlimit", system.setrlimit)
    assert fit_connections_to_open_file_limit(ConnectionLimits()).connections == connections
    assert system.soft == files

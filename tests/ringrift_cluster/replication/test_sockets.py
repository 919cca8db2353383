"""Streams over real sockets, through the node's own HTTP server."""

from __future__ import annotations

import asyncio
import contextlib
import hashlib
import socket
from collections.abc import AsyncIterator
from pathlib import Path

import httpx

from ringrift_cluster.api.context import Services
from ringrift_cluster.api.server import create_http_server
from ringrift_cluster.connections.limits import ConnectionLimits, ConnectionTracker
from ringrift_cluster.replication import protocol
from statemachine.commands import encode_command
from statemachine.commands.tokens import CreateToken, RevokeToken
from statemachine.types import Scope
from tests.support.fake_voters import FakeVoter, build_services
from tests.support.follower_replica import encode_add_work, wait_within_deadline

ZERO = "00" * 32


@contextlib.asynccontextmanager
async def served(services: Services, limits: ConnectionLimits = ConnectionLimits()) -> AsyncIterator[int]:
    listener = socket.socket()
    # Use a small send buffer so that unread data accumulates in the process instead of the kernel.
    listener.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 4096)
    listener.bind(("127.0.0.1", 0))
    server = create_http_server(services, ConnectionTracker(limits), None)
    task = asyncio.create_task(server.serve(sockets=[listener]))
    await wait_within_deadline(lambda: server.started)
    try:
        yield listener.getsockname()[1]
    finally:
        server.should_exit = True
        services.links.feed.close()  # type: ignore[union-attr]
        await task
        listener.close()


def query(after: int = 0, chain: str = ZERO, seconds: float = 60.0) -> dict[str, str | float]:
    return {"after": after, "chain": chain, "seconds": seconds}


async def test_stream_is_a_chunked_response_on_a_reusable_connection(tmp_path: Path) -> None:
    voter = FakeVoter("a", tmp_path)
    voter.commit([encode_add_work("w1")])
    async with served(build_services(voter, {})) as port, httpx.AsyncClient() as http:
        url = f"http://127.0.0.1:{port}{protocol.ENTRIES}"
        for life in range(2):
            last_index = voter.machine.index
            found: list[int] = []
            messages = protocol.MessageDecoder()
            async with http.stream("GET", url, params=query(seconds=0.5)) as response:
                assert response.headers["transfer-encoding"] == "chunked"
                async for chunk in response.aiter_raw():
                    found += [frame.index for batch in messages.decode_batches(chunk) for frame in batch.frames]
                    if found == list(range(1, last_index + 1)):
                        voter.commit([encode_add_work(f"x{life}")])
            assert not messages.has_partial_frame
            assert found == list(range(1, last_index + 2))
        (pool,) = http._transport._pool.connections  # type: ignore[attr-defined]
        assert pool.is_idle()


async def test_stalled_reader_is_disconnected_and_uses_bounded_memory(tmp_path: Path) -> None:
    voter = FakeVoter("a", tmp_path, keep=100_000)
    services = build_services(voter, {})
    async with served(services, ConnectionLimits(unread_s=1.0)) as port, httpx.AsyncClient() as http:
        deaf = socket.socket()
        deaf.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
        deaf.connect(("127.0.0.1", port))
        deaf.sendall(
            f"GET {protocol.ENTRIES}?after=0&chain={ZERO}&seconds=60 HTTP/1.1\r\nhost: 127.0.0.1\r\n\r\n".encode()
        )
        router = services.links.feed
        await wait_within_deadline(lambda: router.streams == 1)  # type: ignore[union-attr]
        async with http.stream("GET", f"http://127.0.0.1:{port}{protocol.ENTRIES}", params=query()) as response:
            messages, count = protocol.MessageDecoder(), 0
            for n in range(4_000):
                voter.commit([encode_add_work(f"w{n}")])
            async for chunk in response.aiter_raw():
                count += sum(len(batch.frames) for batch in messages.decode_batches(chunk))
                if count == voter.machine.index:
                    break
            assert count == voter.machine.index
            # The other readers received all entries while this reader was stalled. It is then disconnected.
            async with asyncio.timeout(10):
                while router.streams > 1:  # type: ignore[union-attr]
                    await asyncio.sleep(0.01)
        deaf.close()


async def test_a_stream_ends_with_the_token_that_opened_it(tmp_path: Path) -> None:
    voter = FakeVoter("a", tmp_path)
    own = CreateToken("node:f", Scope.NODE, hashlib.sha256(b"own").hexdigest(), "f")
    voter.commit([encode_command(own)])
    async with served(build_services(voter, {}, token="right")) as port:
        headers = {"authorization": "Bearer own"}
        async with (
            httpx.AsyncClient(headers=headers) as http,
            http.stream("GET", f"http://127.0.0.1:{port}{protocol.ENTRIES}", params=query()) as response,
        ):
            assert response.status_code == 200
            chunks = response.aiter_raw()
            await anext(chunks)
            voter.commit([encode_command(RevokeToken("node:f", "sold"))])
            async with asyncio.timeout(5):
                async for _ in chunks:
                    pass

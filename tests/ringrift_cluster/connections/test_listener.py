"""The listener accepts connections within its limits, with and without TLS, even when clients misbehave."""

from __future__ import annotations

import asyncio
import errno
import socket
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import httpx
import pytest

from ringrift_cluster.api.context import Services
from ringrift_cluster.api.server import create_http_server
from ringrift_cluster.connections import listener as door
from ringrift_cluster.connections.limits import ConnectionLimits, ConnectionTracker
from ringrift_cluster.connections.listener import ACCEPT_BATCH_SIZE
from ringrift_cluster.security.tls import NodeTlsContexts
from tests.support.pki import Authority


@pytest.fixture
def tls(tmp_path: Path) -> NodeTlsContexts:
    return NodeTlsContexts(Authority(tmp_path / "pki").issue("a"))


@asynccontextmanager
async def serving(
    services: Services,
    tls: NodeTlsContexts | None,
    *,
    allow_plaintext: bool = False,
    given: socket.socket | None = None,
    limits: ConnectionLimits = ConnectionLimits(),
) -> AsyncIterator[tuple[int, ConnectionTracker]]:
    connections = ConnectionTracker(limits)
    server = create_http_server(
        services, connections, tls.http_server if tls else None, allow_plaintext=allow_plaintext
    )
    listener = given or socket.create_server(("127.0.0.1", 0))
    listener.setblocking(False)
    running = asyncio.create_task(server.serve(sockets=[listener]))
    try:
        yield listener.getsockname()[1], connections
    finally:
        server.should_exit = True
        await asyncio.wait_for(running, 10)


async def silent(port: int) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
    return await asyncio.open_connection("127.0.0.1", port)


async def time_out_handshake(port: int, monkeypatch: pytest.MonkeyPatch) -> None:
    """Connect, send nothing and wait for the server to close. Other handshakes keep the full time limit."""
    with monkeypatch.context() as patch:
        patch.setattr(door, "HANDSHAKE_TIMEOUT_S", 0.01)
        reader, writer = await silent(port)
        assert await reader.read() == b""
        writer.close()


async def status_of(port: int, tls: NodeTlsContexts | None) -> int:
    async with httpx.AsyncClient(verify=tls.http_client if tls else True, timeout=10) as client:
        return (await client.get(f"{'https' if tls else 'http'}://127.0.0.1:{port}/health")).status_code


async def test_client_without_tls_handshake_is_disconnected_and_counted(
    services: Services, tls: NodeTlsContexts, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with serving(services, tls) as (port, connections):
        await time_out_handshake(port, monkeypatch)
        reader, writer = await silent(port)
        writer.write(b"GET /health HTTP/1.1\r\n\r\n")
        await reader.read()
        writer.close()
        assert connections.refusals == {"tls": 2}
        assert await status_of(port, tls) == 200
        assert not connections.refusals["unread"]


async def test_who_speaks_plain_http_is_told_that_the_port_speaks_tls(services: Services, tls: NodeTlsContexts) -> None:
    async with serving(services, tls) as (port, connections), httpx.AsyncClient() as client:
        answer = await client.post(f"http://127.0.0.1:{port}/work/add", content=b"x" * 300_000)
        assert answer.status_code == 400
        assert "https://" in answer.json()["detail"]
        assert connections.refusals == {"tls": 1}
        assert not connections.open


async def test_stalled_handshakes_do_not_block_other_clients(services: Services, tls: NodeTlsContexts) -> None:
    async with serving(services, tls, limits=ConnectionLimits(handshakes=8)) as (port, connections):
        crowd = [await silent(port) for _ in range(50)]
        assert await status_of(port, tls) == 200
        assert connections.refusals["too_many_handshakes"] >= 42
        assert len(connections.open) <= 1
        for _, writer in crowd:
            writer.transport.abort()


async def test_node_stops_despite_pending_connections(services: Services, tls: NodeTlsContexts) -> None:
    async with serving(services, tls) as (port, _):
        mute = await silent(port)
        assert await status_of(port, tls) == 200
    async with asyncio.timeout(10):
        assert await mute[0].read() == b""
    mute[1].close()


async def test_while_a_cluster_moves_to_tls_both_are_served(
    services: Services, tls: NodeTlsContexts, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with serving(services, tls, allow_plaintext=True) as (port, connections):
        assert await status_of(port, tls) == 200
        async with httpx.AsyncClient() as client:
            assert (await client.get(f"http://127.0.0.1:{port}/health")).status_code == 200
        await time_out_handshake(port, monkeypatch)
        assert connections.refusals == {"tls": 1}


async def test_node_keeps_its_socket_across_a_role_change(services: Services, tls: NodeTlsContexts) -> None:
    with socket.create_server(("127.0.0.1", 0)) as kept:
        for _ in range(3):
            async with serving(services, tls, given=kept.dup()) as (port, connections):
                assert await status_of(port, tls) == 200
                assert not connections.refusals


async def test_a_crowd_without_tls_stays_within_the_open_files_and_others_are_served(services: Services) -> None:
    def files() -> int:
        return len(list(Path("/proc/self/fd").iterdir()))

    async with serving(services, None, limits=ConnectionLimits(connections=20)) as (port, connections):
        before = files()
        # The connections wait in the kernel's backlog until the event loop runs.
        crowd = [socket.create_connection(("127.0.0.1", port)) for _ in range(120)]
        most, asking = 0, asyncio.create_task(status_of(port, None))
        while not asking.done():
            most = max(most, files() - before - len(crowd))
            await asyncio.sleep(0)
        assert await asking == 200
        assert connections.refusals["too_many_connections"] >= 100
        assert most <= 20 + 4 * ACCEPT_BATCH_SIZE, "those that wait are not accepted all at once"
        for one in crowd:
            one.close()


async def test_without_file_handles_the_idlest_connection_gives_way(
    services: Services, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with serving(services, None) as (port, connections):
        _, idle = await silent(port)
        async with asyncio.timeout(10):
            while not connections.open:
                await asyncio.sleep(0.01)
        loop = asyncio.get_running_loop()
        accept = loop.sock_accept

        async def without_handles(listener: socket.socket) -> Any:
            if connections.open:
                raise OSError(errno.EMFILE, "Too many open files")
            return await accept(listener)

        monkeypatch.setattr(loop, "sock_accept", without_handles)
        # The listener's pending call, made before the patch, accepts the first of these connections.
        for _ in range(2):
            assert await status_of(port, None) == 200
        assert connections.refusals["too_many_connections"] >= 1
        idle.close()

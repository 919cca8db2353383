"""Connections get the TCP options that the kernel permits, and work without the others."""

from __future__ import annotations

import asyncio
import socket
import sys
from types import SimpleNamespace

import httpx
import pytest

from ringrift_cluster.api.context import Services
from ringrift_cluster.api.server import create_http_server
from ringrift_cluster.connections import tcp
from ringrift_cluster.connections.limits import ConnectionTracker
from statemachine.settings import Timing
from tests.ringrift_cluster.connections.test_limits import LIMITS, serving
from tests.support.waiting import wait_until_async

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="reads the socket options of Linux")


async def test_the_kernel_buffers_little_of_a_request_and_reports_its_progress(services: Services) -> None:
    async with serving(services, LIMITS) as port, httpx.AsyncClient(transport=tcp.create_node_transport(False)) as http:
        response = await http.get(f"http://127.0.0.1:{port.number}/ready", headers={"padding": "x" * 5_000})
        connection = response.extensions["network_stream"].get_extra_info("socket")
        option = tcp.get_option_number("TCP_NOTSENT_LOWAT")
        assert connection.getsockopt(socket.IPPROTO_TCP, option) == tcp.MAX_UNSENT_BYTES
        assert 5_000 < tcp.count_acknowledged_bytes(connection) < 6_000


@pytest.mark.parametrize("option", ["TCP_CONGESTION", "TCP_NOTSENT_LOWAT", "TCP_KEEPIDLE"])
@pytest.mark.parametrize("is_defined", [False, True])
async def test_requests_work_without_an_option(
    services: Services, monkeypatch: pytest.MonkeyPatch, option: str, is_defined: bool
) -> None:
    monkeypatch.setattr(tcp, "_MISSING_CONSTANTS", {})
    if is_defined:
        monkeypatch.setattr(socket, option, 9_999, raising=False)
    else:
        monkeypatch.delattr(socket, option, raising=False)
    async with serving(services, LIMITS) as port, httpx.AsyncClient(transport=tcp.create_node_transport(False)) as http:
        assert (await http.get(f"http://127.0.0.1:{port.number}/ready")).is_success


async def test_the_kernel_detects_a_lost_voter_before_the_next_heartbeat(services: Services) -> None:
    async with serving(services, LIMITS) as port, httpx.AsyncClient(transport=tcp.create_node_transport(False)) as http:
        response = await http.get(f"http://127.0.0.1:{port.number}/ready")
        connection = response.extensions["network_stream"].get_extra_info("socket")
        options = socket.TCP_KEEPIDLE, socket.TCP_KEEPINTVL, socket.TCP_KEEPCNT
        idle_s, interval_s, probe_count = (connection.getsockopt(socket.IPPROTO_TCP, option) for option in options)
        assert connection.getsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE)
        assert idle_s + probe_count * interval_s < Timing().heartbeat_ms / 1000


def read_congestion_control(connection: socket.socket) -> bytes:
    return connection.getsockopt(socket.IPPROTO_TCP, socket.TCP_CONGESTION, 16).rstrip(b"\0")


@pytest.mark.parametrize("is_permitted", [False, True])
async def test_both_ends_use_the_preferred_congestion_control_or_the_default(
    services: Services, monkeypatch: pytest.MonkeyPatch, is_permitted: bool
) -> None:
    # Every kernel permits Reno, whereas BBR may be missing or already the default.
    monkeypatch.setattr(tcp, "CONGESTION_CONTROL", b"reno" if is_permitted else b"missing")
    tracker = ConnectionTracker()
    server = create_http_server(services, tracker, None)
    with socket.create_server(("127.0.0.1", 0)) as listener:
        expected = b"reno" if is_permitted else read_congestion_control(listener)
        server_task = asyncio.create_task(server.serve([listener]))
        try:
            await wait_until_async(lambda: server.started)
            async with httpx.AsyncClient(transport=tcp.create_node_transport(False)) as http:
                response = await http.get(f"http://127.0.0.1:{listener.getsockname()[1]}/ready")
                ends = response.extensions["network_stream"], next(iter(tracker.open)).transport
                assert {read_congestion_control(end.get_extra_info("socket")) for end in ends} == {expected}
        finally:
            server.should_exit = True
            await server_task


@pytest.mark.parametrize(
    ("idle_s", "is_reused"), [(2 * Timing().heartbeat_ms / 1000, True), (LIMITS.idle_s - 5, False)]
)
async def test_a_connection_outlasts_heartbeats_and_expires_before_the_server_closes_it(
    services: Services, monkeypatch: pytest.MonkeyPatch, idle_s: float, is_reused: bool
) -> None:
    async with serving(services, LIMITS) as port, httpx.AsyncClient(transport=tcp.create_node_transport(False)) as http:
        monkeypatch.setattr("httpcore._async.http11.time", SimpleNamespace(monotonic=lambda: port.now))
        first = await http.get(f"http://127.0.0.1:{port.number}/ready")
        port.advance(idle_s)
        second = await http.get(first.url)
        assert (first.extensions["network_stream"] is second.extensions["network_stream"]) == is_reused

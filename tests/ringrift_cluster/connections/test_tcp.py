"""Connections get the TCP options that the kernel permits, and work without the others."""

from __future__ import annotations

import socket
import sys

import httpx
import pytest

from ringrift_cluster.api.context import Services
from ringrift_cluster.connections import tcp
from tests.ringrift_cluster.connections.test_limits import LIMITS, serving

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="reads the socket options of Linux")


async def test_the_kernel_buffers_little_of_a_request_and_reports_its_progress(services: Services) -> None:
    async with serving(services, LIMITS) as port, httpx.AsyncClient(transport=tcp.create_node_transport(False)) as http:
        response = await http.get(f"http://127.0.0.1:{port.number}/ready", headers={"padding": "x" * 5_000})
        connection = response.extensions["network_stream"].get_extra_info("socket")
        assert connection.getsockopt(socket.IPPROTO_TCP, socket.TCP_NOTSENT_LOWAT) == tcp.MAX_UNSENT_BYTES
        assert 5_000 < tcp.count_acknowledged_bytes(connection) < 6_000


@pytest.mark.parametrize("option", ["TCP_NOTSENT_LOWAT"])
@pytest.mark.parametrize("is_defined", [False, True])
async def test_requests_work_without_an_option(
    services: Services, monkeypatch: pytest.MonkeyPatch, option: str, is_defined: bool
) -> None:
    if is_defined:
        monkeypatch.setattr(socket, option, 9_999)
    else:
        monkeypatch.delattr(socket, option)
    async with serving(services, LIMITS) as port, httpx.AsyncClient(transport=tcp.create_node_transport(False)) as http:
        assert (await http.get(f"http://127.0.0.1:{port.number}/ready")).is_success

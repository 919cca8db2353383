"""Tests the API on a real server and socket, for behaviour that an in-process transport cannot show."""

from __future__ import annotations

import asyncio
import json
import socket
from collections.abc import AsyncIterator
from types import SimpleNamespace

import httpx
import pytest

from ringrift_cluster.api.context import Services
from ringrift_cluster.api.server import create_http_server
from ringrift_cluster.connections.limits import ConnectionTracker
from ringrift_cluster.node.process import _open_http_socket
from statemachine.commands.work import AddWork
from tests.support.memory_replica import MemoryReplica


@pytest.fixture
def connections() -> ConnectionTracker:
    return ConnectionTracker()


@pytest.fixture
async def served(services: Services, connections: ConnectionTracker) -> AsyncIterator[httpx.AsyncClient]:
    """A client of the server and the listening socket that a node uses."""
    with _open_http_socket(SimpleNamespace(bind="127.0.0.1", port=0)) as listener:
        url = f"http://127.0.0.1:{listener.getsockname()[1]}"
        server = create_http_server(services, connections, None)
        serving = asyncio.create_task(server.serve(sockets=[listener]))
        try:
            async with httpx.AsyncClient(base_url=url, timeout=10) as client:
                yield client
        finally:
            server.should_exit = True
            await serving


async def test_events_arrive_while_the_stream_is_open(served: httpx.AsyncClient, replica: MemoryReplica) -> None:
    async with served.stream("GET", "/events?since=-1&follow=true") as stream:
        seen = stream.aiter_lines()
        for number in range(3):
            replica.commit_commands(AddWork(work=f"live-{number}", work_type="export"))
            assert json.loads(await anext(seen))["key"] == f"live-{number}"


async def test_client_disconnect_frees_its_stream_slot(served: httpx.AsyncClient, services: Services) -> None:
    async with served.stream("GET", "/events?since=-1&follow=true"):
        assert services.load.streams == 1
    async with asyncio.timeout(10):
        while services.load.streams:
            await asyncio.sleep(0.01)


async def test_a_refused_body_does_not_spoil_the_next_request(served: httpx.AsyncClient) -> None:
    refused = await served.post("/work/add", content=b" " * (9 * 1024 * 1024))
    assert (refused.status_code, refused.json()["code"]) == (413, "too_large")
    assert (await served.post("/work/cancel", json={"work_id": "sp-9"})).status_code == 200


async def test_small_answers_do_not_wait_for_delayed_acknowledgements(
    served: httpx.AsyncClient, connections: ConnectionTracker
) -> None:
    await served.get("/election/leader")
    (connection,) = connections.open
    assert connection.transport.get_extra_info("socket").getsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY)


async def test_head_over_a_socket_has_no_body(served: httpx.AsyncClient) -> None:
    head = await served.head("/status")
    assert (head.status_code, head.content) == (200, b"")
    assert int(head.headers["content-length"]) > 100
    assert (await served.get("/status")).status_code == 200


async def test_a_stop_logs_no_traceback_for_a_request_that_it_cancels(
    services: Services, connections: ConnectionTracker, caplog: pytest.LogCaptureFixture
) -> None:
    with _open_http_socket(SimpleNamespace(bind="127.0.0.1", port=0)) as listener:
        url = f"http://127.0.0.1:{listener.getsockname()[1]}"
        server = create_http_server(services, connections, None)
        server.config.timeout_graceful_shutdown = 0
        serving = asyncio.create_task(server.serve(sockets=[listener]))
        async with httpx.AsyncClient(base_url=url) as client, client.stream("GET", "/events?since=-1&follow=true"):
            (request,) = server.server_state.tasks
            server.should_exit = True
            await serving
            await asyncio.wait([request])
    assert [record for record in caplog.records if record.exc_info] == []

"""A node without tokens admits only its own Unix user and root."""

from __future__ import annotations

import asyncio
import json
import socket
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import replace
from typing import Any

import httpx
import pytest

from ringrift_cluster.api import owner_guards
from ringrift_cluster.api.app import ApiApplication, create_app, list_api_routes
from ringrift_cluster.api.context import Services
from ringrift_cluster.api.owner_guards import LocalTokenGuard
from ringrift_cluster.api.server import create_http_server
from ringrift_cluster.api.unjoined import serve_errors_while_node_starts
from ringrift_cluster.connections.limits import ConnectionTracker
from ringrift_cluster.connections.local_token import LOCAL_TOKEN_FILE
from tests.support.unix_users import STRANGER, needs_root, read_line, run_script_as
from tests.support.waiting import wait_until_async

#: Sends each request on its own connection, and prints the response.
REQUESTS = """
for request in sys.argv[2:]:
    with socket.create_connection(("127.0.0.1", int(sys.argv[1]))) as client:
        headers = "host: localhost\\r\\nauthorization: Bearer root-token\\r\\nconnection: close\\r\\n"
        client.sendall(f"{request} HTTP/1.1\\r\\n{headers}\\r\\n".encode())
        print(client.makefile("rb").read().hex(), flush=True)
"""


@asynccontextmanager
async def serve(
    services: Services, listener: socket.socket | None = None, **options: Any
) -> AsyncIterator[tuple[int, ConnectionTracker]]:
    connections = ConnectionTracker()
    server = create_http_server(services, connections, None, **options)
    listener = listener or socket.create_server(("127.0.0.1", 0))
    running = asyncio.create_task(server.serve(sockets=[listener]))
    try:
        yield listener.getsockname()[1], connections
    finally:
        server.should_exit = True
        await running


async def send_as_stranger(port: int, *requests: str) -> list[tuple[int, Any]]:
    """Return the status and the JSON body of each response."""
    with run_script_as(STRANGER, REQUESTS, port, *requests) as client:
        responses = [bytes.fromhex(await asyncio.to_thread(read_line, client)) for _ in requests]
    return [(int(response.split()[1]), json.loads(response.partition(b"\r\n\r\n")[2])) for response in responses]


@pytest.fixture
def served_paths(monkeypatch: pytest.MonkeyPatch) -> list[str]:
    """The paths of all requests that reach the application."""
    paths: list[str] = []
    serve_request = ApiApplication.__call__

    async def record_request(app: ApiApplication, scope: Any, receive: Any, send: Any) -> None:
        paths.append(scope["path"])
        await serve_request(app, scope, receive, send)

    monkeypatch.setattr(ApiApplication, "__call__", record_request)
    return paths


@needs_root
async def test_a_stranger_is_refused_before_any_route_runs(services: Services, served_paths: list[str]) -> None:
    requests = [f"{method} {route.path}" for route in list_api_routes(services.extensions) for method in route.methods]
    async with serve(services) as (port, _), httpx.AsyncClient(verify=False) as http:
        responses = await send_as_stranger(port, *requests, "GET /unknown")
        assert (await http.get(f"http://127.0.0.1:{port}/status")).is_success
    assert {"GET /health", "GET /ready", "POST /commands"} <= set(requests)
    assert {(status, problem["code"]) for status, problem in responses} == {(403, "other_user")}
    assert str(STRANGER) in responses[0][1]["detail"]
    assert "--auth-token-file" in responses[0][1]["detail"]
    assert served_paths == ["/status"]


@needs_root
async def test_a_request_of_a_closed_socket_does_not_pass_as_root(services: Services, served_paths: list[str]) -> None:
    script = (
        "with socket.create_connection(('127.0.0.1', int(sys.argv[1]))) as client:\n"
        "    client.sendall(b'POST /pause HTTP/1.1\\r\\nhost: localhost\\r\\n\\r\\n')"
    )
    listener = socket.create_server(("127.0.0.1", 0))
    with run_script_as(STRANGER, script, listener.getsockname()[1]) as client:
        assert client.wait() == 0
    async with serve(services, listener) as (_, connections):
        await wait_until_async(lambda: connections.refusals["other_user"] or served_paths)
    assert not served_paths


@needs_root
@pytest.mark.parametrize(("token", "is_owner_only"), [("root-token", True), (None, False)], ids=["token", "insecure"])
async def test_a_token_or_insecure_admits_other_users(
    services: Services, token: str | None, is_owner_only: bool
) -> None:
    async with serve(replace(services, token=token), is_owner_only=is_owner_only) as (port, _):
        assert [status for status, _ in await send_as_stranger(port, "GET /status")] == [200]


@needs_root
async def test_a_waiting_node_refuses_a_stranger_too() -> None:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        port = listener.getsockname()[1]
        waiting_node = serve_errors_while_node_starts(listener, None, "v1", lambda: "full", checks_user=True)
        async with waiting_node, httpx.AsyncClient(verify=False) as http:
            assert [status for status, _ in await send_as_stranger(port, "GET /health")] == [403]
            assert (await http.get(f"http://127.0.0.1:{port}/health")).is_success


async def test_a_connection_is_checked_once(services: Services, monkeypatch: pytest.MonkeyPatch) -> None:
    checked_connections: list[object] = []
    monkeypatch.setattr(
        owner_guards, "find_client_user", lambda connection, _: checked_connections.append(connection) or 0
    )
    async with serve(services) as (port, _), httpx.AsyncClient(verify=False) as http:
        for _ in range(3):
            assert (await http.get(f"http://127.0.0.1:{port}/status")).is_success
    assert len(checked_connections) == 1


@pytest.mark.parametrize("authorization", ["", "Bearer", "Bearer wrong", "Basic local"])
async def test_without_the_local_token_only_public_routes_respond(services: Services, authorization: str) -> None:
    transport = httpx.ASGITransport(LocalTokenGuard(create_app(services), "local"))
    async with httpx.AsyncClient(transport=transport, base_url="http://127.0.0.1") as http:
        for route in list_api_routes(services.extensions):
            if route.scope is not None:
                response = await http.request(min(route.methods), route.path, headers={"authorization": authorization})
                assert response.status_code == 401, route.path
                assert LOCAL_TOKEN_FILE in response.json()["detail"]
        assert (await http.get("/health")).is_success
        assert (await http.get("/", headers={"accept": "text/html"})).is_success


async def test_the_local_token_admits_the_owner_and_reaches_no_route(
    services: Services, monkeypatch: pytest.MonkeyPatch
) -> None:
    header_names: list[bytes] = []
    serve_request = ApiApplication.__call__

    async def record_headers(app: ApiApplication, scope: Any, receive: Any, send: Any) -> None:
        header_names.extend(dict(scope["headers"]))
        await serve_request(app, scope, receive, send)

    monkeypatch.setattr(ApiApplication, "__call__", record_headers)
    async with serve(services, local_token="local") as (port, _), httpx.AsyncClient(verify=False) as http:
        response = await http.get(f"http://127.0.0.1:{port}/status", headers={"authorization": "Bearer local"})
    assert response.is_success
    assert b"authorization" not in header_names


async def test_a_connection_is_refused_if_its_check_fails(
    services: Services, served_paths: list[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    def fail_lookup(*arguments: object) -> None:
        raise ValueError("an unexpected reply from the kernel")

    monkeypatch.setattr(owner_guards, "find_client_user", fail_lookup)
    monkeypatch.setattr(asyncio.get_running_loop(), "call_exception_handler", lambda context: None)
    async with serve(services) as (port, _), httpx.AsyncClient() as http:
        assert (await http.get(f"http://127.0.0.1:{port}/status")).status_code == 403
    assert served_paths == []

"""Tests of how a node without authentication uses browser headers to reject cross-site requests."""

from __future__ import annotations

import asyncio
import contextlib
import dataclasses
import socket
from collections.abc import AsyncIterator
from typing import Any

import httpx
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from ringrift_cluster.api.context import Services
from ringrift_cluster.api.server import create_http_server
from ringrift_cluster.connections.cross_site import (
    NodeHostNames,
    build_accepted_host_names,
    find_request_rejection_reason,
)
from ringrift_cluster.connections.limits import ConnectionTracker
from ringrift_cluster.relay.server import TunnelServer
from statemachine.commands.cluster import ConfigureVoters
from statemachine.types import VoterInfo
from tests.support.endpoints import ENDPOINTS
from tests.support.memory_replica import MemoryReplica

NAMES = build_accepted_host_names(
    ["Gpu-1.", "gpu-1.local", "a.lan", "bücher.lan"], ["shown.example", "shown.example:8443", "[fd00::1]:81"]
)
OPENED = "sec-fetch-mode: navigate"


def judge(*lines: str, method: str = "GET", names: NodeHostNames = NAMES) -> str:
    pairs = [line.split(": ", 1) for line in lines]
    return find_request_rejection_reason(
        method.encode(), [(name.encode(), value.encode()) for name, value in pairs], names
    )


@pytest.mark.parametrize(
    "host",
    [
        *("127.0.0.1:8770", "10.0.0.1", "10.0.0.1.", "0.0.0.0:1", "[::1]:8770", "[fe80::1%eth0]", "127.1", ""),
        *("localhost", "LocalHost:9000", "localhost.", "localhost.:80", "a.b.localhost:1"),
        *("gpu-1:8770", "GPU-1.LOCAL", "a.lan.:8770", "xn--bcher-kva.lan", "shown.example", "shown.example:5"),
    ],
)
def test_an_address_localhost_and_a_name_of_the_node_are_answered_on_any_port(host: str) -> None:
    assert judge(f"host: {host}") == ""
    assert judge(f"host: {host}", method="POST") == ""


@pytest.mark.parametrize(
    "host",
    [
        *("evil.example", "evil.example:8770", "EVIL.example.", "localhost.evil.example", "127.0.0.1.evil.example"),
        *("notlocalhost", "gpu-1.evil.example", "b.lan", "sub.a.lan", "lan", ".", ":8770", "1.2.3.4x"),
    ],
)
def test_any_other_name_is_refused_and_the_setting_for_it_named(host: str) -> None:
    name = host.lower().partition(":")[0].removesuffix(".")
    for more in ((), ("sec-fetch-site: same-origin",), ("sec-fetch-site: none", OPENED), (f"origin: http://{host}",)):
        assert judge(f"host: {host}", *more).endswith(f"--server-names {name}")
    if name:
        assert judge(f"host: {host}", names=build_accepted_host_names([], [name])) == ""


@pytest.mark.parametrize(
    ("answered", "method", "lines"),
    [
        # No Host header: HTTP/1.0 requests, and requests that a voter forwards.
        (True, "POST", []),
        (False, "POST", ["origin: http://127.0.0.1:8770"]),
        # The dashboard: locally, through an SSH tunnel, and through proxies that do or do not forward the host name.
        (True, "POST", ["host: 127.0.0.1:8770", "origin: http://127.0.0.1:8770", "sec-fetch-site: same-origin"]),
        (True, "POST", ["host: localhost:9000", "origin: http://localhost:9000", "sec-fetch-site: same-origin"]),
        (True, "POST", ["host: shown.example", "origin: https://shown.example", "sec-fetch-site: same-origin"]),
        (True, "POST", ["host: 127.0.0.1:8770", "origin: https://new.example", "sec-fetch-site: same-origin"]),
        (False, "POST", ["host: 127.0.0.1:8770", "origin: https://new.example", "sec-fetch-site: none"]),
        (True, "POST", ["host: 127.0.0.1:8770", "origin: https://shown.example"]),
        (True, "POST", ["host: 127.0.0.1:8770", "origin: https://shown.example:8443"]),
        (True, "POST", ["host: 127.0.0.1:8770", "origin: http://[fd00::1]:81"]),
        (False, "POST", ["host: 127.0.0.1:8770", "origin: https://shown.example:3000"]),
        # Other origins, including those on this machine or under the cluster's own host names.
        (False, "POST", ["host: 127.0.0.1:8770", "origin: http://127.0.0.1:3000"]),
        (False, "POST", ["host: 127.0.0.1:8770", "origin: http://localhost:8770"]),
        (False, "POST", ["host: gpu-1:8770", "origin: http://gpu-1"]),
        (False, "GET", ["host: 127.0.0.1:8770", "origin: http://evil.example"]),
        (False, "OPTIONS", ["host: 127.0.0.1:8770", "origin: http://evil.example"]),
        (False, "POST", ["host: 127.0.0.1:8770", "origin: null"]),
        (False, "POST", ["host: ", "origin: null"]),
        (False, "POST", ["host: 127.0.0.1:8770", "origin: "]),
        (False, "POST", ["host: 127.0.0.1:8770", "origin: chrome-extension://abc"]),
        # Resources that a web page loads, and navigation by the user.
        (True, "GET", ["host: localhost:8770", "sec-fetch-site: none", OPENED]),
        (False, "GET", ["host: localhost:8770", "sec-fetch-site: cross-site", "sec-fetch-mode: no-cors"]),
        (False, "GET", ["host: localhost:8770", "sec-fetch-site: same-site"]),
        (False, "GET", ["host: localhost:8770", "sec-fetch-site: a new word"]),
        (True, "GET", ["host: localhost:8770", "sec-fetch-site: cross-site", OPENED]),
        (True, "GET", ["host: localhost:8770", "sec-fetch-site: same-site", OPENED, "sec-fetch-dest: document"]),
        (False, "GET", ["host: localhost:8770", "sec-fetch-site: cross-site", OPENED, "sec-fetch-dest: iframe"]),
        (False, "POST", ["host: localhost:8770", "sec-fetch-site: cross-site", OPENED]),
        # A valid header does not mask an invalid one.
        (False, "GET", ["host: localhost", "host: evil.example"]),
        (False, "GET", ["host: evil.example", "host: localhost"]),
        (False, "POST", ["host: localhost", "origin: http://localhost", "origin: null"]),
        (False, "GET", ["host: localhost", "sec-fetch-site: cross-site", "sec-fetch-site: same-origin"]),
    ],
)
def test_a_page_of_another_site_is_refused(answered: bool, method: str, lines: list[str]) -> None:
    assert (judge(*lines, method=method) == "") is answered


def test_the_refusal_of_a_proxys_page_names_the_setting_that_admits_it() -> None:
    asked = ("host: 127.0.0.1:8770", "origin: https://ringrift.example:444")
    assert judge(*asked).endswith("--server-names ringrift.example:444")
    assert judge(*asked, names=build_accepted_host_names([], ["ringrift.example:444"])) == ""


LABELS = ["a", "lan", "x-1", "gpu-1", "localhost", "notlocalhost", "example"]
NAME = st.lists(st.sampled_from(LABELS), min_size=1, max_size=3).map(".".join)
AUTHORITY = st.tuples(st.one_of(NAME, st.sampled_from(["localhost", "gpu-1", "127.0.0.1", "[::1]"])), st.integers(1, 9))
ADDED = st.one_of(
    st.tuples(st.just("host"), AUTHORITY.map(lambda one: f"{one[0]}:{one[1]}")),
    st.tuples(st.just("origin"), st.one_of(st.just("null"), AUTHORITY.map(lambda one: f"http://{one[0]}:{one[1]}"))),
    st.tuples(st.just("sec-fetch-site"), st.sampled_from(["cross-site", "same-site", "same-origin", "none"])),
)


@pytest.mark.system
@settings(max_examples=150, deadline=None, derandomize=True)
@given(st.lists(ADDED, max_size=5), st.randoms(use_true_random=False), st.sampled_from(["GET", "POST"]))
def test_a_request_is_answered_only_when_each_of_its_headers_allows_it(said: Any, random: Any, method: str) -> None:
    def own(name: str, value: str) -> bool:
        match name:
            case "host":
                called = value.rpartition(":")[0]
                return called in ("127.0.0.1", "[::1]", "gpu-1", "a.lan") or called.split(".")[-1] == "localhost"
            case "origin":
                return ("sec-fetch-site", "same-origin") in said or ("host", value.removeprefix("http://")) in said
        return value in ("same-origin", "none")

    lines = [f"{name}: {value}" for name, value in said]
    assert (judge(*lines, method=method) == "") is all(own(*one) for one in said)
    random.shuffle(lines)
    assert (judge(*lines, "accept: */*", method=method) == "") is all(own(*one) for one in said)


# --- at the port ------------------------------------------------------------------------------------


@contextlib.asynccontextmanager
async def port_of(services: Services) -> AsyncIterator[httpx.AsyncClient]:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        url = f"http://127.0.0.1:{listener.getsockname()[1]}"
        server = create_http_server(services, ConnectionTracker(), None)
        serving = asyncio.create_task(server.serve(sockets=[listener]))
        try:
            async with httpx.AsyncClient(base_url=url, timeout=10, trust_env=False) as client:
                yield client
        finally:
            server.should_exit = True
            await serving


@pytest.mark.system
async def test_every_route_and_every_error_is_refused_to_a_rebound_name(
    services: Services, replica: MemoryReplica, caplog: pytest.LogCaptureFixture
) -> None:
    services.monotonic_s = lambda: 100.0
    before = replica.machine.index
    asked = [(one.method, one.path) for one in ENDPOINTS] + [("GET", "/no/such/path"), ("DELETE", "/status")]
    async with port_of(services) as client:
        for method, path in [*asked, ("GET", "/dashboard/main.js"), ("HEAD", "/status"), ("OPTIONS", "/propose")]:
            answer = await client.request(method, path, headers={"host": "evil.example"})
            assert answer.status_code == 403, f"{method} {path}"
            assert "ringrift-leader" not in answer.headers
            assert method == "HEAD" or answer.json()["code"] == "other_site"
        offer = {"connection": "Upgrade", "upgrade": "websocket", "origin": "http://evil.example"}
        assert (await client.get("/events", headers=offer)).status_code == 403
        assert (await client.get("/status")).status_code == 200
    assert replica.machine.index == before
    assert caplog.text.count("--server-names evil.example") == 1, "a page cannot fill the log"


async def test_the_address_under_which_a_voter_was_added_stays_its_name(
    services: Services, replica: MemoryReplica
) -> None:
    async with port_of(services) as client:
        assert (await client.get("/status", headers={"host": "old.lan:8770"})).status_code == 403
        replica.commit_commands(ConfigureVoters(voters=(VoterInfo("a", "old.lan:8771", "http://old.lan:8770"),)))
        assert (await client.get("/status", headers={"host": "old.lan:8770"})).status_code == 200
        assert (await client.get("/status", headers={"host": "new.lan:8770"})).status_code == 403


async def test_with_tokens_a_node_answers_under_any_name(services: Services) -> None:
    services = dataclasses.replace(services, token="t" * 24)
    named = {"host": "any.example"}
    async with port_of(services) as client:
        assert (await client.get("/ready", headers=named)).status_code == 200
        assert (await client.get("/status", headers=named)).status_code == 401
        told = {**named, "authorization": f"Bearer {'t' * 24}"}
        assert (await client.get("/status", headers=told)).status_code == 200


async def test_web_page_cannot_take_over_a_relay_channel(client: httpx.AsyncClient, services: Services) -> None:
    """Beyond loopback, browsers send few identifying headers with a GET, and this GET has a side effect."""
    services.links.tunnel_server = TunnelServer(lambda: "1")
    answer = await client.get("/relay/channel?node_id=gpu-1", headers={"user-agent": "Mozilla/5.0 (X11)"})
    assert (answer.status_code, answer.json()["code"]) == (403, "other_site")
    assert services.links.tunnel_server.channels == {}

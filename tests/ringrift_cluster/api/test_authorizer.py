"""Tests the authorization of every endpoint with every kind of token."""

from __future__ import annotations

import asyncio
import dataclasses
import logging
from types import SimpleNamespace

import httpx
import pytest

from ringrift_cluster.api.app import create_app
from ringrift_cluster.api.authorizer import NODE_READ_ROUTES, Authorizer
from ringrift_cluster.api.context import Services
from ringrift_cluster.protocol.problems import Problem
from statemachine.cluster.tokens import GRANTS, REGISTRATION_MS
from statemachine.commands.cluster import PauseCluster
from statemachine.commands.tokens import CreateToken, RedeemToken, RevokeToken
from statemachine.commands.work import AddWork
from statemachine.types import Scope
from tests.ringrift_cluster.api.guarded import ROOT, bearer, hash_secret, propose_with_token
from tests.ringrift_cluster.api.test_openapi import KNOWN, encode_example_request
from tests.support.endpoints import ENDPOINTS, Endpoint
from tests.support.memory_replica import MemoryReplica

#: The scopes that each kind of credential grants.
GOOD_FOR: dict[str, frozenset[Scope]] = {
    **{f"Bearer {scope}-secret": granted for scope, granted in GRANTS.items()},
    f"Bearer {ROOT}": frozenset(Scope),
    f"bearer  {ROOT}": frozenset(Scope),
    "": frozenset(),
    "Bearer": frozenset(),
    "Bearer wrong": frozenset(),
    f"Basic {ROOT}": frozenset(),
    f"Bearer {ROOT}x": frozenset(),
    "Bearer revoked-secret": frozenset(),
    "Bearer expired-secret": frozenset(),
}


OVER = {"Bearer revoked-secret", "Bearer expired-secret"}


@pytest.mark.parametrize("endpoint", ENDPOINTS, ids=str)
async def test_every_endpoint_accepts_exactly_the_authorized_tokens(
    endpoint: Endpoint, auth_client: httpx.AsyncClient, guarded: Services
) -> None:
    path = endpoint.template.format(**KNOWN)
    body = encode_example_request(endpoint) if endpoint.bodies else b""
    refused = guarded.authorizer.refused
    for credential, good_for in GOOD_FOR.items():
        wrong_scopes = refused["scope"]
        answer = await auth_client.request(endpoint.method, path, content=body, headers={"authorization": credential})
        said = answer.json() if answer.status_code in (401, 403) else {}
        is_node_read = Scope.NODE in good_for and str(endpoint) in NODE_READ_ROUTES
        if endpoint.scope is None or endpoint.scope in good_for or is_node_read:
            # A token with the node scope can still act only on behalf of its own node.
            assert answer.status_code != 401, (credential, said)
            assert refused["scope"] == wrong_scopes, (credential, said)
        elif good_for:
            assert (answer.status_code, said["code"]) == (403, "forbidden"), credential
            assert refused["scope"] == wrong_scopes + 1, credential
            assert endpoint.scope in said["detail"]
        else:
            assert (answer.status_code, said["code"]) == (401, "token_over" if credential in OVER else "unauthorized")
            assert answer.headers["www-authenticate"] == "Bearer"
        assert "-secret" not in answer.text
        assert ROOT not in answer.text


async def test_leaderless_node_trusts_known_tokens_for_an_hour(replica: MemoryReplica) -> None:
    replica.commit_commands(
        CreateToken("short", Scope.READ, hash_secret("short-secret"), expires_in_ms=60_000),
        CreateToken("long", Scope.READ, hash_secret("long-secret")),
    )
    silent_s = 0.0
    replica.override_status(contact_age_ms=10**9)
    follower = Authorizer(None, replica, lambda: silent_s)
    voter = Authorizer(ROOT, replica, lambda: silent_s)

    def said(authorizer: Authorizer, secret: str) -> str:
        asking = SimpleNamespace(headers={b"authorization": f"Bearer {secret}".encode()}, scope={})
        try:
            return authorizer.authenticate(asking, Scope.READ, "GET /status").name
        except Problem as problem:
            return problem.code

    for silent_s, short, long in (
        (30.0, "short", "long"),
        (61.0, "token_over", "long"),
        (3_601.0, "not_ready", "not_ready"),
    ):
        assert (said(follower, "short-secret"), said(follower, "long-secret")) == (short, long), silent_s
    assert said(voter, "long-secret") == "long", "at a voter without a quorum an operator must be able to look"


async def test_a_token_that_a_node_does_not_know_before_it_has_caught_up_may_be_newer_than_its_state(
    guarded: Services, replica: MemoryReplica
) -> None:
    replica.commit_commands(CreateToken("reader", Scope.READ, hash_secret("reader-secret")))
    replica.override_status(ready=False)
    async with httpx.AsyncClient(
        transport=httpx.ASGITransport(app=create_app(guarded)), base_url="http://node"
    ) as auth_client:

        async def said(**headers: str) -> tuple[int, str]:
            answer = await auth_client.get("/status", headers=headers)
            return answer.status_code, answer.json().get("code", "")

        assert await said(**bearer("reader")) == (200, "")
        assert await said(**bearer("writer")) == (503, "not_ready")
        assert await said() == (401, "unauthorized")
        replica.override_status(ready=True)
        assert await said(**bearer("writer")) == (401, "unauthorized")


async def test_a_stream_ends_when_its_token_does(
    guarded: Services, replica: MemoryReplica, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("ringrift_cluster.api.routing.TOKEN_CHECK_INTERVAL_S", 0.0)
    replica.commit_commands(CreateToken("reader", Scope.READ, hash_secret("reader-secret")))
    before = replica.machine.state.cluster.event_seq
    async with httpx.AsyncClient(
        transport=httpx.ASGITransport(app=create_app(guarded)), base_url="http://node"
    ) as auth_client:
        following = asyncio.create_task(
            auth_client.get("/events", params={"since": before, "follow": True, "wait": 600}, headers=bearer("reader"))
        )
        replica.commit_commands(AddWork(work="seen", work_type="export"))
        async with asyncio.timeout(10):
            while not guarded.load.streams:
                await asyncio.sleep(0.01)
        replica.commit_commands(RevokeToken("reader", "leaked"))
        replica.commit_commands(AddWork(work="unseen", work_type="export"))
        answer = await asyncio.wait_for(following, 10)
    assert answer.status_code == 200
    assert "unseen" not in answer.text
    assert guarded.load.streams == 0


async def test_without_a_configured_token_everything_is_open(client: httpx.AsyncClient) -> None:
    for headers in ({}, {"authorization": "Bearer wrong"}):
        assert (await client.get("/status", headers=headers)).status_code == 200
        assert (await client.post("/admin/pause", json={"paused": False}, headers=headers)).status_code == 200


@pytest.mark.system
async def test_only_the_probes_are_open_where_tokens_are_asked_for(auth_client: httpx.AsyncClient) -> None:
    assert {e.path for e in ENDPOINTS if e.scope is None} == {"/health", "/ready"}
    assert (await auth_client.get("/openapi.json")).status_code == 401
    assert (await auth_client.get("/openapi.json", headers=bearer("read"))).status_code == 200
    assert (await auth_client.get("/no/such/path")).status_code == 404


async def test_the_document_says_which_scope_an_operation_needs(client: httpx.AsyncClient) -> None:
    paths = (await client.get("/openapi.json")).json()["paths"]
    for endpoint in ENDPOINTS:
        operation = paths[endpoint.template][endpoint.method.lower()]
        assert operation.get("x-scope") == endpoint.scope
        assert ("401" in operation["responses"]) == (endpoint.scope is not None)


async def test_a_follower_without_the_configured_token_knows_those_of_the_log(services: Services) -> None:
    joined = dataclasses.replace(services, guarded=True)
    services.replica.commit_commands(CreateToken("r", Scope.READ, hash_secret("r-secret")))  # type: ignore[attr-defined]
    transport = httpx.ASGITransport(app=create_app(joined))
    async with httpx.AsyncClient(transport=transport, base_url="http://node") as auth_client:
        assert (await auth_client.get("/status")).status_code == 401
        assert (await auth_client.get("/status", headers=bearer("r"))).status_code == 200
        joined.replica.live_state = lambda: None  # type: ignore[method-assign]
        blind = create_app(dataclasses.replace(joined))
        async with httpx.AsyncClient(transport=httpx.ASGITransport(app=blind), base_url="http://node") as early:
            answer = await early.get("/status", headers=bearer("r"))
            assert (answer.status_code, answer.json()["code"]) == (503, "not_ready")


async def test_node_configured_with_a_user_token_keeps_the_token_scope(
    services: Services, replica: MemoryReplica
) -> None:
    replica.commit_commands(CreateToken("me", Scope.SUBMIT, hash_secret("me-secret")))
    transport = httpx.ASGITransport(app=create_app(dataclasses.replace(services, token="me-secret")))
    async with httpx.AsyncClient(transport=transport, base_url="http://node") as auth_client:
        assert (await auth_client.get("/tokens/own", headers=bearer("me"))).json()["name"] == "me"
        assert (await auth_client.post("/admin/pause", json={"paused": False}, headers=bearer("me"))).status_code == 403
        replica.commit_commands(RevokeToken("me"))
        assert (await auth_client.get("/status", headers=bearer("me"))).json()["code"] == "token_over"


async def test_expired_token_is_rejected_before_the_cluster_clock_advances(
    guarded: Services, replica: MemoryReplica, auth_client: httpx.AsyncClient
) -> None:
    replica.commit_commands(CreateToken("brief", Scope.READ, hash_secret("brief-secret"), expires_in_ms=500))
    row = replica.machine.state.tokens["brief"]
    replica.advance_time(400)
    assert (await auth_client.get("/status", headers=bearer("brief"))).status_code == 200
    replica.advance_time(200)
    replica.machine.state.index.tokens[row.sha256] = row
    answer = await auth_client.get("/status", headers=bearer("brief"))
    assert (answer.status_code, answer.json()["code"]) == (401, "token_over")


async def test_refusals_are_counted_each_and_logged_once_a_second(
    guarded: Services, auth_client: httpx.AsyncClient, caplog: pytest.LogCaptureFixture
) -> None:
    now = 100.0
    guarded.authorizer._monotonic_s = lambda: now  # type: ignore[union-attr]
    caplog.set_level(logging.WARNING, "ringrift.locks")
    for credential in ("Bearer guess-1", "Bearer guess-2", "", "Bearer revoked-secret", "Bearer join-secret"):
        await auth_client.get("/status", headers={"authorization": credential})
    await propose_with_token(auth_client, "read", PauseCluster(True))
    now += 1.5
    await auth_client.get("/status")
    lines = [record.getMessage() for record in caplog.records]
    assert len(lines) == 2
    assert "reason=unknown client=127.0.0.1 route=GET /status" in lines[0]
    assert "unlogged=4" in lines[1]
    assert "guess" not in caplog.text
    text = (await auth_client.get("/metrics", headers=bearer("read"))).text
    for reason, count in {"missing": 2, "unknown": 2, "over": 1, "scope": 1, "forbidden": 1}.items():
        assert f'ringrift_auth_refused_total{{reason="{reason}"}} {count}.0' in text


@pytest.mark.usefixtures("guarded")
def test_a_registration_deadline_never_passes_without_a_leader(replica: MemoryReplica) -> None:
    replica.commit_commands(RedeemToken("join", "gpu-1", hash_secret("own-secret")))
    silent_s = 0.0
    follower = Authorizer(None, replica, lambda: silent_s)
    replica.override_status(contact_age_ms=10**9)
    silent_s = 2 * REGISTRATION_MS / 1000
    request = SimpleNamespace(headers={b"authorization": b"Bearer own-secret"}, scope={})
    assert follower.authenticate(request, Scope.NODE, "POST /heartbeat").peer == "gpu-1"

"""Tests of how a node authenticates to other nodes and obtains its own token."""

from __future__ import annotations

import asyncio
import hashlib
from pathlib import Path

import httpx
import pytest

from executors.types import TARGET_HEADER
from ringrift_cluster.node import credentials
from ringrift_cluster.node.credentials import JoinRefused, NodeAuth
from statemachine.commands.cluster import ConfigureVoters, RaiseFeatureLevel
from statemachine.commands.tokens import CreateToken, RevokeToken
from statemachine.feature_levels import NODE_KEYS, SUPPORTED_FEATURE_LEVEL
from statemachine.types import Scope, VoterInfo
from tests.ringrift_cluster.api.guarded import add_node_with_key
from tests.support.memory_replica import MemoryReplica

VOTERS = {"a": "https://10.0.0.1:8770", "b": "https://10.0.0.2"}


def shown(one: NodeAuth, url: str, **headers: str) -> str | None:
    request = next(one.auth_flow(httpx.Request("GET", url, headers=headers)))
    return request.headers.get("authorization")


def test_the_configured_token_is_shown_to_voters_alone() -> None:
    one = NodeAuth("n", "root", None, VOTERS.values())
    assert shown(one, "https://10.0.0.1:8770/feed/entries") == "Bearer root"
    assert shown(one, "https://10.0.0.2:443/feed/entries") == "Bearer root"
    for stranger in ("http://10.0.0.1:8770/", "https://10.0.0.1:8771/", "https://10.0.0.9:8770/artifacts/x"):
        assert shown(one, stranger) is None
    one.set_own_token("own")
    assert shown(one, "https://10.0.0.1:8770/") == "Bearer own"
    assert shown(one, "https://10.0.0.1:8770/", authorization="Bearer a caller's") == "Bearer a caller's"
    assert shown(NodeAuth("n", None, None, ()), "https://10.0.0.1:8770/") is None


async def test_only_a_current_voter_receives_the_token_at_its_advertised_address() -> None:
    replica = MemoryReplica("n")
    voters = tuple(VoterInfo(name, f"{name}:8771", url) for name, url in VOTERS.items())
    replica.commit_commands(ConfigureVoters(voters, ""))
    await add_node_with_key(replica, "b")
    await add_node_with_key(replica, "worker")
    auth = await add_node_with_key(replica, "n", "own")

    assert shown(auth, f"{VOTERS['b']}/artifacts/x", **{TARGET_HEADER: "b"}) == "Bearer own"
    replica.commit_commands(ConfigureVoters(voters[:1], ""))
    # A removed voter, and a worker that advertises the URL of a voter.
    for receiver, url in (("b", VOTERS["b"]), ("worker", VOTERS["a"])):
        assert shown(auth, f"{url}/artifacts/x", **{TARGET_HEADER: receiver}).startswith("Signature n ")


async def test_a_node_registers_its_key_once_the_level_allows_and_again_for_each_new_token() -> None:
    replica = MemoryReplica("n", level=NODE_KEYS - 1)
    auth = await add_node_with_key(replica, "n")
    assert not await auth.register_credentials(replica)
    assert not replica.machine.state.tokens["node:n"].public_key

    replica.commit_commands(RaiseFeatureLevel(SUPPORTED_FEATURE_LEVEL))
    assert [await auth.register_credentials(replica) for _ in range(2)] == [False, True]
    first_key = replica.machine.state.tokens["node:n"].public_key
    restarted = NodeAuth("n", None, "node:n-secret", ())
    assert await restarted.register_credentials(replica)

    replica.commit_commands(RevokeToken("node:n"))
    await add_node_with_key(replica, "n", "another secret")
    second_key = replica.machine.state.tokens["node:n"].public_key
    await auth.register_credentials(replica)
    assert replica.machine.state.tokens["node:n"].public_key == second_key != first_key


async def test_node_with_an_exchanged_token_learns_of_new_voters() -> None:
    replica = MemoryReplica("n")
    one = NodeAuth("n", None, "own", ())
    url = "http://10.0.0.5:8770"
    assert shown(one, f"{url}/peers") != "Bearer own"
    replica.commit_commands(ConfigureVoters((VoterInfo("e", "10.0.0.5:8771", url),), ""))
    await one.register_credentials(replica)
    assert shown(one, f"{url}/peers") == "Bearer own"
    assert not replica.machine.state.tokens, "it has a token and draws none"


async def test_a_node_with_the_configured_token_keeps_a_token_of_its_own() -> None:
    replica = MemoryReplica("n")
    replica.commit_commands(
        CreateToken("node:n", Scope.NODE, hashlib.sha256(b"of the process before").hexdigest(), "n")
    )
    one = NodeAuth("n", "root", None, ["https://x:1"])
    assert [await one.register_credentials(replica) for _ in range(3)] == [False, False, True]
    first = shown(one, "https://x:1/")
    assert first is not None
    row = replica.machine.state.index.tokens[hashlib.sha256(first.split()[1].encode()).hexdigest()]
    assert (row.name, row.scope, row.peer) == ("node:n", Scope.NODE, "n")
    replica.commit_commands(RevokeToken("node:n"))
    assert [await one.register_credentials(replica) for _ in range(3)] == [False, False, True]
    assert shown(one, "https://x:1/") not in (None, first)
    assert not one.used_join_token


class Door:
    """Fake voters that respond to POST /tokens/join with the entries of `answers`, in order."""

    def __init__(self, *answers: tuple[int, str]) -> None:
        self.answers = list(answers)
        self.requests: list[httpx.Request] = []

    def __call__(self, request: httpx.Request) -> httpx.Response:
        self.requests.append(request)
        status, code = self.answers.pop(0) if self.answers else (401, "unauthorized")
        if not status:
            raise httpx.ConnectError("down", request=request)
        return httpx.Response(status, json={"code": code, "detail": f"because of {code}", "name": "node:n", "index": 1})


def joining(door: Door, data_dir: Path) -> str | None:
    async def scenario() -> str | None:
        async with httpx.AsyncClient(transport=httpx.MockTransport(door)) as http:
            return await credentials.join_cluster(http, VOTERS, "n", "a join token", data_dir, lambda: not door.answers)

    return asyncio.run(scenario())


@pytest.fixture(autouse=True)
def _hurry(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(credentials, "JOIN_PAUSE_S", 0.001)


def test_node_exchanges_join_token_and_stores_its_token_privately(tmp_path: Path) -> None:
    door = Door((0, ""), (503, "no_leader"), (401, "unauthorized"), (200, ""))
    own = joining(door, tmp_path)
    assert own is not None
    assert credentials.read_own_token(tmp_path) == own
    assert (tmp_path / "node-token").stat().st_mode & 0o777 == 0o600
    assert {request.headers["authorization"] for request in door.requests} == {"Bearer a join token"}
    # The secret itself is never sent, and every attempt is the same request.
    assert {request.content for request in door.requests} == {door.requests[0].content}
    assert own.encode() not in door.requests[0].content


def test_interrupted_join_reuses_the_generated_secret(tmp_path: Path) -> None:
    cut_off = Door((0, ""), (0, ""))
    assert joining(cut_off, tmp_path) is None
    again = Door((200, ""))
    assert joining(again, tmp_path) is not None
    assert again.requests[0].content == cut_off.requests[0].content


def test_a_join_whose_answer_was_lost_is_found_again_when_its_token_has_ended(tmp_path: Path) -> None:
    door = Door((0, ""), (401, "token_over"), (200, ""))
    assert (secret := joining(door, tmp_path)) is not None
    assert credentials.read_own_token(tmp_path) == secret
    assert door.requests[-1].headers["authorization"] == f"Bearer {secret}"
    assert not list(tmp_path.glob("*.draft"))


@pytest.mark.parametrize(
    "answers", [((409, "conflict"),), ((401, "token_over"),), ((401, "unauthorized"), (401, "unauthorized"))]
)
def test_a_node_that_is_not_let_in_says_why(answers: tuple[tuple[int, str], ...], tmp_path: Path) -> None:
    with pytest.raises(JoinRefused, match=f"because of {answers[0][1]}"):
        joining(Door(*answers), tmp_path)
    assert credentials.read_own_token(tmp_path) is None


def test_join_wait_is_logged_once_and_retried_with_backoff(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    slept: list[float] = []

    async def sleep(seconds: float) -> None:
        slept.append(seconds)

    monkeypatch.setattr(credentials, "JOIN_PAUSE_S", 2.0)
    monkeypatch.setattr(credentials.asyncio, "sleep", sleep)
    caplog.set_level("INFO")

    class Untrusted(Door):
        def __call__(self, request: httpx.Request) -> httpx.Response:
            self.answers.pop()
            raise httpx.ConnectError("[SSL: CERTIFICATE_VERIFY_FAILED] certificate verify failed", request=request)

    assert joining(Untrusted(*[(0, "")] * 10 * len(VOTERS)), tmp_path) is None
    (line,) = [one.getMessage() for one in caplog.records if "join_waits" in one.getMessage()]
    assert "--tls-ca" in line
    assert slept[0] <= 2.0
    assert 7.5 <= slept[-1] <= 15.0


def test_under_tls_no_token_leaves_for_an_address_without_it() -> None:
    one = NodeAuth("n", "root", "own", ("http://10.0.0.1:8770",), requires_tls=True)
    assert shown(one, "https://10.0.0.1:8770/") == "Bearer own"
    # TLS is used for both a voter and a node that have not yet announced their switch to TLS.
    for url in ("http://10.0.0.1:8770/", "http://10.0.0.9:8770/artifacts/x"):
        for headers in ({}, {"authorization": "Bearer caller"}):
            request = next(one.auth_flow(httpx.Request("GET", url, headers=headers)))
            assert str(request.url) == url.replace("http:", "https:")
            assert ("authorization" in request.headers) == (bool(headers) or "10.0.0.1" in url)
    # A node without a token sends no credentials and forwards none.
    bare = NodeAuth("n", None, None, ("http://10.0.0.1:8770",), requires_tls=True)
    forwarded = httpx.Request("GET", "http://10.0.0.1:8770/", headers={"authorization": "Bearer caller"})
    assert "authorization" not in next(bare.auth_flow(forwarded)).headers

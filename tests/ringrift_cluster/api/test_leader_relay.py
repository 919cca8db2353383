"""Any node serves the requests that need the leader, by relaying them."""

from __future__ import annotations

import asyncio
import dataclasses
from collections.abc import AsyncIterator
from typing import Any

import httpx
import msgspec
import pytest

from ringrift_cluster.api.app import create_app
from ringrift_cluster.api.context import InterNodeConnections, Services
from ringrift_cluster.node.credentials import NodeAuth
from statemachine.replica import ChangeRefused, NoLeader, VoterConfiguration
from statemachine.types import VoterInfo
from tests.ringrift_cluster.api.guarded import ROOT, bearer
from tests.support.fake_voters import FakeNetwork
from tests.support.memory_replica import MemoryReplica

URLS = {name: f"http://{name}:8770" for name in "abc"}
REMOVE = "/admin/voters/remove"


class RelayingCluster:
    """The voters a, b and c and the follower f, which share one state. Voter a is the leader."""

    def __init__(self, services: Services, machine: Any) -> None:
        self.network = FakeNetwork()
        self.replicas = {name: MemoryReplica(name) for name in "abcf"}
        #: The leader, the removed voter and the request ID of each removal.
        self.removals: list[tuple[str, str, str]] = []
        self.apps = {}
        for name, replica in self.replicas.items():
            replica.machine = machine
            replica.remove_voter = self._remove_voter  # type: ignore[method-assign]
            http = httpx.AsyncClient(transport=self.network, auth=NodeAuth(name, ROOT, None, URLS.values()))
            own_services = dataclasses.replace(services, replica=replica, voters=URLS, links=InterNodeConnections(http))
            self.apps[name] = create_app(own_services)
            self.network.add(name, self.apps[name])
        self.elect("a")

    def elect(self, leader: str) -> None:
        self.leader = leader
        for name, replica in self.replicas.items():
            other_role = "follower" if name == "f" else "voter"
            replica.override_status(leader_id=leader, role="leader" if name == leader else other_role)

    async def _remove_voter(self, name: str, *, request: str = "") -> VoterConfiguration:
        if name == self.leader:
            self.elect("c")
            raise NoLeader("the leadership was transferred")
        if name not in URLS:
            raise ChangeRefused(f"{name} is not a voter")
        self.removals.append((self.leader, name, request))
        return VoterConfiguration(voters=tuple(VoterInfo(v, "", URLS[v]) for v in URLS if v != name), index=7)

    async def remove(self, voter: str, *, through: str, headers: dict[str, str] | None = None) -> httpx.Response:
        async with httpx.AsyncClient(transport=httpx.ASGITransport(self.apps[through])) as client:
            all_headers = {**bearer("admin"), "request-id": "r-1", **(headers or {})}
            return await client.post(f"http://node{REMOVE}", json={"node_id": voter}, headers=all_headers)

    def list_contacted_hosts(self) -> str:
        return "".join(request.url.host for request in self.network.requests)


@pytest.fixture
def cluster(guarded: Services, replica: MemoryReplica) -> RelayingCluster:
    return RelayingCluster(guarded, replica.machine)


@pytest.mark.parametrize("through", ["b", "f"])
async def test_the_leader_receives_the_callers_token_and_request_id(cluster: RelayingCluster, through: str) -> None:
    response = await cluster.remove("b", through=through)
    assert response.json()["voters"] == ["a", "c"]
    assert cluster.removals == [("a", "b", "r-1")]
    (relayed,) = cluster.network.requests
    assert relayed.headers["authorization"] == bearer("admin")["authorization"]
    events = cluster.replicas["a"].machine.state.events.values()
    assert [event.key for event in events if event.detail.get("act") == "voters.remove"] == ["admin"]


@pytest.mark.parametrize(("token", "status"), [("submit", 403), ("node", 403), ("revoked", 401), ("unknown", 401)])
async def test_an_unauthorized_request_is_not_relayed(cluster: RelayingCluster, token: str, status: int) -> None:
    response = await cluster.remove("b", through="f", headers=bearer(token))
    assert response.status_code == status
    assert not cluster.network.requests


async def test_a_node_that_checks_no_tokens_does_not_lend_its_own(
    cluster: RelayingCluster, services: Services, client: httpx.AsyncClient, replica: MemoryReplica
) -> None:
    replica.override_status(node_id="f", role="follower", leader_id="a")
    services.voters = URLS
    services.links.http = httpx.AsyncClient(transport=cluster.network, auth=NodeAuth("f", ROOT, None, URLS.values()))
    response = await client.post(REMOVE, json={"node_id": "b"})
    assert response.status_code == 401
    assert not cluster.removals


async def test_the_leaders_refusal_is_final(cluster: RelayingCluster) -> None:
    response = await cluster.remove("x", through="f")
    assert response.json()["code"] == "change_refused"
    assert cluster.list_contacted_hosts() == "a"


@pytest.mark.parametrize("through", ["a", "b", "f"])
async def test_the_leader_is_removed_by_its_successor_in_one_request(cluster: RelayingCluster, through: str) -> None:
    response = await cluster.remove("a", through=through)
    assert response.json()["voters"] == ["b", "c"]
    assert cluster.removals == [("c", "a", "r-1")]


@pytest.mark.parametrize("believed_leader", [None, "c"])
async def test_a_node_with_an_outdated_view_relays_through_another_voter(
    cluster: RelayingCluster, believed_leader: str | None
) -> None:
    cluster.elect("b")
    cluster.replicas["f"].override_status(leader_id=believed_leader)
    cluster.network.down.add("c")
    assert (await cluster.remove("c", through="f")).status_code == 200
    assert cluster.list_contacted_hosts().endswith("ab")


async def test_voters_that_name_each_other_as_leader_do_not_loop(cluster: RelayingCluster) -> None:
    cluster.replicas["a"].override_status(role="voter", leader_id="b")
    response = await cluster.remove("c", through="f")
    assert response.json()["code"] == "no_leader"
    assert cluster.list_contacted_hosts() == "abbaca"


@pytest.mark.parametrize("hops", ["2", "-1", "many", "9" * 5000])
async def test_a_request_with_too_many_or_invalid_hops_is_not_relayed(cluster: RelayingCluster, hops: str) -> None:
    response = await cluster.remove("b", through="f", headers={"ringrift-hops": hops})
    assert response.json()["code"] == "no_leader"
    assert not cluster.network.requests


async def test_the_error_names_an_unreachable_leader(cluster: RelayingCluster) -> None:
    cluster.network.down.add("a")
    problem = (await cluster.remove("b", through="f")).json()
    assert problem["code"] == "no_leader"
    assert URLS["a"] in problem["detail"]
    assert not cluster.removals


@pytest.mark.parametrize("fault", ["lost", "truncated"])
async def test_a_change_without_a_response_is_unknown_and_not_sent_again(cluster: RelayingCluster, fault: str) -> None:
    if fault == "lost":
        cluster.network.deaf.add("a")
    else:
        cluster.network.cut["a"] = 5
    response = await cluster.remove("b", through="f")
    assert response.json()["code"] == "outcome_unknown"
    assert cluster.list_contacted_hosts() == "a"


async def test_a_change_is_abandoned_when_its_client_disconnects(cluster: RelayingCluster) -> None:
    cluster.network.held["a"] = asyncio.Event()
    headers = [(b"authorization", bearer("admin")["authorization"].encode())]
    scope = {"type": "http", "method": "POST", "path": REMOVE, "query_string": b"", "headers": headers}

    async def yield_messages() -> AsyncIterator[dict[str, Any]]:
        yield {"type": "http.request", "body": msgspec.json.encode({"node_id": "b"})}
        yield {"type": "http.disconnect"}

    async def reject_response(message: Any) -> None:
        raise AssertionError(message)

    async with asyncio.timeout(30):
        await cluster.apps["f"](scope, yield_messages().__anext__, reject_response)
    assert not cluster.removals

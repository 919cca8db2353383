"""Tests of pagination through all running jobs, and of the logs of jobs whose node is gone."""

from __future__ import annotations

import httpx
import pytest
from msgspec.structs import asdict

from ringrift_cluster.api.context import Services
from statemachine.commands.peers import JoinEphemeralPeer, LeavePeer, RemovePeer
from statemachine.commands.work import AddWork, ClaimWork, PlaceWork
from tests.support.fake_voters import FakeNetwork
from tests.support.memory_replica import MemoryReplica
from tests.support.state_machine import join_node

pytestmark = pytest.mark.anyio


async def test_pagination_lists_each_job_once_while_new_jobs_start(
    client: httpx.AsyncClient, replica: MemoryReplica
) -> None:
    def begin(number: int) -> None:
        replica.commit_commands(
            AddWork(f"more-{number}", "export"), ClaimWork(f"c-more-{number}", "worker", ("export",))
        )

    for number in range(5):
        begin(number)
    before = set(replica.live_state().index.live_jobs["worker"])
    found: list[str] = []
    after = ""
    for number in range(10, 20):
        page = (await client.get("/jobs", params={"limit": 2, "after": after})).json()
        found += [job["job"] for job in page["active_jobs"]]
        after = page["next"]
        if not after:
            break
        begin(number)
    assert not after
    assert len(found) == len(set(found))
    assert before <= set(found)


@pytest.mark.parametrize("resource", ["log", "losses"])
@pytest.mark.parametrize(
    ("case", "code"), [("ephemeral", "not_found"), ("retired", "not_found"), ("permanent", "unreachable")]
)
async def test_a_node_that_has_left_is_not_waited_for(
    client: httpx.AsyncClient, services: Services, replica: MemoryReplica, resource: str, case: str, code: str
) -> None:
    join = JoinEphemeralPeer(**asdict(join_node("pod"))) if case == "ephemeral" else join_node("pod")
    replica.commit_commands(join, PlaceWork("sp-9", "pod", 1), LeavePeer("pod", 1, "its time was up"))
    if case == "retired":
        replica.commit_commands(RemovePeer("pod"))
    network = FakeNetwork()
    network.down.add("10.0.0.2")
    services.links.http = httpx.AsyncClient(transport=network)
    problem = (await client.get(f"/jobs/sp-9.1/{resource}")).json()
    assert problem["code"] == code
    assert "pod" in problem["detail"]
    assert len(network.requests) <= 1


@pytest.mark.parametrize("is_silent", [False, True])
async def test_the_tunnel_is_blamed_for_a_missing_log_only_while_its_node_sends_heartbeats(
    client: httpx.AsyncClient,
    services: Services,
    replica: MemoryReplica,
    monkeypatch: pytest.MonkeyPatch,
    is_silent: bool,
) -> None:
    monkeypatch.setattr("ringrift_cluster.api.forward.RETRY_S", -1.0)
    monkeypatch.setattr("ringrift_cluster.api.forward.get_voter_http_addresses", lambda call: {})
    replica.commit_commands(join_node("pod"), PlaceWork("sp-9", "pod", 1))
    if is_silent:
        replica.advance_time(replica.machine.state.timing.suspect_after_ms + 2_000)
    services.links.http = httpx.AsyncClient(transport=FakeNetwork())
    problem = (await client.get("/jobs/sp-9.1/log")).json()
    assert (problem["code"], "/relay/status" in problem["detail"]) == ("unreachable", not is_silent)

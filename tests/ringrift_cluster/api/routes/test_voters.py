"""Tests of listing the voters when there is no leader, and of adding a voter."""

from __future__ import annotations

import re
from dataclasses import replace

import httpx
import msgspec
import pytest

from ringrift_cluster.api.context import Services
from ringrift_cluster.cli.commands.voters import format_duration, format_voter_list
from ringrift_cluster.cli.render.output import emit
from ringrift_cluster.protocol.voters import Learner, VoterList, VoterRow
from statemachine.commands.cluster import ConfigureVoters
from statemachine.commands.peers import JoinPeer
from statemachine.replica import NEVER_MS, ReplicaStatus
from statemachine.types import PeerFacts, VoterInfo
from tests.support.memory_replica import MemoryReplica

URLS = {"a": "http://10.0.0.1:8770", "b": "http://10.0.0.2:8770", "c": "http://10.0.0.3:8770"}


def ask(services: Services, answering: dict[str, ReplicaStatus], leading: VoterList | None = None) -> None:
    """Stub the responses of the other voters to this node."""

    def answer(request: httpx.Request) -> httpx.Response:
        name = next(name for name, url in URLS.items() if str(request.url).startswith(url))
        if name not in answering:
            raise httpx.ConnectError("connection refused")
        assert request.headers["authorization"] == "Bearer reader"
        if request.url.path == "/raft/voters":
            return httpx.Response(200, content=msgspec.json.encode(leading))
        return httpx.Response(200, content=msgspec.json.encode(answering[name]))

    services.voters = URLS
    services.links.http = httpx.AsyncClient(transport=httpx.MockTransport(answer))


async def listed(client: httpx.AsyncClient) -> VoterList:
    answer = await client.get("/raft/voters", headers={"authorization": "Bearer reader"})
    return msgspec.json.decode(answer.content, type=VoterList)


@pytest.mark.parametrize("asked", ["c", "f1"])
async def test_without_a_leader_voters_report_which_peers_are_reachable(
    asked: str, client: httpx.AsyncClient, services: Services, replica: MemoryReplica
) -> None:
    alone = replace(
        replica.status(), node_id="c", role="voter", leader_id=None, voters_heard=("c",), contact_age_ms=12_000
    )
    role = "voter" if asked == "c" else "follower"
    replica.override_status(node_id=asked, role=role, leader_id=None, voters_heard=("c",), contact_age_ms=12_000)
    ask(services, {"c": alone} if asked != "c" else {})
    found = await listed(client)
    assert [(row.node_id, row.state) for row in found.voters] == [("a", "silent"), ("b", "silent"), ("c", "answers")]
    assert "12" in found.voters[2].detail
    assert found.leader_id is None
    assert re.findall(r"\d+", found.note)[:2] == ["2", "3"]
    assert "a, b" in found.note


async def test_voter_reachable_only_on_its_raft_port_counts_as_reachable(
    client: httpx.AsyncClient, services: Services, replica: MemoryReplica
) -> None:
    replica.override_status(role="voter", leader_id=None, voters_heard=("a", "b"), contact_age_ms=NEVER_MS)
    ask(services, {})
    found = await listed(client)
    assert [row.state for row in found.voters] == ["answers", "heard", "silent"]
    assert re.search(r"\bb\b", found.voters[0].detail)
    assert not re.search(r"\d", found.voters[0].detail), "there is no last contact with a leader"
    assert "a, b" in found.note


async def test_a_node_that_is_cut_off_from_the_leader_finds_it_by_asking(
    client: httpx.AsyncClient, services: Services, replica: MemoryReplica
) -> None:
    leader = replace(replica.status(), node_id="b", role="leader", leader_id="b")
    replica.override_status(node_id="f1", role="follower", leader_id=None)
    rows = [VoterRow("b", "10.0.0.2:8771", URLS["b"], "5f1c", "leader", "voter", 9, 0, 0)]
    ask(services, {"b": leader}, VoterList(rows, 3, "b"))
    assert await listed(client) == VoterList(rows, 3, "b")


@pytest.mark.parametrize("successor", ["c", None])
async def test_the_view_of_a_former_leader_is_not_taken_for_the_leaders(
    client: httpx.AsyncClient, services: Services, replica: MemoryReplica, successor: str | None
) -> None:
    former_leader = replace(replica.status(), node_id="b", role="voter", leader_id=successor)
    replica.override_status(node_id="f1", role="follower", leader_id="b")
    rows = [VoterRow(name, "", URLS[name], "", "voter", "silent", 9, 0, 0) for name in "ac"]
    ask(services, {"b": former_leader}, VoterList(rows, 3, successor))
    found = await listed(client)
    assert found.leader_id is None
    assert {row.node_id: row.state for row in found.voters}["b"] == "answers"


def test_the_list_on_a_terminal_says_that_there_is_no_leader(capsys: pytest.CaptureFixture[str]) -> None:
    rows = [VoterRow("b", "", "", "", "voter", "silent", 0, 0, 0, "row-detail")]
    emit(VoterList(rows, 3, None, "list-note"), False, format_voter_list, wide=True)
    said = capsys.readouterr().out
    assert "list-note" in said
    assert "3" in said
    assert format_duration(0) not in said, "a silent voter has no time of its last response"


async def test_adding_a_follower_whose_address_leads_to_a_voter_names_that_address(
    client: httpx.AsyncClient, services: Services, replica: MemoryReplica
) -> None:
    leader, loopback = VoterInfo("a", "10.0.0.1:8771", URLS["a"]), "http://127.0.0.1:18770"
    replica.commit_commands(ConfigureVoters((leader,)), JoinPeer("f1", 1, "boot", "follower", loopback, PeerFacts()))
    body = msgspec.json.encode(Learner(leader.raft, leader.url, "log"))
    services.links.http = httpx.AsyncClient(transport=httpx.MockTransport(lambda _: httpx.Response(200, content=body)))
    problem = (await client.post("/admin/voters/add", json={"node_id": "f1"})).json()
    assert problem["code"] == "change_refused"
    assert loopback in problem["detail"]

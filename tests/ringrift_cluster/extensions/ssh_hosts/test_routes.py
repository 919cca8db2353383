"""Tests of tournaments on SSH hosts: queued items, idempotency, results and cancellation."""

from __future__ import annotations

import dataclasses
import hashlib
from typing import Any

import httpx
import pytest

from ringrift_cluster.api.app import create_app
from ringrift_cluster.api.context import Services
from statemachine import settings as st
from statemachine.commands.cluster import ChangeSetting
from statemachine.commands.jobs import CompleteJob, FailJob
from statemachine.commands.matches import VoidMatch
from statemachine.commands.peers import JoinPeer
from statemachine.commands.tokens import CreateToken
from statemachine.commands.work import AddWork, PlaceWork
from statemachine.feature_levels import SUPPORTED_FEATURE_LEVEL
from statemachine.schema.jobs import Desired
from statemachine.settings import codec as settings_codec
from statemachine.settings.templates import Template
from statemachine.types import MatchResult, PeerFacts, Scope, Tally
from tests.support.memory_replica import MemoryReplica

RUN: dict[str, Any] = {"run_id": "r1", "board": "square8", "tiers": "D1-D3", "games_per_matchup": 10}
FACTS = PeerFacts(cpu_slots=4, labels=("ssh",), feature_level=SUPPORTED_FEATURE_LEVEL)


@pytest.fixture(autouse=True)
def _hosts(replica: MemoryReplica) -> None:
    template = Template(("play", "{participant_a}", "{participant_b}"))
    replica.commit_commands(ChangeSetting("template/tournament", settings_codec.encode(template)))
    for name in ("h1", "h2"):
        host = st.Host(gateway="a", address="10.0.0.9", user="u")
        replica.commit_commands(
            ChangeSetting(f"host/{name}", settings_codec.encode(host)),
            JoinPeer(name, 1, name, "ssh", "http://a", FACTS),
        )


async def start(client: httpx.AsyncClient, **more: Any) -> httpx.Response:
    return await client.post("/ssh_tournament/run", json=RUN | more)


async def status(client: httpx.AsyncClient, run_id: str = "r1") -> Any:
    return (await client.get(f"/ssh_tournament/status?run_id={run_id}")).json()


def fence(replica: MemoryReplica, work: str, peer: str) -> tuple[str, int]:
    replica.commit_commands(PlaceWork(work, peer, 1))
    job = replica.machine.state.jobs[replica.machine.state.work[work].job]
    return job.job, job.fence


async def test_invalid_host_address_is_rejected(client: httpx.AsyncClient) -> None:
    value = {"gateway": "a", "address": "u@10.0.0.9", "user": "u"}
    answer = await client.put("/settings/host/h9", json={"value": value})
    assert (answer.status_code, "u@10.0.0.9" in answer.text) == (400, True)
    assert (await client.get("/settings/host/h9")).status_code == 404
    answer = await client.put("/settings/host/h9", json={"value": value | {"address": "10.0.0.9:2222"}})
    assert answer.is_success


async def test_each_pair_is_an_item_that_hosts_alone_may_take(
    client: httpx.AsyncClient, replica: MemoryReplica
) -> None:
    answer = await start(client, seed=7, retries=1, job_timeout_sec=60, params={"mode": "fast"})
    body = answer.json()
    assert (answer.status_code, body["status"], body["matchups"], body["hosts"]) == (200, "started", 3, ["h1", "h2"])
    assert [(item["a"], item["b"], item["games"]) for item in body["items"]] == [
        ("D1", "D2", 10),
        ("D1", "D3", 10),
        ("D2", "D3", 10),
    ]
    spec = replica.machine.state.work["ssh-tournament/r1/2"].spec
    assert (spec.work_type, spec.config, spec.max_attempts, spec.timeout_ms) == ("tournament", "square8_2p", 2, 60_000)
    assert spec.needs
    assert (spec.needs.labels, spec.needs.peers) == (("ssh",), ())
    assert {"seed": "9", "mode": "fast", "board": "square8", "participant_a": "D2"}.items() <= spec.params.items()


async def test_the_same_run_again_adds_nothing_and_another_under_its_name_is_refused(
    client: httpx.AsyncClient, replica: MemoryReplica
) -> None:
    await start(client)
    count = len(replica.machine.state.work)
    again = (await start(client)).json()
    assert (again["status"], len(replica.machine.state.work)) == ("repeated", count)
    other = await start(client, tiers="D1-D6")
    assert (other.status_code, other.json()["code"], len(replica.machine.state.work)) == (409, "conflict", count)


async def test_the_runs_are_listed_newest_first(client: httpx.AsyncClient) -> None:
    await start(client)
    await start(client, run_id="r2", tiers="a,b")
    await client.post("/ssh_tournament/cancel", json={"run_id": "r1"})
    listed = (await client.get("/ssh_tournament/status")).json()
    assert [tuple(run.values()) for run in listed["runs"]] == [("r2", "running", 0, 1), ("r1", "cancelled", 0, 3)]
    rest = (await client.get("/ssh_tournament/status?limit=1&after=ssh-tournament/r2/0")).json()
    assert [run["run_id"] for run in rest["runs"]] == ["r1"]


async def test_a_dry_run_shows_its_shards_and_adds_nothing(client: httpx.AsyncClient, replica: MemoryReplica) -> None:
    count = len(replica.machine.state.work)
    body = (await start(client, games_per_shard=4, dry_run=True, tiers=["x", "y"], hosts=["h2"])).json()
    assert (body["status"], body["hosts"], [item["games"] for item in body["items"]]) == ("planned", ["h2"], [4, 4, 2])
    assert len(replica.machine.state.work) == count
    assert (await client.get("/ssh_tournament/status?run_id=r1")).status_code == 404


@pytest.mark.parametrize(
    ("more", "code", "words"),
    [
        ({"hosts": ["h9"]}, 404, "h1, h2"),
        ({"template": "none"}, 404, "template/none"),
        ({"tiers": "D1"}, 400, "D1"),
        ({"tiers": "D1,D1"}, 400, "D1, D1"),
        ({"tiers": "a,b,D5-D1"}, 400, "D1-D5"),
        ({"tiers": ""}, 400, "participants"),
        ({"participants": ["a", "b"]}, 400, "tiers"),
        ({"tiers": "D1-D100"}, 400, "4950"),
        ({"tiers": ",".join(["D0-D999"] * 100_000)}, 400, "256"),
        ({"tiers": "a,b" * 300}, 400, "256"),
        ({"games_per_shard": 1, "games_per_matchup": 10**6}, 400, "3000000"),
        ({"run_id": "a/b"}, 400, "run_id"),
        ({"max_parallel_per_host": 2}, 400, "max_parallel_per_host"),
    ],
)
async def test_a_bad_run_is_refused_with_what_is_wrong_and_adds_nothing(
    client: httpx.AsyncClient, replica: MemoryReplica, more: dict[str, Any], code: int, words: str
) -> None:
    before = replica.machine.index
    answer = await start(client, **more)
    assert (answer.status_code, replica.machine.index) == (code, before), answer.json()
    assert words in answer.json()["detail"]


async def test_results_are_added_up_once_and_items_say_why_they_are_where_they_are(
    client: httpx.AsyncClient, replica: MemoryReplica
) -> None:
    await start(client, retries=1)
    first, second, third = (f"ssh-tournament/r1/{n}" for n in range(3))
    job = fence(replica, first, "h1")
    done = CompleteJob(*job, counts={"wins_a": 6, "draws": 1, "wins_b": 3})
    replica.commit_commands(done, done)
    job = fence(replica, second, "h1")
    replica.commit_commands(FailJob(*job, "user", "the engine crashed"))
    job = fence(replica, third, "h2")
    now = await status(client)
    assert (now["status"], now["by_status"]) == ("running", {"completed": 1, "pending": 1, "claimed": 1})
    assert (now["items_done"], now["games_done"], now["games_total"]) == (1, 10, 30)
    assert now["pairs"][0] == {"a": "D1", "b": "D2", "games": 10, "wins_a": 6, "draws": 1, "wins_b": 3}
    assert [row["participant"] for row in now["standings"]] == ["D1", "D2", "D3"]
    assert (now["standings"][0]["points"], now["standings"][1]["points"]) == (6.5, 3.5)
    assert [item.get("host") for item in now["items"]] == ["h1", "h1", "h2"]
    assert now["items"][1]["failed_on"] == ["h1"]
    assert "the engine crashed" in now["items"][1]["reason"]
    # A recorded match replaces the counts, and is reported from the perspective of the pair's first player.
    match = MatchResult("D3", "D2", (Tally(1, 1, 7, 3, 0),))
    replica.commit_commands(CompleteJob(*job, match=match))
    assert (await status(client))["pairs"][2] == {
        "a": "D2", "b": "D3", "games": 10, "wins_a": 3, "draws": 0, "wins_b": 7
    }  # fmt: skip
    replica.commit_commands(VoidMatch(f"{job[0]}@{job[1]}", "a broken engine"))
    assert (await status(client))["pairs"][2]["games"] == 0


async def test_run_with_a_missing_result_has_failed(client: httpx.AsyncClient, replica: MemoryReplica) -> None:
    await start(client, tiers="D1,D2", retries=0)
    replica.commit_commands(FailJob(*fence(replica, "ssh-tournament/r1/0", "h1"), "user", "no such board"))
    now = await status(client)
    assert (now["status"], now["items"][0]["status"]) == ("failed", "failed")
    assert "no such board" in now["items"][0]["reason"]


async def cancel(client: httpx.AsyncClient, **more: Any) -> httpx.Response:
    return await client.post("/ssh_tournament/cancel", json={"run_id": "r1"} | more)


async def test_a_cancelled_run_keeps_what_was_counted_and_its_jobs_are_told_to_stop(
    client: httpx.AsyncClient, replica: MemoryReplica
) -> None:
    await start(client)
    await start(client, run_id="r10")
    state = replica.machine.state
    counted, running, waiting = (f"ssh-tournament/r1/{n}" for n in range(3))
    replica.commit_commands(CompleteJob(*fence(replica, counted, "h1"), counts={"wins_a": 6, "draws": 1, "wins_b": 3}))
    job, number = fence(replica, running, "h1")
    body = (await cancel(client, reason="the wrong model")).json()
    assert {name: body[name] for name in body if name != "index"} == {
        "run_id": "r1", "status": "cancelled", "cancelled": 2, "stopping": 1
    }  # fmt: skip
    assert state.jobs[job].desired is Desired.STOP
    assert state.work[waiting].reason == "the wrong model"
    assert list(replica.commit_commands(CompleteJob(job, number, counts={"wins_a": 9}))) == [{"published": False}]
    now = await status(client)
    assert (now["status"], now["by_status"], now["games_done"]) == ("cancelled", {"completed": 1, "cancelled": 2}, 10)
    assert (await status(client, "r10"))["by_status"] == {"pending": 3}


async def test_a_run_that_is_cancelled_again_or_is_over_is_left_as_it_is(
    client: httpx.AsyncClient, replica: MemoryReplica
) -> None:
    await start(client, tiers="D1,D2")
    await cancel(client)
    before = len(replica.machine.state.events)
    again = (await cancel(client)).json()
    assert (again["status"], again["cancelled"], len(replica.machine.state.events)) == ("cancelled", 0, before)
    assert (await start(client, tiers="D1,D2")).json()["status"] == "repeated"
    assert (await status(client))["by_status"] == {"cancelled": 1}
    await start(client, tiers="D1,D2", run_id="r2")
    replica.commit_commands(CompleteJob(*fence(replica, "ssh-tournament/r2/0", "h1"), counts={"wins_a": 10}))
    over = (await cancel(client, run_id="r2")).json()
    assert (over["status"], over["cancelled"], (await status(client, "r2"))["games_done"]) == ("completed", 0, 10)
    assert (await cancel(client, run_id="r3")).status_code == 404


async def test_whoever_cancels_a_run_is_named_in_the_event_of_each_item(
    services: Services, replica: MemoryReplica, client: httpx.AsyncClient
) -> None:
    await start(client)
    replica.commit_commands(CreateToken("alice", Scope.SUBMIT, hashlib.sha256(b"secret").hexdigest()))
    transport = httpx.ASGITransport(app=create_app(dataclasses.replace(services, token="root")))
    bearer = {"authorization": "Bearer secret"}
    async with httpx.AsyncClient(transport=transport, base_url="http://node", headers=bearer) as auth_client:
        assert (await cancel(auth_client)).json()["cancelled"] == 3
    acts = [e.detail for e in replica.machine.state.events.values() if e.kind == "OperatorActed" and e.key == "alice"]
    assert [(a["act"], a["target"]) for a in acts] == [("work.cancel", f"ssh-tournament/r1/{n}") for n in range(3)]


async def test_an_item_that_only_looks_like_one_of_a_run_costs_nothing(
    client: httpx.AsyncClient, replica: MemoryReplica
) -> None:
    for name, shards in (("x", "2000000000"), ("y", "abc"), ("z", "٣")):
        params = {"shards": shards, "games": "many", "participant_a": "a", "participant_b": "b"}
        replica.commit_commands(AddWork(f"ssh-tournament/{name}/0", "tournament", params=params))
        body = await status(client, name)
        assert (len(body["items"]), body["games_total"]) == (1, 0)

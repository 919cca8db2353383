"""Tests of filtering, searching, sorting and paging the tables of jobs, work items and nodes."""

from __future__ import annotations

from typing import Any

import httpx
import pytest

from statemachine.commands.jobs import FailJob, ReportJob
from statemachine.commands.peers import DrainGpu, DrainPeer, JoinEphemeralPeer, JoinPeer, LeavePeer, RecordHeartbeats
from statemachine.commands.work import AddWork, PlaceWork
from statemachine.feature_levels import SUPPORTED_FEATURE_LEVEL
from statemachine.types import Beat, Gpu, Needs, PeerFacts
from tests.support.memory_replica import MemoryReplica


@pytest.fixture(autouse=True)
def machines(replica: MemoryReplica) -> None:
    """Add node-2 with a running and a starting job, the idle node-10, and a failed job."""
    replica.advance_time(1_000)
    for name, busy_percent in (("node-10", 0), ("node-2", 90)):
        gpus = tuple(Gpu(f"{name}-{n}", "NVIDIA L4", 1 << 34, busy_percent=busy_percent * (n == 0)) for n in range(3))
        replica.commit_commands(
            JoinPeer(
                name,
                1,
                "boot",
                "follower",
                "",
                PeerFacts(cpu_slots=8, gpus=gpus, labels=("rack-b",), feature_level=SUPPORTED_FEATURE_LEVEL),
            )
        )
    for work, node, gpu in (("x-10", "node-10", 0), ("x-2", "node-2", 0), ("x-3", "node-2", 1)):
        replica.commit_commands(
            AddWork(work=work, work_type="export", template="selfplay", needs=Needs(gpus=1), max_attempts=1),
            PlaceWork(work, node, 1, gpus=(f"{node}-{gpu}",)),
        )
    failing, running = (replica.live_state().jobs[name] for name in ("x-10.1", "x-2.1"))
    replica.commit_commands(*(ReportJob(job.job, job.fence, "running") for job in (failing, running)))
    replica.advance_time(1_000)
    replica.commit_commands(
        FailJob(failing.job, failing.fence, error_class="crash", error="CUDA Größe exceeded\nsecond line")
    )
    replica.advance_time(1_000)


async def search(client: httpx.AsyncClient, table: str, **params: Any) -> Any:
    return (await client.get(f"/search/{table}", params=params)).raise_for_status().json()


async def names(client: httpx.AsyncClient, table: str, **params: Any) -> list[str]:
    field = {"jobs": "job", "work": "work_id", "nodes": "node_id"}[table]
    return [row[field] for row in (await search(client, table, **params))["rows"]]


async def test_jobs_are_filtered_searched_and_sorted(client: httpx.AsyncClient) -> None:
    cases: list[tuple[dict[str, Any], list[str]]] = [
        ({}, ["x-3.1", "x-2.1", "x-10.1"]),
        ({"descending": True}, ["x-10.1", "x-2.1", "x-3.1"]),
        ({"sort": "job"}, ["x-2.1", "x-3.1", "x-10.1"]),
        ({"sort": "duration", "descending": True}, ["x-2.1", "x-10.1", "x-3.1"]),
        ({"status": "failed,lost"}, ["x-10.1"]),
        ({"status": "pending,running"}, ["x-3.1", "x-2.1"]),
        ({"node": "node-1"}, []),
        ({"text": " GRÖSSE  node-10 second"}, ["x-10.1"]),
        ({"text": "cuda node-2"}, []),
        ({"config": "hex8_2p"}, []),
    ]
    for params, expected in cases:
        assert await names(client, "jobs", work_type="export", **params) == expected, params
    assert (await search(client, "jobs", status="failed"))["rows"][0]["error"] == "CUDA Größe exceeded"


async def test_work_items_are_filtered_searched_and_sorted(client: httpx.AsyncClient) -> None:
    assert await names(client, "work", status="failed") == await names(client, "work", text="cuda") == ["x-10"]
    assert await names(client, "work", sort="priority", limit=1) == ["sp-9"]
    assert await names(client, "work", test_id="g-0") == []


@pytest.mark.parametrize("table", ["jobs", "work", "nodes"])
async def test_pages_cover_every_row_once(client: httpx.AsyncClient, table: str) -> None:
    all_names = await names(client, table)
    pages = [await names(client, table, limit=2, offset=offset) for offset in range(0, len(all_names) + 2, 2)]
    assert [name for page in pages for name in page] == all_names
    assert (await search(client, table, limit=1))["total"] == len(all_names) > 2


@pytest.mark.parametrize("query", ["jobs?status=done", "work?status=lost", "jobs?sort=x", "nodes?state=up"])
async def test_unknown_values_are_rejected(client: httpx.AsyncClient, query: str) -> None:
    assert (await client.get(f"/search/{query}")).json()["code"] == "invalid"


async def test_allocation_is_separate_from_utilization(client: httpx.AsyncClient, replica: MemoryReplica) -> None:
    replica.commit_commands(
        DrainGpu(peer="node-2", gpu="node-2-2", drain=True), DrainPeer(peer="gpu-1", drain=True, reason="fan")
    )
    table = await search(client, "nodes", explain=1)
    capacity = table["summary"]["capacity"]
    assert [capacity[field] for field in ("total", "allocated", "starting", "unreachable")] == [7, 2, 1, 0]
    drained, partly_idle, idle = table["rows"]
    assert [partly_idle[field] for field in ("node_id", "allocated", "unusable", "utilization")] == ["node-2", 2, 1, 30]
    assert [row["state"] for row in table["rows"]] == ["unschedulable", "partly_idle", "idle"]
    assert ("fan" in drained["reason"], bool(partly_idle["reason"]), idle["reason"]) == (True, True, "")
    assert await names(client, "nodes", sort="idle", descending=True) == ["node-10", "node-2", "gpu-1"]
    assert await names(client, "nodes", text="l4 RACK-B export") == await names(client, "nodes", node="node-2")


async def test_an_unreachable_node_has_no_allocation(client: httpx.AsyncClient, replica: MemoryReplica) -> None:
    replica.advance_time(60_000)
    replica.commit_commands(RecordHeartbeats((Beat("node-10", 1),)))
    table = await search(client, "nodes", state="unreachable")
    assert [(row["allocated"], row["utilization"]) for row in table["rows"]] == [(0, None), (0, None)]
    assert set(table["summary"]["unreachable"]) == {"gpu-1", "node-2"}
    assert [table["summary"]["capacity"][field] for field in ("allocated", "starting", "unreachable")] == [0, 0, 4]


async def test_a_node_that_has_left_is_not_capacity(client: httpx.AsyncClient, replica: MemoryReplica) -> None:
    facts = PeerFacts(cpu_slots=8, gpus=(Gpu("gpu", "NVIDIA L4", 1 << 34),), feature_level=SUPPORTED_FEATURE_LEVEL)
    for peer in list(replica.live_state().peers.values()):
        replica.commit_commands(JoinPeer(peer.peer, peer.incarnation, peer.boot_id, "follower", "", facts))
    replica.commit_commands(JoinEphemeralPeer("spot", 1, "boot", "follower", "", facts))
    assert await names(client, "nodes", text="ephemeral") == ["spot"]
    replica.commit_commands(LeavePeer("node-10", 1, "maintenance"))
    for _ in range(40):
        replica.advance_time(5_000)
        replica.commit_commands(RecordHeartbeats((Beat("node-2", 1),)))
    table = await search(client, "nodes", state="left")
    assert [row["node_id"] for row in table["rows"]] == ["node-10", "spot"]
    assert [table["summary"]["capacity"][field] for field in ("total", "unreachable")] == [2, 1], "gpu-1 is unreachable"

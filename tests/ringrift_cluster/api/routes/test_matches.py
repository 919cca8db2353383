"""Match results by node over HTTP."""

from __future__ import annotations

import httpx

from statemachine.commands.matches import RecordMatch
from tests.ringrift_cluster.api.conftest import CONFIG
from tests.support.memory_replica import MemoryReplica
from tests.support.state_machine import build_pair_result


async def test_a_node_that_does_not_fit_is_seen_everywhere_and_its_matches_are_voided(
    client: httpx.AsyncClient, replica: MemoryReplica
):
    for node, wins in (("n1", 60), ("n2", 62), ("n3", 15)):
        replica.commit_commands(
            RecordMatch(f"m-{node}", CONFIG, build_pair_result("heuristic", "random", wins, 100 - wins), node)
        )
    answer = (await client.get("/matches/nodes")).json()
    first = answer["nodes"][0]
    assert (first["node_id"], first["verdict"]) == ("n3", "deviating")
    assert "deviating_nodes" in {alarm["kind"] for alarm in (await client.get("/status")).json()["alarms"]}
    assert "ringrift_nodes_deviating 1.0" in (await client.get("/metrics")).text

    wanted = {"node_id": "n3", "reason": "broken memory", "max_age_seconds": 3600}
    assert (await client.post("/matches/void", json=wanted)).json()["result"] == 1
    assert (await client.post("/matches/void", json=wanted)).json()["result"] == 0
    assert "deviating_nodes" not in {alarm["kind"] for alarm in (await client.get("/status")).json()["alarms"]}
    assert (await client.post("/matches/void", json={"node_id": "n3", "reason": ""})).status_code == 400

"""Tests of the status, health, readiness and metrics routes."""

from __future__ import annotations

import re
from typing import Any

import httpx
import pytest
from prometheus_client.parser import text_string_to_metric_families

from ringrift_cluster.api.context import Services
from ringrift_cluster.compat.loops import CONTROLLERS, OLD_LOOPS
from ringrift_cluster.monitoring.prometheus import collect_loss_and_plateau_metrics
from ringrift_cluster.operations.cluster.voters import classify_connectivity
from ringrift_cluster.protocol.status import AgentStatus, LoopStatus
from statemachine.query_results import Alarm
from statemachine.replica import Halted
from statemachine.types import Beat
from tests.ringrift_cluster.api.conftest import CHAMPION, CONFIG
from tests.support.extensions import ALL_POLICIES
from tests.support.memory_replica import MemoryReplica


async def test_the_status_page_has_the_fields_of_the_runbooks(
    client: httpx.AsyncClient, replica: MemoryReplica
) -> None:
    page = (await client.get("/status")).json()
    assert (page["node_id"], page["role"], page["leader_id"]) == ("a", "leader", "a")
    assert page["leader_address"] == "http://10.0.0.1:8770"
    assert (page["alive_peers"], page["total_peers"], page["known_peers"]) == (1, 1, 1)
    assert page["uptime_seconds"] >= 0
    assert (page["selfplay_jobs"], page["training_jobs"]) == (1, 0)
    assert page["work_queue"]["by_status"]["pending"] == 1
    assert page["managers"]["job_manager"] == {
        "healthy": True,
        "jobs_active": 2,
        "last_pass": 1.7e9,
        "not_ready": "",
    }
    assert page["managers"]["sync_planner"]["healthy"] is True
    assert page["managers"]["selfplay_scheduler"]["configs_weighted"] == 1
    assert page["loops"]["placement"]["success_rate"] == 100.0
    assert page["event_subscription_status"]["all_healthy"] is True
    assert page["event_subscription_status"]["critical_failed"] == []
    assert page["voters"] == ["a", "b", "c"]
    assert page["digest"] == replica.machine.chain.hex()
    assert page["index"] == page["applied"] == replica.machine.index
    assert page["champions"] == {CONFIG: CHAMPION}
    assert page["totals"][CONFIG]["training_jobs"] == 2


async def test_legacy_loop_names_show_their_replacements(
    client: httpx.AsyncClient, services: Services, replica: MemoryReplica
) -> None:
    running = LoopStatus(enabled=True, running=True, last_run=1.7e9)
    services.process.loops = lambda: dict.fromkeys((*CONTROLLERS, "agent"), running)
    loops = (await client.get("/status")).json()["loops"]
    for name in ("job_reaper", "idle_detection", "queue_populator", "self_healing"):
        assert (loops[name]["enabled"], loops[name]["last_run"]) == (True, 1.7e9), name
        assert loops[name]["done_by"] in loops
        assert loops[name]["does"]
    assert loops["auto_scaling"]["done_by"] == "scaling"
    replica.override_status(role="voter", leader_id="b")
    reaper = (await client.get("/status")).json()["loops"]["job_reaper"]
    assert reaper["running"] is False
    assert {"hung", "b"} <= set(re.findall(r"\w+", reaper["done_by"]))


def test_each_loop_that_does_old_work_exists() -> None:
    done_by = {name for name, _ in OLD_LOOPS.values() if name}
    assert done_by - CONTROLLERS == {"agent", "channel", "history"}
    assert {*ALL_POLICIES, "scaling"} >= CONTROLLERS
    assert done_by >= CONTROLLERS


async def test_a_part_that_fails_shows_on_the_status_page(client: httpx.AsyncClient, services: Services) -> None:
    services.agent = lambda: AgentStatus(healthy=False, not_ready="the disk is full")
    services.process.loops = lambda: {
        "population": LoopStatus(enabled=True, running=True, success_rate=40.0, last_error="no template")
    }
    page = (await client.get("/status")).json()
    assert page["event_subscription_status"]["critical_failed"] == ["daemon_events", "manager_events"]
    assert page["managers"]["job_manager"]["not_ready"] == "the disk is full"
    assert page["managers"]["selfplay_scheduler"]["healthy"] is False


async def test_a_node_that_knows_no_leader_follows_nothing(client: httpx.AsyncClient, replica: MemoryReplica) -> None:
    replica.override_status(role="follower", leader_id=None)
    page = (await client.get("/status")).json()
    assert page["event_subscription_status"]["critical_failed"] == ["feedback_signals", "manager_events"]
    assert page["voter_quorum_ok"] is False


async def test_health_does_not_depend_on_a_leader(client: httpx.AsyncClient, replica: MemoryReplica) -> None:
    replica.override_status(leader_id=None, role="candidate", ready=False)
    answer = await client.get("/health")
    assert (answer.status_code, answer.json()["status"]) == (200, "ok")


async def test_health_fails_when_a_loop_stands_still_or_the_replica_stopped(
    client: httpx.AsyncClient, services: Services, replica: MemoryReplica
) -> None:
    services.process.loop_ages = lambda: {"consensus": 31.0, "http": 0.1}
    stalled = await client.get("/health")
    assert stalled.status_code == 503
    (problem,) = stalled.json()["problems"]
    assert "consensus" in problem
    assert "31" in problem
    services.process.loop_ages = dict
    replica.override_status(halted="the digest differs at 17")
    stopped = await client.get("/health")
    assert stopped.status_code == 503
    assert "the digest differs at 17" in stopped.json()["problems"][0]


async def test_readiness_gives_its_reason(
    client: httpx.AsyncClient, services: Services, replica: MemoryReplica
) -> None:
    ready = await client.get("/ready")
    assert (ready.status_code, ready.json()["ready"]) == (200, True)
    replica.override_status(ready=False)
    behind = await client.get("/ready")
    replica.override_status(leader_id=None)
    leaderless = await client.get("/ready")
    replica.override_status(halted="it diverged")
    halted = await client.get("/ready")
    assert "it diverged" in halted.json()["reason"]
    services.process.closing = lambda: True
    leaving = await client.get("/ready")
    refusals = (behind, leaderless, halted, leaving)
    assert {response.status_code for response in refusals} == {503}
    assert len({response.json()["reason"] for response in refusals} - {""}) == len(refusals)


async def test_metrics_are_what_prometheus_reads(client: httpx.AsyncClient, replica: MemoryReplica) -> None:
    await client.post("/work/cancel", json={"work_id": "none"})
    answer = await client.get("/metrics")
    assert answer.headers["content-type"].startswith("text/plain")
    samples = {
        (sample.name, *sorted(sample.labels.items())): sample.value
        for family in text_string_to_metric_families(answer.text)
        for sample in family.samples
    }
    assert samples["ringrift_is_leader",] == 1
    assert samples["ringrift_cluster_peers_alive",] == 1
    assert samples["ringrift_work_queue_pending",] == 1
    assert samples["ringrift_games_total", ("config", CONFIG)] == 0
    assert samples["ringrift_training_jobs_total", ("config", CONFIG)] == 2
    assert samples["ringrift_raft_applied_index",] == replica.machine.index
    assert samples["ringrift_raft_fsyncs_total",] == 7
    assert samples["ringrift_raft_turn_max_seconds",] == 0.002
    labels = (("method", "POST"), ("path", "/work/cancel"))
    assert samples["ringrift_api_requests_total", *labels, ("status", "404")] == 1
    assert samples["ringrift_api_seconds_count", *labels] == 1


async def numbers(client: httpx.AsyncClient) -> dict[str, float]:
    """Return the samples of /metrics that have no labels."""
    families = text_string_to_metric_families((await client.get("/metrics")).text)
    return {sample.name: sample.value for family in families for sample in family.samples if not sample.labels}


async def test_metrics_tell_of_the_machine_and_its_floor(client: httpx.AsyncClient, services: Services) -> None:
    found = await numbers(client)
    assert 0 < found["ringrift_machine_memory_available_bytes"] < found["ringrift_machine_memory_bytes"]
    assert 0 < found["ringrift_machine_disk_free_bytes"] < found["ringrift_machine_disk_bytes"]
    assert found["ringrift_machine_disk_floor_bytes"] == services.files.disk_floor.compute_min_free_bytes(
        int(found["ringrift_machine_disk_bytes"])
    )
    assert found["ringrift_machine_cpu_busy_seconds_total"] > 0
    assert (found["ringrift_agent_takes_work"], found["ringrift_cluster_peers_refusing_work"]) == (1, 0)
    services.agent = lambda: AgentStatus(healthy=True, not_ready="low disk")
    assert (await numbers(client))["ringrift_agent_takes_work"] == 0


async def test_a_node_that_cannot_read_its_state_still_has_numbers_of_its_own(
    client: httpx.AsyncClient, replica: MemoryReplica, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def read(*args: object, **more: object) -> None:
        raise Halted("the digest differs at 17")

    monkeypatch.setattr(replica, "read", read)
    replica.override_status(halted="the digest differs at 17")
    found = await numbers(client)
    assert found["ringrift_node_alive"] == 0
    assert "ringrift_work_queue_pending" not in found


async def test_the_champions_rating_is_exported_with_its_board(client: httpx.AsyncClient) -> None:
    match = {"kind": "match.record", "match": "m-9", "config": CONFIG}
    tally = {"seats_a": 1, "seats_b": 1, "wins_a": 15, "wins_b": 5, "draws": 0}
    result = {"a": f"{CHAMPION}@policy-only", "b": "random", "tally": [tally]}
    assert (await client.post("/elo/match", json={**match, "result": result})).status_code == 200
    text = (await client.get("/metrics")).text
    assert f'ringrift_best_elo{{board_type="hex8",config="{CONFIG}",num_players="2"}}' in text
    ranks = (await client.get(f"/elo/rankings?config={CONFIG}")).json()["configs"][CONFIG]
    champion = next(row for row in ranks if row["model"] == CHAMPION)
    assert champion["elo"] > 400
    assert (champion["status"], champion["anchored"]) == ("champion", True)


def test_the_losses_of_each_configs_last_training_are_exported_and_other_texts_are_not() -> None:
    trainings = {CONFIG: {"validation_value_loss": "0.61", "policy_loss": "nan", "dead_units": "1 of 32"}}
    losses, stuck = collect_loss_and_plateau_metrics(
        trainings, [Alarm("not_learning", "training", 2, 0, "2 configs learn nothing")]
    )
    (sample,) = losses.samples
    assert (sample.labels, sample.value) == ({"config": CONFIG, "loss": "validation_value"}, 0.61)
    assert stuck.samples[0].value == 2


async def test_cluster_health_depends_on_reachable_voters(replica: MemoryReplica) -> None:
    status = replica.status()
    assert classify_connectivity(status) == "healthy"
    replica.override_status(voters_heard=("b",))
    assert classify_connectivity(replica.status()) == "partial"
    replica.override_status(voters_heard=())
    assert classify_connectivity(replica.status()) == "unavailable"
    replica.override_status(node_id="gpu-1", role="follower", voters_heard=("b",))
    assert classify_connectivity(replica.status()) == "healthy"
    replica.override_status(leader_id=None)
    assert classify_connectivity(replica.status()) == "unavailable"


async def test_a_heartbeat_is_answered_once_it_was_applied(
    client: httpx.AsyncClient, replica: MemoryReplica, beat: Beat
) -> None:
    replica.advance_time(50_000)
    assert (await client.get("/peers?status=alive")).json()["peers"] == []
    answer = await client.post("/heartbeat", json={"peer": beat.peer, "incarnation": beat.incarnation})
    assert answer.json() == {"peer": "gpu-1", "index": replica.machine.index}
    assert replica.machine.state.peers["gpu-1"].heard_at_ms == 50_000


@pytest.mark.parametrize(
    ("peer", "incarnation", "status", "code"),
    [("gpu-1", 1, 409, "stale_incarnation"), ("nobody", 1, 404, "not_found")],
)
async def test_a_heartbeat_that_is_not_taken_says_why(
    peer: str, incarnation: int, status: int, code: str, client: httpx.AsyncClient
) -> None:
    answer = await client.post("/heartbeat", json={"peer": peer, "incarnation": incarnation})
    assert (answer.status_code, answer.json()["code"]) == (status, code)


class Unscannable(dict[str, Any]):
    """A table that allows row lookups but rejects operations whose cost grows with its size."""

    def _refuse(self) -> Any:
        raise AssertionError("the table was scanned")

    __iter__ = keys = values = items = _refuse  # type: ignore[assignment]


@pytest.mark.parametrize("path", ["/status", "/progress", "/metrics", "/work/status", "/health", "/ready"])
async def test_pages_that_are_polled_scan_no_table(
    path: str, client: httpx.AsyncClient, replica: MemoryReplica, monkeypatch: pytest.MonkeyPatch
) -> None:
    # The one exception: the alert about under-replicated models intersects sets of model digests, without reading rows.
    monkeypatch.setattr("ringrift_cluster.monitoring.alerts.copies._collect_stored_models", lambda *_: set())
    state = replica.machine.state
    for name in ("work", "jobs", "peers", "artifacts", "models", "matches", "gauntlets", "events", "requests"):
        setattr(state, name, Unscannable(getattr(state, name)))
    assert (await client.get(path)).status_code == 200

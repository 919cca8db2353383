"""Tests of audit events, which record the author of each action."""

from __future__ import annotations

from pathlib import Path

import httpx
import msgspec
import pytest

from ringrift_cluster.api.app import create_app
from ringrift_cluster.api.context import Services
from ringrift_cluster.operations.permissions.authorization import Caller, authorize_command
from ringrift_cluster.protocol.problems import Problem
from statemachine.commands import IdempotentCommand, SignedCommand
from statemachine.commands.cluster import PauseCluster, RecordAuditEvent
from statemachine.commands.work import CancelWork
from statemachine.replica import NoLeader
from statemachine.types import Scope
from tests.ringrift_cluster.api.conftest import CONFIG
from tests.ringrift_cluster.api.guarded import ROOT, bearer, propose_with_token
from tests.ringrift_cluster.api.test_openapi import KNOWN, encode_example_request
from tests.support.endpoints import ENDPOINTS, Endpoint
from tests.support.memory_replica import MemoryReplica


async def test_an_act_is_recorded_under_the_name_of_the_token_that_asks(
    auth_client: httpx.AsyncClient, guarded: Services
) -> None:
    caller = Caller("admin", Scope.ADMIN)
    authorize_command(guarded.replica.live_state(), caller, RecordAuditEvent("admin", "backup", "all"))
    for forged in (
        RecordAuditEvent("alice", "backup", "all"),
        IdempotentCommand("r", 1_000, RecordAuditEvent("alice", "backup", "all")),
    ):
        with pytest.raises(Problem, match="alice") as refusal:
            authorize_command(guarded.replica.live_state(), caller, forged)
        assert refusal.value.code == "forbidden"


def acts(replica: MemoryReplica) -> list[tuple[str, dict[str, str]]]:
    return [(e.key, e.detail) for e in replica.machine.state.events.values() if e.kind == "OperatorActed"]


async def test_every_act_of_an_operator_leaves_an_event_with_the_name_of_the_token(
    auth_client: httpx.AsyncClient, replica: MemoryReplica
) -> None:
    admin = bearer("admin")
    await auth_client.post("/admin/drain", json={"node_id": "gpu-1"}, headers=admin)
    await auth_client.post(
        "/admin/pause", json={"paused": True, "reason": "x"}, headers={"authorization": f"Bearer {ROOT}"}
    )
    await auth_client.post("/admin/election/start", json={"target": "b"}, headers=admin)
    await auth_client.post("/admin/shutdown", headers=admin)
    await propose_with_token(auth_client, "admin", PauseCluster(False))
    await propose_with_token(auth_client, "admin", SignedCommand("admin", PauseCluster(False)))
    await auth_client.post("/work/add", json={"work_type": "export"}, headers=admin)
    await auth_client.post("/admin/drain", json={"node_id": "unknown"}, headers=admin)
    assert acts(replica) == [
        ("admin", {"act": "peer.drain", "target": "gpu-1"}),
        ("root", {"act": "cluster.pause", "target": "True"}),
        ("admin", {"act": "leadership", "target": "b"}),
        ("admin", {"act": "shutdown", "target": "a"}),
        ("admin", {"act": "cluster.pause", "target": "False"}),
        ("admin", {"act": "cluster.pause", "target": "False"}),
    ]
    events = await auth_client.get("/events?kinds=OperatorActed&key=root", headers=bearer("read"))
    assert [msgspec.json.decode(line)["key"] for line in events.text.splitlines()] == ["root"]


@pytest.mark.parametrize(
    "endpoint",
    [e for e in ENDPOINTS if e.scope is Scope.ADMIN and e.method != "GET"],
    ids=str,
)
async def test_no_endpoint_for_operators_does_anything_without_an_event(
    endpoint: Endpoint, auth_client: httpx.AsyncClient, replica: MemoryReplica
) -> None:
    path = endpoint.template.format(**KNOWN)
    body = encode_example_request(endpoint)
    answer = await auth_client.request(endpoint.method, path, content=body, headers=bearer("admin"))
    if endpoint.path == "/configs/delete":
        # The example is a dry run.
        assert not acts(replica)
        replica.commit_commands(CancelWork("sp-0"), CancelWork("sp-9"))
        deletion = {"name": CONFIG, "stop": True}
        plan = await auth_client.post(path, json={**deletion, "dry_run": True}, headers=bearer("admin"))
        deletion["confirmation"] = plan.json()["confirmation"]
        answer = await auth_client.post(path, json=deletion, headers=bearer("admin"))
        assert answer.json()["deleted"]
    # The removal of a voter is recorded before it is attempted, because leadership may be transferred.
    done = answer.status_code < 300 or endpoint.path == "/admin/voters/remove"
    assert done == (len(acts(replica)) == 1), answer.text


async def test_a_trial_leaves_an_event_of_who_ran_it(guarded: Services, replica: MemoryReplica, tmp_path: Path) -> None:
    guarded.files.trials = tmp_path / "trials"
    transport = httpx.ASGITransport(app=create_app(guarded))
    async with httpx.AsyncClient(transport=transport, base_url="http://node") as auth_client:
        answer = await auth_client.post(
            "/workload/try", json={"template": {"argv": ["true"]}}, headers=bearer("admin"), timeout=30.0
        )
    assert answer.status_code == 200, answer.text
    assert acts(replica) == [("admin", {"act": "workload.try", "target": "a"})]


async def test_a_cluster_without_a_leader_does_not_keep_an_operator_from_stopping_a_node(
    auth_client: httpx.AsyncClient, replica: MemoryReplica, orders: list[object], caplog: pytest.LogCaptureFixture
) -> None:
    replica.proposal_error = NoLeader("nobody leads")
    assert (await auth_client.post("/admin/shutdown", headers=bearer("admin"))).status_code == 202
    assert len(orders) == 1
    assert "event=act_not_recorded by=admin" in caplog.text

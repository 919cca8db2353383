"""Tests of creating, using, exchanging and revoking tokens over HTTP."""

from __future__ import annotations

import httpx

from statemachine.commands.peers import RecordHeartbeats
from statemachine.commands.tokens import CreateToken, RedeemToken
from statemachine.types import Beat, Scope
from tests.ringrift_cluster.api.guarded import bearer, hash_secret, propose_with_token
from tests.support.memory_replica import MemoryReplica
from tests.support.state_machine import join_node


async def test_a_token_is_made_shown_once_used_and_revoked(
    auth_client: httpx.AsyncClient, replica: MemoryReplica
) -> None:
    admin = bearer("admin")
    made = (await auth_client.post("/tokens", json={"name": "grafana", "scope": "read"}, headers=admin)).json()
    own = {"authorization": f"Bearer {made['secret']}"}
    assert (await auth_client.get("/status", headers=own)).status_code == 200
    listed = await auth_client.get("/tokens", headers=admin)
    assert made["secret"] not in listed.text
    assert hash_secret(made["secret"]) not in listed.text
    assert "grafana" in [row["name"] for row in listed.json()["tokens"]]
    dump = (await auth_client.get("/state/dump", headers=admin)).text
    assert made["secret"] not in dump
    body = {"name": "grafana", "reason": "in a screenshot"}
    assert (await auth_client.post("/tokens/revoke", json=body, headers=admin)).json()["result"] is True
    refused = await auth_client.get("/status", headers=own)
    assert (refused.status_code, refused.json()["code"]) == (401, "token_over")
    assert "in a screenshot" in refused.json()["detail"]


async def test_a_client_may_keep_the_secret_to_itself(auth_client: httpx.AsyncClient) -> None:
    body = {"name": "own", "scope": "read", "sha256": hash_secret("own-secret"), "expires_seconds": 60}
    for _ in range(2):
        made = (await auth_client.post("/tokens", json=body, headers=bearer("admin"))).json()
        assert (made["secret"], made["expires_at_ms"] > 0) == ("", True)
    assert (await auth_client.get("/status", headers=bearer("own"))).status_code == 200


async def test_join_token_is_exchanged_for_a_node_token(auth_client: httpx.AsyncClient, replica: MemoryReplica) -> None:
    body = {"node_id": "gpu-7", "sha256": hash_secret("seven-secret")}
    joined = await auth_client.post("/tokens/join", json=body, headers=bearer("join"))
    assert joined.json()["name"] == "node:gpu-7"
    assert replica.machine.state.tokens["node:gpu-7"].bought_with == "join"
    assert (await auth_client.post("/tokens/join", json=body, headers=bearer("join"))).status_code == 200
    beat = RecordHeartbeats((Beat("gpu-7", 1),))
    assert (await propose_with_token(auth_client, "seven", beat)).status_code == 200
    stolen = {"node_id": "gpu-7", "sha256": hash_secret("another")}
    answer = await auth_client.post("/tokens/join", json=stolen, headers=bearer("join"))
    assert (answer.status_code, answer.json()["code"]) == (409, "conflict")
    not_a_join_token = await auth_client.post("/tokens/join", json=stolen, headers=bearer("admin"))
    assert not_a_join_token.status_code == 400


async def test_a_node_token_is_listed_with_an_expiry_only_until_its_node_registers(
    client: httpx.AsyncClient, replica: MemoryReplica
) -> None:
    async def list_expiry_times() -> dict[str, int]:
        return {row["name"]: row["expires_at_ms"] for row in (await client.get("/tokens")).json()["tokens"]}

    replica.commit_commands(
        CreateToken("workers", Scope.JOIN, hash_secret("workers")),
        CreateToken("manual", Scope.NODE, hash_secret("manual"), "gpu-7", expires_in_ms=60_000),
        RedeemToken("workers", "gpu-7", hash_secret("seven")),
    )
    assert (await list_expiry_times())["node:gpu-7"] > 0
    replica.commit_commands(join_node("gpu-7"))
    expiry_times = await list_expiry_times()
    assert expiry_times["node:gpu-7"] == 0
    assert expiry_times["manual"] > 0

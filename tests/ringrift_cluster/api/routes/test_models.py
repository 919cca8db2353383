"""Tests of the model routes: lookup by name, provenance, pinning and reproduction."""

from __future__ import annotations

import httpx
import pytest

from ringrift_cluster.api.examples import DIGEST
from statemachine.commands.artifacts import RegisterArtifact
from statemachine.commands.cluster import ChangeSetting
from statemachine.settings import codec as settings_codec
from statemachine.settings.templates import Template
from tests.ringrift_cluster.api.conftest import CHAMPION, CONFIG, train_model
from tests.support.memory_replica import MemoryReplica

OTHER = "0d" * 32


@pytest.fixture
def learnt(replica: MemoryReplica) -> None:
    """Add a model with a recorded training run, and a model of another config."""
    train_model(replica, 2, OTHER)
    replica.commit_commands(RegisterArtifact("e5" * 32, 5, "model", "hex8_3p", "gpu-1"))


@pytest.mark.usefixtures("learnt")
async def test_a_model_is_found_by_what_people_call_it(client: httpx.AsyncClient) -> None:
    for name, query, digest in [
        ("g2", "", DIGEST),
        ("champion", "", CHAMPION),
        (OTHER[:6], "", OTHER),
        (OTHER, "", OTHER),
        ("g1", f"?config={CONFIG}", CHAMPION),
    ]:
        assert (await client.get(f"/models/{name}{query}")).json()["model"]["digest"] == digest
    several = await client.get("/models/g1")
    assert several.status_code == 409
    assert f"{CONFIG}, hex8_3p" in several.json()["detail"]
    for unknown in ("g99", "ffffff", "f" * 64, f"{'f' * 64}?config={CONFIG}", "g1?config=none"):
        assert (await client.get(f"/models/{unknown}")).status_code == 404


@pytest.mark.usefixtures("learnt")
async def test_a_model_tells_its_derivation_and_what_its_models_are_called(client: httpx.AsyncClient) -> None:
    found = (await client.get("/models/g3")).json()
    assert found["derivation"]["node"] == "worker"
    assert found["names"] == {OTHER: "g3"}
    assert found["missing"] == ""
    brought = (await client.get("/models/g1?config=hex8_3p")).json()
    assert (brought["derivation"], bool(brought["missing"])) == (None, True)


@pytest.mark.usefixtures("learnt")
async def test_a_model_is_kept_and_released(client: httpx.AsyncClient) -> None:
    for keep in (True, False):
        assert (await client.post("/models/keep", json={"model": "g3", "keep": keep})).json()["result"] is True
        assert (await client.get("/models/g3")).json()["model"]["kept"] is keep


@pytest.mark.usefixtures("learnt")
async def test_a_repeated_request_makes_a_model_again_once(client: httpx.AsyncClient) -> None:
    headers = {"request-id": "0123456789"}
    first, second = [
        (await client.post("/models/reproduce", json={"model": "g3"}, headers=headers)).json() for _ in range(2)
    ]
    assert first["work_id"] == second["work_id"] == f"reproduction-{CONFIG}-g3-23456789"
    shown = (await client.get(f"/work/{first['work_id']}")).json()
    assert shown["work"]["reproduces"] == {"model": OTHER, "version": "", "candidate": False}
    assert shown["names"] == {OTHER: "g3"}


async def test_reproducing_a_model_reports_changes_since_its_training(
    client: httpx.AsyncClient, replica: MemoryReplica
) -> None:
    await client.post(
        "/work/add", json={"work_id": "t", "work_type": "training", "template": "selfplay", "config": CONFIG}
    )
    await client.post("/work/claim", json={"node_id": "worker", "work_types": ["training"]})
    job = replica.machine.state.jobs["t.1"]
    output = {"path": "m", "digest": OTHER, "size_bytes": 1, "kind": "model"}
    body = {"job": job.job, "fence": job.fence, "outputs": [output], "metrics": {"commit": "c" * 40}}
    assert (await client.post("/work/complete", json=body)).status_code == 200
    same = (await client.post("/models/reproduce", json={"model": OTHER[:6]})).json()
    (note,) = same["notes"]
    assert "c" * 7 in note
    replica.advance_time(5_000)
    replica.commit_commands(ChangeSetting("template/selfplay", settings_codec.encode(Template(("true",)))))
    later = (await client.post("/models/reproduce", json={"model": OTHER[:6]})).json()
    assert ["template/selfplay" in note for note in later["notes"]] == [True, False]

"""The table of models, the results and tests of given models, and the choices for a new test."""

from __future__ import annotations

from typing import Any

import httpx
import pytest
from msgspec.structs import replace

from statemachine.commands.artifacts import AddInitialModel, AddModel, RemoveArtifacts
from statemachine.commands.matches import RecordMatch
from statemachine.commands.models import KeepModel, RefuseModel
from statemachine.settings.game_configs import Stage
from statemachine.settings.projects import ProjectVersion, ProjectVersions
from statemachine.settings.templates import Template
from tests.ringrift_cluster.api.conftest import CHAMPION, CONFIG, DIGEST, train_model
from tests.support.memory_replica import MemoryReplica
from tests.support.state_machine import build_pair_result, change_setting

IMPORTED = "3e" * 32


async def search(client: httpx.AsyncClient, **query: Any) -> dict[str, Any]:
    response = await client.get("/search/models", params={"config": CONFIG, **query})
    return dict(response.raise_for_status().json())


async def list_names(client: httpx.AsyncClient, **query: Any) -> list[str]:
    return [row["name"] for row in (await search(client, **query))["rows"]]


async def test_the_initial_model_of_a_project_is_not_imported(
    client: httpx.AsyncClient, replica: MemoryReplica
) -> None:
    replica.commit_commands(AddInitialModel(IMPORTED, 9, "starter", "gpu-1", "first.json"))
    (row,) = (await search(client, config="starter"))["rows"]
    assert (row["name"], row["imported"]) == ("g0", False)


async def test_models_are_summarized_filtered_and_sorted(client: httpx.AsyncClient, replica: MemoryReplica) -> None:
    replica.commit_commands(AddModel(IMPORTED, 9, CONFIG, "gpu-1", "net.pt"), KeepModel(CHAMPION, keep=True))
    result = build_pair_result(f"{DIGEST}@policy-only", f"{CHAMPION}@policy-only", wins=3, losses=1)
    replica.commit_commands(RecordMatch("m-1", CONFIG, result))
    table = await search(client)
    imported, candidate, champion = table["rows"]
    assert (table["total"], table["champion"]) == (3, champion)
    assert (imported["imported"], imported["rating"], imported["gating"]) == (True, None, None)
    assert (candidate["gating"]["result"], candidate["gating"]["opponent"]) == ("running", "g1")
    history = (await client.get("/elo/history")).json()["configs"][CONFIG]
    assert [row["rating"]["elo"] for row in (champion, candidate)] == [row["elo"] for row in history]

    assert await list_names(client, sort="elo", descending=True) == ["g2", "g1", "g3"]
    assert await list_names(client, offset=1, limit=1) == ["g2"]
    assert await list_names(client, status="champion,former") == await list_names(client, pinned=True) == ["g1"]
    assert await list_names(client, text="3") == await list_names(client, text="3e3e3e") == ["g3"]
    assert await list_names(client, text="c1") == [], "a short word does not match digests"
    assert (await search(client, text="g3"))["champion"] == champion
    for query, status in (({"config": "nothing"}, 404), ({"status": "best"}, 400)):
        assert (await client.get("/search/models", params=query)).status_code == status


async def test_a_branch_inherits_the_champion_and_a_deleted_file_is_marked(
    client: httpx.AsyncClient, replica: MemoryReplica
) -> None:
    body = {"parent": CONFIG, "name": "slow", "changes": {"gate.cap_games": 500}}
    (await client.post("/branches/start", json=body)).raise_for_status()
    branch = f"{CONFIG}.slow"
    table = await search(client, config=branch)
    assert (table["rows"], table["champion"]["name"]) == ([], f"{CONFIG}/g1")
    replica.commit_commands(AddModel(IMPORTED, 9, branch, "gpu-1", "net.pt"))
    replica.commit_commands(RefuseModel(branch, IMPORTED, "cannot play"), RemoveArtifacts("unused", (IMPORTED,)))
    of_branch, of_parent = (await search(client, models=f"{CHAMPION},{IMPORTED},{'0' * 64}"))["rows"]
    assert (of_branch["name"], of_branch["stored"]) == (f"slow/g{of_branch['generation']}", False)
    assert (of_parent["name"], of_parent["stored"]) == ("g1", True)


async def test_results_and_tests_are_filtered_by_model(client: httpx.AsyncClient, replica: MemoryReplica) -> None:
    train_model(replica, 2, IMPORTED)
    result = build_pair_result(f"{IMPORTED}@policy-only", f"{CHAMPION}@policy-only", wins=3, losses=1)
    replica.commit_commands(RecordMatch("m-1", CONFIG, result))
    body = {"config": CONFIG, "test_id": "ab", "model_a": "g3", "model_b": "g1"}
    (await client.post("/abtest/create", json=body)).raise_for_status()

    (opponent,) = (await client.get(f"/models/{CHAMPION}?opponent={IMPORTED}")).json()["opponents"]
    assert (opponent["won"], opponent["lost"]) == (2, 6)
    assert (await client.get(f"/models/{DIGEST}?opponent={IMPORTED}")).json()["opponents"] == []
    for models, expected in ((CHAMPION, ["ab", "g-0"]), (DIGEST, ["g-0"]), (f"{CHAMPION},{IMPORTED}", ["ab"])):
        assert [test["test_id"] for test in (await client.get(f"/tests?models={models}")).json()["tests"]] == expected


async def test_a_gating_length_is_the_length_of_the_test_that_it_starts(client: httpx.AsyncClient) -> None:
    *modes, full_length = (await client.get(f"/players/choices?config={CONFIG}")).json()["gating_lengths"]
    for length in modes:
        body = {"config": CONFIG, "gauntlet_id": length["mode"], "mode": length["mode"]}
        (await client.post("/gauntlet/run", json=body)).raise_for_status()
        assert (await client.get(f"/tests/{length['mode']}")).json()["max_games"] == length["games"]
        assert length["decides"] == (length["games"] >= 100)
    assert full_length == {"mode": "", "games": 1_000, "decides": True}


@pytest.mark.parametrize("program", ["engine", "engine with models", "play stage"])
async def test_offered_code_versions_and_parameters_start_a_test(
    client: httpx.AsyncClient, replica: MemoryReplica, program: str
) -> None:
    old, new = ProjectVersion("0a" * 32, commit="f" * 40), ProjectVersion("0b" * 32)
    trees = () if program == "play stage" else ("{tree_a}", "{tree_b}")
    template = Template(("referee", "{a}", "{b}", "{tc}", *trees), project="engine", defaults={"book": "a.epd"})
    config, stage = replica.live_state().configs()[CONFIG], Stage(template="referee", params={"tc": "1+0"})
    config = replace(config, gate=replace(config.gate, stage=stage), play=stage, enabled=False)
    config = replace(config, evaluation_only=program == "engine")
    replica.commit_commands(
        change_setting("project/engine", ProjectVersions((old, new), new.digest)),
        change_setting("template/referee", template),
        change_setting(f"config/{CONFIG}", config),
    )
    choices = (await client.get(f"/players/choices?config={CONFIG}")).json()
    assert choices["params"] == {"book": "a.epd", "tc": "1+0"}
    assert bool(choices["gating_lengths"]) == (program != "engine")
    a, b = choices["versions"]
    assert (a["selected"], b["selected"], b["commit"]) == (True, False, "f" * 10)
    body = {"config": CONFIG, "model_a": a["player"], "model_b": b["player"], "params": choices["params"]}
    response = await client.post("/abtest/create", json=body)
    assert response.status_code == 200, response.text
    assert (a["version"] in response.json()["a"], b["version"] in response.json()["b"]) == (True, True)

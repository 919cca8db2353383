"""Searches over HTTP."""

from __future__ import annotations

import httpx
import pytest
from msgspec.structs import replace

from ringrift_cluster.config import settings_profiles
from statemachine.commands.searches import BeginGeneration
from tests.ringrift_cluster.api.refusals import assert_refused
from tests.support.memory_replica import MemoryReplica
from tests.support.state_machine import change_setting

SEARCH = {
    "search_id": "lr",
    "space": {
        "rate": {"low": 1e-5, "high": 0.01, "log": True, "start": 0.001},
        "steps": {"low": 100, "high": 900, "integer": True},
        "engine": {"choices": ["mcts", 2, True]},
    },
    "evaluation": {"work_type": "search", "template": "selfplay", "params": {"x": 1}},
    "measure": "loss",
    "games_per_eval": 20,
    "target": 0.5,
}


@pytest.fixture
def evaluated(replica: MemoryReplica) -> None:
    """The built-in program plays the tests of hex8_2p."""
    config = replica.machine.state.config("hex8_2p")
    gate = replace(config.gate, stage=replace(config.gate.stage, template="evaluation"), groups_per_job=30)
    built_in = settings_profiles.builtin_job_templates(nice=0)["evaluation"]
    replica.commit_commands(
        change_setting("template/evaluation", built_in), change_setting("config/hex8_2p", replace(config, gate=gate))
    )


@pytest.mark.usefixtures("evaluated")
async def test_the_weights_of_a_heuristic_are_searched_by_the_name_of_a_board(
    client: httpx.AsyncClient, replica: MemoryReplica
):
    body = {"search_id": "h", "board_type": "hex8", "num_players": 2, "generations": 3, "population_size": 4}
    for _ in range(2):
        answer = await client.post("/cmaes/start", json=body)
        assert answer.status_code == 200, answer.text
    spec = replica.machine.state.searches["h"].spec
    assert [one.name for one in spec.space] == ["centre", "build", "block"]
    assert (spec.measure, spec.maximize, spec.generations, spec.population) == ("score", True, 3, 4)
    params = spec.evaluation.params
    assert (params["a"], params["b"], params["groups"], params["games"]) == ("{weights}", "heuristic", "30", "60")
    assert "seed" not in params
    own = {"config": "hex8_2p", "space": {"build": {"low": 0, "high": 1}}, "games_per_eval": 4}
    answer = await client.post("/cmaes/start", json={"search_id": "own", **own})
    assert answer.status_code == 200, answer.text
    spec = replica.machine.state.searches["own"].spec
    assert ([one.name for one in spec.space], spec.evaluation.params["groups"]) == (["build"], "2")


@pytest.mark.usefixtures("evaluated")
@pytest.mark.parametrize(
    ("change", "words"),
    [
        ({"config": "hex9_2p"}, "hex8_2p"),
        ({"evaluation": {"work_type": "search", "template": "selfplay"}, "measure": "x"}, "`evaluation`"),
        ({"space": {"style": {"choices": ["a", "b"]}}}, ""),
    ],
)
async def test_a_search_for_a_heuristic_says_what_it_cannot_take(
    client: httpx.AsyncClient, change: dict[str, object], words: str
):
    answer = await client.post("/cmaes/start", json={"config": "hex8_2p", **change})
    assert answer.status_code >= 400
    assert words in answer.json()["detail"]


async def test_a_search_is_started_told_shown_applied_and_cancelled(client: httpx.AsyncClient, replica: MemoryReplica):
    answer = await client.post("/cmaes/start", json=SEARCH)
    result = answer.json()["result"]
    assert (answer.status_code, result["search"], result["status"]) == (200, "lr", "running")
    spec = replica.machine.state.searches["lr"].spec
    assert (spec.space[0].low, spec.space[2].choices, spec.target) == ("1e-05", ("mcts", "2", "true"), "0.5")
    assert spec.evaluation.params == {"x": "1", "games": "20"}

    replica.commit_commands(BeginGeneration("lr", 1, (("0.002", "300", "mcts"), ("0.003", "400", "2")), "state"))
    told = {"search_id": "lr", "generation": 1, "individual_idx": 1, "fitness": 0.75, "worker_id": "desk"}
    assert (await client.post("/cmaes/report", json=told)).json()["result"] == {"search": "lr", "best": "0.75"}
    assert (await client.post("/cmaes/report", json={**told, "fitness": 1})).status_code == 409

    (shown,) = (await client.get("/cmaes/status?search_id=lr")).json()["searches"]
    assert shown["best"] == {
        "fitness": 0.75,
        "params": {"rate": "0.003", "steps": "400", "engine": "2"},
        "generation": 1,
        "source": "desk",
    }
    assert [(one["status"], one["fitness"], one["work_id"]) for one in shown["candidates"]] == [
        ("waits", None, "search/lr/1/0"),
        ("told", 0.75, "search/lr/1/1"),
    ]
    (listed,) = (await client.get("/cmaes/status")).json()["searches"]
    assert listed == {**shown, "candidates": []}

    answer = await client.post("/cmaes/apply", json={"search_id": "lr", "setting": "template/selfplay"})
    assert answer.status_code == 200, answer.text
    assert replica.machine.state.template("selfplay").defaults == {"rate": "0.003", "steps": "400", "engine": "2"}
    place = {"search_id": "lr", "setting": "config/hex8_2p", "path": "training.stage.params"}
    assert (await client.post("/cmaes/apply", json=place)).status_code == 200
    assert replica.machine.state.config("hex8_2p").training.stage.params["steps"] == "400"

    assert (await client.post("/cmaes/cancel", json={"search_id": "lr"})).json()["result"] == "cancelled"


@pytest.mark.parametrize(
    ("change", "words"),
    [
        ({"space": {"y": {"low": 72, "high": 1}}}, "72"),
        ({"space": {"y": {"low": 0, "high": 1, "choices": ["a", "b"]}}}, "choices"),
        ({"space": {"x=y": {"low": 0, "high": 1}}}, "space"),
        ({"space": {}}, "space"),
        ({"measure": ""}, "measure"),
        ({"evaluation": {"work_type": "search", "template": "nothing"}}, "template/nothing"),
    ],
)
async def test_a_bad_search_is_refused_with_what_is_wrong(client: httpx.AsyncClient, change, words):
    answer = await client.post("/cmaes/start", json={**SEARCH, **change})
    assert answer.status_code in (400, 422)
    assert words in answer.json()["detail"]


async def test_a_parameter_name_with_a_space_is_accepted(client: httpx.AsyncClient):
    response = await client.post("/cmaes/start", json={**SEARCH, "space": {"x y": {"low": 0, "high": 1}}})
    assert response.status_code == 200


async def test_parameters_are_written_only_where_a_setting_has_a_place_for_them(
    client: httpx.AsyncClient, replica: MemoryReplica
):
    await client.post("/cmaes/start", json={"search_id": "s", "space": {"x": {"low": 0, "high": 1}}})

    async def apply(**body: str) -> httpx.Response:
        return await client.post("/cmaes/apply", json={"search_id": "s", "setting": "template/selfplay", **body})

    assert_refused(await apply(), 409)
    assert_refused(await apply(search_id="other"), 404, "other")
    assert_refused(await apply(setting="template/x"), 404, "template/x")
    replica.commit_commands(BeginGeneration("s", 1, (("0.5",),), ""))
    await client.post("/cmaes/report", json={"search_id": "s", "generation": 1, "individual_idx": 0, "fitness": 1})
    for path in ("argv", "argv.x", "nonsense"):
        assert_refused(await apply(path=path), 400, path)
    assert (await apply()).is_success


@pytest.mark.parametrize("stage", ["selfplay", "training"])
async def test_applying_a_value_that_a_schedule_overrides_gives_a_warning(
    client: httpx.AsyncClient, replica: MemoryReplica, stage: str
):
    await client.post("/cmaes/start", json={"search_id": "s", "space": {"x": {"low": 0, "high": 1}}})
    replica.commit_commands(BeginGeneration("s", 1, (("0.5",),), ""))
    await client.post("/cmaes/report", json={"search_id": "s", "generation": 1, "individual_idx": 0, "fitness": 1})
    config = replica.machine.state.config("hex8_2p")
    rules = getattr(config, stage)
    targets = [("config/hex8_2p", f"{stage}.stage.params"), (f"template/{rules.stage.template}", "defaults")]

    async def count_warnings(schedule: dict[int, dict[str, str]]) -> list[int]:
        new_config = replace(config, **{stage: replace(rules, params_by_games=schedule)})
        replica.commit_commands(change_setting("config/hex8_2p", new_config))
        bodies = [{"search_id": "s", "setting": setting, "path": path} for setting, path in targets]
        return [len((await client.post("/cmaes/apply", json=body)).json().get("warnings", ())) for body in bodies]

    await count_warnings({})  # Once the template has a default for `x`, the parameter no longer counts as unused.
    assert await count_warnings({1_000: {"y": "1"}}) == [0, 0]
    assert await count_warnings({1_000: {"x": "1"}}) == [1, 1]

"""Tests of the branch routes: changes as text and JSON, code versions, and validation."""

from __future__ import annotations

from typing import Any

import httpx
import msgspec
import pytest

from statemachine.commands.branches import BranchSpec, EndBranch
from statemachine.commands.configs import PauseConfig
from statemachine.settings.projects import ProjectVersion, ProjectVersions
from statemachine.settings.templates import Template
from tests.ringrift_cluster.api.conftest import CHAMPION, CONFIG
from tests.ringrift_cluster.api.refusals import assert_refused
from tests.support.memory_replica import MemoryReplica
from tests.support.state_machine import change_setting

pytestmark = pytest.mark.anyio

OLD, NEW = ProjectVersion("a" * 64, "1a2b3c4" + "0" * 33), ProjectVersion("b" * 64, "9f8e7d6" + "0" * 33)


async def start(client: httpx.AsyncClient, **body: Any) -> httpx.Response:
    return await client.post("/branches/start", json={"parent": CONFIG, "name": "x", **body})


def spec(replica: MemoryReplica, name: str = "x") -> BranchSpec:
    return replica.machine.state.branches[f"{CONFIG}.{name}"].spec


@pytest.fixture
def project(replica: MemoryReplica) -> None:
    """The programs of the config come from a project with two versions."""
    replica.commit_commands(
        change_setting("project/othello", ProjectVersions((OLD, NEW), selected=NEW.digest)),
        change_setting("template/selfplay", Template(("play", "{rate}"), project="othello")),
    )


@pytest.mark.usefixtures("project")
async def test_a_parameter_of_a_single_stage_needs_no_path(client: httpx.AsyncClient, replica: MemoryReplica) -> None:
    config = replica.machine.state.configs()[CONFIG]
    stage = msgspec.structs.replace(config.training.stage, template="train")
    config = msgspec.structs.replace(config, training=msgspec.structs.replace(config.training, stage=stage))
    replica.commit_commands(
        change_setting("template/train", Template(("train", "{epochs}"))), change_setting(f"config/{CONFIG}", config)
    )
    path = "training.stage.params.epochs"
    assert (await start(client, changes={"epochs": "2", path: "3"})).status_code == 400
    assert (await start(client, name="long", changes={"epochs": "10"})).status_code == 200
    assert spec(replica, "long").changes == {path: '"10"'}


@pytest.mark.usefixtures("project")
async def test_changes_are_taken_as_people_type_them_and_as_json(
    client: httpx.AsyncClient, replica: MemoryReplica
) -> None:
    rate = "training.stage.params.rate"
    for name, changes in {
        "typed": {"weight": "1e1", "enabled": "True", rate: "3e-4", "gate.baselines": '["random"]'},
        "json": {"weight": 10, "enabled": True, rate: "3e-4", "gate.baselines": ["random"]},
    }.items():
        answer = await start(client, name=name, changes=changes)
        assert answer.status_code == 200, answer.text
        assert spec(replica, name).changes == {
            "weight": "10", "enabled": "true", rate: '"3e-4"', "gate.baselines": '["random"]'
        }  # fmt: skip
    assert (await start(client, changes={rate: 0.5})).json()["branches"] == [f"{CONFIG}.x"]
    assert spec(replica).changes == {rate: '"0.5"'}
    views = (await client.get("/branches", params={"config": CONFIG, "limit": 2})).json()
    assert [one["name"] for one in views["branches"]] == ["x", "json"]
    rest = (await client.get("/branches", params={"config": CONFIG, "after": views["next"]})).json()
    assert [one["name"] for one in rest["branches"]] == ["typed"]
    (run,) = views["branches"][0]["runs"]
    assert (run["champion"], run["differences"]) == (CHAMPION, [{"field": rate, "value": "0.5", "parent": ""}])


@pytest.mark.usefixtures("project")
async def test_a_branch_runs_a_version_that_is_named_by_its_first_digits(
    client: httpx.AsyncClient, replica: MemoryReplica
) -> None:
    answer = await start(client, version="1a2b")
    assert answer.status_code == 200, answer.text
    assert spec(replica).version == OLD.digest
    (view,) = (await client.get("/branches")).json()["branches"]
    assert view["runs"][0]["differences"] == [{"field": "version", "value": OLD.title, "parent": NEW.title}]
    missing = await start(client, name="y", version="7777")
    assert_refused(missing, 404, "7777", NEW.title, "ringrift-node projects update")
    replica.commit_commands(
        change_setting("project/hex", ProjectVersions((ProjectVersion("c" * 64),), selected="c" * 64))
    )
    assert_refused(await start(client, name="y", version="cccc"), 404, "cccc")


@pytest.mark.parametrize(
    ("body", "said"),
    [
        ({"changes": {"weight": {"a": 1}}}, "weight"),
        ({"changes": {"training.stage.template": "nothing"}}, "nothing"),
        ({"changes": {"weight": 5}, "parent": "hex9_2p"}, CONFIG),
        ({"changes": {"weight": 5}, "runs": 33}, "runs"),
        ({"changes": {"weight": 5}, "gpu_hours": -1}, "gpu_hours"),
        ({"changes": {"weight": 5}, "gpu_hours": 1e-9}, "0.001"),
        ({"changes": {"players": 3}}, "players"),
        ({"changes": {"enabled": False}}, "enabled=false"),
        ({"changes": {"weight": 5}, "name": "a b"}, "name"),
        ({"changes": {}}, ""),
    ],
)
async def test_invalid_branch_is_rejected_and_nothing_starts(
    client: httpx.AsyncClient, replica: MemoryReplica, body: dict[str, Any], said: str
) -> None:
    answer = await start(client, **body)
    assert answer.status_code in (400, 404, 422)
    assert said in answer.json()["detail"]
    assert not replica.machine.state.branches


@pytest.mark.usefixtures("project")
async def test_branches_of_a_config_that_is_not_enabled_learn_when_they_say_so_and_so_do_their_control_runs(
    client: httpx.AsyncClient, replica: MemoryReplica
) -> None:
    state, rate = replica.machine.state, "training.stage.params.rate"
    replica.commit_commands(
        change_setting(f"config/{CONFIG}", msgspec.structs.replace(state.configs()[CONFIG], enabled=False))
    )
    population = {"parent": CONFIG, "name": "p", "vary": {rate: "0.1..0.9"}, "gpu_hours": 1}
    for refused in (await start(client, changes={rate: 1}), await client.post("/branches/population", json=population)):
        assert f"`ringrift-node configs set {CONFIG} enabled=true`" in refused.json()["detail"]
    answer = await start(client, changes={rate: 1, "enabled": True}, runs=2)
    assert answer.status_code == 200, answer.text
    assert [state.configs()[key].enabled for key in state.branches] == [True] * 4


async def test_a_branch_has_no_branches(client: httpx.AsyncClient) -> None:
    assert (await start(client, changes={"weight": 5})).status_code == 200
    answer = await start(client, parent=f"{CONFIG}.x", changes={"weight": 6})
    assert_refused(answer, 400, f"{CONFIG}.x")
    assert (await start(client, name="y", changes={"weight": 6})).status_code == 200


async def test_a_branch_is_found_by_its_name_as_a_config_and_has_no_settings_of_its_own(
    client: httpx.AsyncClient,
) -> None:
    assert (await start(client, changes={"weight": 5})).status_code == 200
    (view,) = (await client.get("/branches", params={"config": f"{CONFIG}.x"})).json()["branches"]
    assert view["name"] == "x"
    answer = await client.get(f"/settings/config/{CONFIG}.x")
    assert_refused(answer, 404, f"ringrift-node branch show {CONFIG} x")


async def test_a_branch_shows_the_value_that_its_parent_had_when_the_branch_started(
    client: httpx.AsyncClient, replica: MemoryReplica
) -> None:
    config = replica.machine.state.stored_configs[CONFIG]
    assert (await start(client, changes={"weight": 5})).status_code == 200
    replica.commit_commands(change_setting(f"config/{CONFIG}", msgspec.structs.replace(config, weight=77)))
    (view,) = (await client.get("/branches")).json()["branches"]
    assert view["runs"][0]["differences"] == [
        {"field": "weight", "value": "5", "parent": str(config.weight), "parent_later": ["77"]}
    ]


async def test_the_running_branch_of_a_paused_config_is_paused(
    client: httpx.AsyncClient, replica: MemoryReplica
) -> None:
    for name in ("ended", "running"):
        await start(client, name=name, changes={"weight": 5})
    replica.commit_commands(EndBranch(f"{CONFIG}.ended", "cancelled", "enough"), PauseConfig(CONFIG))
    views = (await client.get("/branches")).json()["branches"]
    assert {view["name"]: view["runs"][0]["paused"] for view in views} == {"ended": False, "running": True}


async def test_the_reply_counts_the_configs_that_share_the_machines(client: httpx.AsyncClient) -> None:
    async def count_sharing(**body: Any) -> int:
        return (await start(client, changes={"weight": 7}, **body)).json()["sharing"]

    assert await count_sharing(runs=2) == 5  # The parent, two runs and two control runs.
    assert await count_sharing(runs=2) == 5
    await client.post("/branches/end", json={"parent": CONFIG, "name": "x", "reason": "done"})
    assert await count_sharing(name="y") == 2

"""Tests of request validation and responses for tournaments and head-to-head tests."""

from __future__ import annotations

from typing import Any

import httpx
import msgspec
import pytest

from executors.engines import version_players
from ringrift_cluster.api.examples import DIGEST
from ringrift_cluster.config.settings_profiles import builtin_job_templates
from ringrift_cluster.controllers.evaluation.match_plans import advance_match_plans
from statemachine.commands.artifacts import RegisterArtifact
from statemachine.commands.branches import BranchSpec, StartBranches
from statemachine.commands.cluster import ChangeSetting
from statemachine.commands.models import PromoteModel
from statemachine.commands.plans import EndPlan
from statemachine.settings import codec as settings_codec
from statemachine.settings.game_configs import GameConfig, Gate, Stage
from statemachine.settings.projects import ProjectVersion, ProjectVersions
from statemachine.settings.templates import Template
from statemachine.types import Evidence
from tests.ringrift_cluster.api.conftest import CHAMPION, CONFIG
from tests.ringrift_cluster.api.refusals import assert_mentions, assert_refused
from tests.support.memory_replica import MemoryReplica
from tests.support.state_machine import change_setting

FIRST, SECOND = f"{CHAMPION}@policy-only", f"{DIGEST}@policy-only"


@pytest.fixture
def replica(replica: MemoryReplica) -> MemoryReplica:
    """Configure the built-in program for the config, so that its players are known."""
    config = replica.machine.state.config(CONFIG)
    assert config is not None
    gate = Gate(Stage(template="evaluation"))
    changed = GameConfig(config.initial, config.selfplay, config.training, gate)
    replica.commit_commands(
        ChangeSetting("template/evaluation", settings_codec.encode(builtin_job_templates(0)["evaluation"])),
        ChangeSetting(f"config/{CONFIG}", settings_codec.encode(changed)),
    )
    return replica


async def post(client: httpx.AsyncClient, path: str, status: int = 200, **body: Any) -> Any:
    answer = await client.post(path, json=body)
    assert answer.status_code == status, answer.text
    return answer.json()


async def start(client: httpx.AsyncClient, players: Any = ("champion", "g2", "random"), **more: Any) -> Any:
    return await post(
        client, "/tournament/start", **{"tournament_id": "cup", "config": CONFIG, "players": players} | more
    )


async def bracket(client: httpx.AsyncClient, name: str = "cup") -> Any:
    return (await client.get("/tournament/bracket", params={"tournament_id": name})).json()


async def test_players_are_resolved_by_display_name(client: httpx.AsyncClient) -> None:
    started = await start(client, f"champion, {DIGEST[:8].upper()},g2@gumbel-mcts:64 ,random")
    assert started["players"] == [FIRST, SECOND, f"{DIGEST}@gumbel-mcts:64", "random"]
    assert started["status"] == "running"
    every = await start(client, "g9-g0@policy-only:0.5,g1-g9", tournament_id="cup-2")
    assert every["players"] == [f"{DIGEST}@policy-only:0.5", f"{CHAMPION}@policy-only:0.5", FIRST, SECOND]
    assert [*(await bracket(client))["names"].values()] == ["g1", "g2", "g2@gumbel-mcts:64", "random"]


async def test_branch_model_plays_under_the_branch_name(client: httpx.AsyncClient, replica: MemoryReplica) -> None:
    branch, learnt = f"{CONFIG}.morning", "e" * 64
    replica.commit_commands(StartBranches((BranchSpec(branch, CONFIG, "morning"),)))
    replica.commit_commands(RegisterArtifact(learnt, 5, "model", branch, "node-a"))
    started = await start(client, "champion, morning/g3")
    assert started["players"] == [FIRST, f"{learnt}@policy-only"]
    assert [*(await bracket(client))["names"].values()] == ["g1", "morning/g3"]
    replica.commit_commands(PromoteModel(branch, learnt, CHAMPION, Evidence(kind="operator", note="it is better")))
    test = await post(client, "/abtest/create", test_id="t", config=CONFIG, model_a="morning", model_b="champion")
    assert (test["a"], test["b"]) == (f"{learnt}@policy-only", FIRST)


@pytest.mark.parametrize(
    ("players", "status", "values"),
    [
        (["champion", "g12"], 404, ("'g12'", "g2, g1")),
        (["champion", "radnom"], 404, ("radnom", "random")),
        (["champion", "random@gumbel-mcts:4"], 400, ("random", "@gumbel")),
        (["champion", "0" * 64], 404, ("000000",)),
        (["champion", "c1c1"], 404, ("c1c1",)),
        (["champion", "g2@gumble-mcts"], 400, ("gumble-mcts", "policy-only")),
        (["champion", "g2@gumbel-mcts:0"], 400, ("4096",)),
        (["champion", "g1"], 400, ("g1",)),
        (["champion"], 400, ("256", "1")),
        (["g7-g9"], 404, ("g7-g9",)),
        (["champion", ""], 400, ("256", "1")),
        ([f"x{n}" for n in range(257)], 400, ("256",)),
        (",".join(f"x{n}" for n in range(257)), 400, ("256", "257")),
    ],
)
async def test_an_unknown_player_is_named_with_the_nearest_names(
    players: Any, status: int, values: tuple[str, ...], client: httpx.AsyncClient
) -> None:
    answer = await client.post("/tournament/start", json={"config": CONFIG, "players": players})
    assert_refused(answer, status, *values)


async def test_a_tournament_is_started_as_older_scripts_do(client: httpx.AsyncClient) -> None:
    started = await post(
        client,
        "/tournament/start",
        board_type="hex8",
        num_players=2,
        agent_ids=["champion", "random"],
        games_per_pairing=2,
        format="Round_Robin",
    )
    assert started["format"] == "round-robin"
    missing = await client.post("/tournament/start", json={"config": "hex9_2p", "players": "champion,random"})
    assert_refused(missing, 404, "hex9_2p", CONFIG)
    format_ = await client.post("/tournament/start", json={"config": CONFIG, "players": "a,b", "format": "swizz"})
    assert_refused(format_, 400, "round-robin", "single-elimination", "double-elimination", "swiss")


async def test_a_tournament_played_elsewhere_is_counted_match_by_match(client: httpx.AsyncClient) -> None:
    await start(client, format="Single_Elim", games=2)
    seen = await bracket(client)
    assert [(m["match"], m["status"], bool(m["note"])) for m in seen["matches"]] == [
        ("1.1", "over", True),
        ("1.2", "open", False),
        ("2", "waiting", False),
    ]
    games = {"tournament_id": "cup", "a": "random", "b": "g2"}
    early = await client.post("/tournament/result", json={**games, "b": "champion", "game_id": "m0", "winner": "draw"})
    assert_refused(early, 404, "champion")
    early = await client.post("/tournament/result", json={**games, "b": "g1", "game_id": "m0", "winner": "draw"})
    assert_refused(early, 409, "1.2")
    for _ in range(2):
        await post(client, "/tournament/result", **games, game_id="m1", wins_b=2)
    other = await client.post("/tournament/result", json={**games, "game_id": "m1", "wins_a": 2})
    assert other.status_code == 409
    last = {**games, "a": FIRST, "b": "g2"}
    wrong = await client.post("/tournament/result", json={**last, "game_id": "m2", "winner": "g3"})
    assert_refused(wrong, 400, "g3")
    both = await client.post("/tournament/result", json={**last, "game_id": "m2", "winner": "g2", "wins_a": 1})
    assert_refused(both, 400, "winner", "wins_a")
    await post(client, "/tournament/result", **last, game_id="m2", winner="g2")
    await post(client, "/tournament/result", **last, game_id="m3", winner="draw")
    seen = await bracket(client)
    assert [(p["player"], p["place"]) for p in seen["standings"]] == [(SECOND, 1), (FIRST, 2), ("random", 3)]
    assert seen["matches"][-1]["winner"] == SECOND
    assert seen["standings"][0]["elo"] > 0 > seen["standings"][2]["elo"]
    assert seen["standings"][0]["elo_error"] > 100


async def test_elo_is_shown_once_all_who_played_can_be_compared(client: httpx.AsyncClient) -> None:
    await start(client, "champion,g2,random,heuristic", games=1, format="swiss")
    await post(client, "/tournament/result", tournament_id="cup", a="g1", b="random", game_id="m1", winner="g1")
    assert (await bracket(client))["standings"][0]["elo"] is not None
    await post(client, "/tournament/result", tournament_id="cup", a="g2", b="heuristic", game_id="m2", winner="g2")
    assert {place["elo"] for place in (await bracket(client))["standings"]} == {None}


async def test_tournaments_are_listed_and_cancelled_apart_from_tests(
    client: httpx.AsyncClient, replica: MemoryReplica
) -> None:
    nothing = await client.get("/tournament/bracket")
    assert_refused(nothing, 404)
    await start(client)
    await post(client, "/abtest/create", test_id="ab", config=CONFIG, model_a="g2", model_b="champion")
    assert (await client.get("/tournament/status")).json()["tournament_id"] == "cup", "the newest tournament"
    listed = (await client.get("/tournament/list?status=running")).json()["tournaments"]
    assert [row["tournament_id"] for row in listed] == ["cup"]
    assert (await client.get("/tournament/list?status=runing")).status_code == 400
    unknown = await client.get("/tournament/bracket?tournament_id=cap")
    assert_refused(unknown, 404, "cap", "cup")
    for name in ("cap", "ab"):
        assert (await client.post("/tournament/cancel", json={"tournament_id": name})).status_code == 404
    await post(client, "/tournament/cancel", tournament_id="cup", reason="the wrong models")
    seen = await bracket(client)
    assert (seen["status"], seen["reason"]) == ("cancelled", "the wrong models")
    assert replica.machine.state.plans["cup"].status == "cancelled"
    late = {"tournament_id": "cup", "a": "g1", "b": "random", "game_id": "m1", "winner": "g1"}
    assert (await client.post("/tournament/result", json=late)).status_code == 409


async def test_a_test_of_two_players_says_who_is_stronger_and_by_how_much(
    client: httpx.AsyncClient, replica: MemoryReplica
) -> None:
    made = await post(
        client, "/abtest/create", test_id="ab", config=CONFIG, model_a="g2@gumbel-mcts:16", model_b="g2@gumbel-mcts:64"
    )
    assert (made["status"], made["games"], made["target_games"]) == ("running", 0, 1_000)
    assert made["elo_low"] < -300 < 300 < made["elo_high"]
    await post(client, "/abtest/result", test_id="ab", game_id="m0", winner="model_b")
    await post(client, "/abtest/result", test_id="ab", game_id="m1", wins_a=10, wins_b=48, draws=1)
    seen = (await client.get("/abtest/status")).json()
    assert (seen["wins_a"], seen["draws"], seen["wins_b"], seen["games"]) == (10, 1, 49, 60)
    assert seen["elo_low"] < seen["elo"] < seen["elo_high"] < 0
    assert (seen["status"], seen["winner"]) == ("running", "")
    bad = await client.post("/abtest/result", json={"test_id": "ab", "game_id": "m2", "winner": "side_b"})
    assert_refused(bad, 400, "model_a", "model_b", "draw", "side_b")
    replica.commit_commands(EndPlan("ab", "completed", winner=seen["b"], games=60))
    (listed,) = (await client.get("/abtest/list")).json()["tests"]
    assert (listed["status"], listed["winner"]) == ("completed", f"{DIGEST}@gumbel-mcts:64")
    assert "g2@gumbel-mcts:64" in listed["verdict"]


async def test_a_fixed_test_and_a_cancelled_one(client: httpx.AsyncClient) -> None:
    made = await post(
        client,
        "/abtest/create",
        test_id="ab",
        config=CONFIG,
        model_a="g2",
        model_b="random",
        fixed=True,
        target_games=40,
    )
    assert (made["fixed"], made["games"], made["target_games"], "40" in made["verdict"]) == (True, 0, 40, True)
    await post(client, "/abtest/cancel", test_id="ab", reason="enough")
    assert (await client.get("/abtest/status?test_id=ab")).json()["verdict"] == "enough"
    assert (await client.get("/abtest/status?test_id=cup")).status_code == 404


async def test_models_have_the_names_of_players_wherever_one_is_asked_for(
    client: httpx.AsyncClient, replica: MemoryReplica
) -> None:
    for n, (model, opponent) in enumerate(
        ((" g2", "champion"), (DIGEST[:6].upper(), "g1@gumbel-mcts:8"), (DIGEST, ""))
    ):
        await post(client, "/gauntlet/run", config=CONFIG, gauntlet_id=f"t{n}", model=model, opponent=opponent or None)
        spec = replica.machine.state.gauntlets[f"t{n}"].spec
        assert (spec.candidate, spec.opponent) == (DIGEST, f"{CHAMPION}@gumbel-mcts:8" if n == 1 else FIRST)
    for path in ("/models/promote", "/models/rollback", "/gauntlet/run"):
        reason = {} if "gauntlet" in path else {"reason": "a test"}
        refused = await post(client, path, 404, config=CONFIG, model="g12", **reason)
        assert_mentions(refused["detail"], CONFIG, "'g12'", "g2, g1")
    promoted = await post(client, "/models/promote", config=CONFIG, model="g2", reason="it is better")
    assert promoted["result"] == {"model": DIGEST, "previous": CHAMPION}
    back = await post(client, "/models/rollback", config=CONFIG, model=CHAMPION[:8], reason="it is not")
    assert back["result"] == {"model": CHAMPION, "previous": DIGEST}


async def test_rounds_are_refused_where_they_would_be_ignored(client: httpx.AsyncClient) -> None:
    refused = await post(client, "/tournament/start", 400, config=CONFIG, players="champion,g2", rounds=3)
    assert_mentions(refused["detail"], "swiss", "round-robin")
    await start(client, "champion,g2")


async def test_an_unknown_name_says_what_is_missing(client: httpx.AsyncClient, replica: MemoryReplica) -> None:
    replica.commit_commands(ChangeSetting("config/own", replica.machine.state.settings[f"config/{CONFIG}"].value))
    body = {"config": "own", "players": "champion,random"}
    assert_refused(await client.post("/tournament/start", json=body), 404, "own", "champion")
    await start(client, "g1,random", tournament_id="cup")
    assert_refused(await client.get("/abtest/status", params={"test_id": "cup"}), 404, "cup", "tournament")


OLD, NEW = ProjectVersion("a" * 64, commit="1a2b3c4d5e6f7081"), ProjectVersion("b" * 64, commit="9f8e7d6c5b4a3021")


@pytest.fixture
def project(replica: MemoryReplica) -> None:
    """Give the config a project program that can play against humans."""
    config = replica.machine.state.config(CONFIG)
    assert config is not None
    replica.commit_commands(
        change_setting("project/othello", ProjectVersions((OLD, NEW), selected=NEW.digest, before=OLD.digest)),
        change_setting("template/answer", Template(("{python}", "{tree}/answer.py", "{model}"), project="othello")),
        change_setting(f"config/{CONFIG}", msgspec.structs.replace(config, play=Stage("answer"))),
    )


@pytest.mark.usefixtures("project")
async def test_two_versions_of_the_code_are_compared_with_one_model(
    client: httpx.AsyncClient, replica: MemoryReplica
) -> None:
    made = await post(
        client, "/abtest/create", test_id="code", config=CONFIG, model_a="g2@version:1a2b", model_b="g2", fixed=True
    )
    assert (made["a"], made["b"]) == (f"{DIGEST}@version:{'a' * 12}", f"{DIGEST}@version:{'b' * 12}")
    assert [*made["names"].values()] == ["g2@version:1a2b3c4d5e", "g2@version:9f8e7d6c5b"]
    replica.commit_commands(*advance_match_plans(replica.machine.state))
    row = next(row.spec for row in replica.machine.state.work.values() if row.spec.gauntlet == "code")
    assert row.template == version_players.TEMPLATE
    assert replica.machine.state.template(row.template) == version_players.build_version_match_job_template()
    assert [given.digest for given in row.inputs] == [DIGEST, DIGEST]
    assert row.params["players"] == "2"
    assert "engine" not in row.params


@pytest.mark.usefixtures("project")
@pytest.mark.parametrize(
    ("other", "status", "value"),
    [
        ("random", 400, "random"),
        ("g2@gumbel-mcts:8", 400, "g2@gumbel-mcts:8"),
        ("g1@version:77", 404, "77"),
    ],
)
async def test_code_version_can_only_play_other_code_versions(
    client: httpx.AsyncClient, other: str, status: int, value: str
) -> None:
    words = {"model_a": "g2@version:previous", "model_b": other}
    refused = await post(client, "/abtest/create", status, test_id="code", config=CONFIG, **words)
    assert value in refused["detail"]


async def test_a_config_without_a_program_to_play_against_has_no_players_by_version(client: httpx.AsyncClient) -> None:
    words = {"model_a": "g2@version:1a2b", "model_b": "g2"}
    refused = await post(client, "/abtest/create", 400, test_id="code", config=CONFIG, **words)
    assert_mentions(refused["detail"], CONFIG, "[play]")


@pytest.mark.usefixtures("project")
async def test_a_version_of_the_code_is_no_opponent_in_a_test_that_promotes(client: httpx.AsyncClient) -> None:
    refused = await post(client, "/gauntlet/run", 400, config=CONFIG, model="g2", opponent="g2@version:1a2b")
    assert_mentions(refused["detail"], "version:1a2b", "tests start")


@pytest.mark.parametrize(
    ("players", "requested", "planned"), [(2, 9, 10), (3, 9, 12), (3, 12, 12), (3, 10**6, 999_996)]
)
async def test_a_test_is_planned_in_whole_groups_of_games(
    client: httpx.AsyncClient, replica: MemoryReplica, players: int, requested: int, planned: int
) -> None:
    config = msgspec.structs.replace(replica.machine.state.configs()[CONFIG], players=players)
    replica.commit_commands(change_setting("config/other", config))
    request = {"config": "other", "model_a": "random", "model_b": "heuristic", "target_games": requested}
    assert (await post(client, "/abtest/create", **request))["target_games"] == planned

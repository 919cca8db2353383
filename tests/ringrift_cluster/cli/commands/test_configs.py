"""The `configs` commands, through the API and the client."""

from __future__ import annotations

import json
import re

import pytest
from msgspec.structs import replace

from ringrift_cluster.client import Client, Conflict
from ringrift_cluster.diagnostics.gate_limits import build_low_gating_game_limit_warning
from ringrift_cluster.operations.configs import config_changes
from statemachine.commands.branches import BranchSpec, StartBranches
from statemachine.commands.configs import LimitKind, PauseConfigAtLimit
from statemachine.settings import Machine
from statemachine.settings.game_configs import GameConfig, Gate, Selfplay, Stage, Training
from statemachine.settings.templates import Template
from statemachine.types import Needs
from tests.support.messages import mentions
from tests.support.state_machine import change_setting, define_template, join_node

CONFIG = GameConfig(
    initial=Stage("run"),
    selfplay=Selfplay(Stage("run", {"simulations": "16"})),
    training=Training(
        Stage("gpu", {"epochs": "3", "steps": "100", "lr": "0.1"}), params_by_games={1_000: {"lr": "0.01"}}
    ),
    gate=Gate(Stage("run", {"simulations": "8"})),
)
MANIFEST = """configs = ["g"]
[evaluation]
run = "python match.py {a} {b} {depth} {threads}"
params = { depth = %d, threads = %d }
summary = '(?P<wins>\\d+) (?P<losses>\\d+) (?P<draws>\\d+)'
"""


@pytest.fixture
def state(voter):
    voter.commit_commands(
        define_template("run"),
        define_template("gpu", needs=Needs(gpus=1)),
        change_setting("config/othello", CONFIG),
    )
    return voter.machine.state


def set_values(cli, *values, config="othello"):
    result = json.loads(cli("configs", "set", config, *values, "--json"))
    return {value["path"]: (value["old"], value["new"]) for value in result["values"]}


@pytest.mark.usefixtures("state")
def test_get_prints_one_value_of_a_config_or_its_copy(cli):
    cli("configs", "copy", "othello", "othello-b", "epochs=7")
    cli("configs", "copy", "othello", "othello-b", code=1)
    assert cli("configs", "get", "othello", "epochs") == "3\n"
    assert cli("configs", "get", "othello-b", "training.epochs") == "7\n"
    assert cli("configs", "get", "othello", "lr") == "0.1\n"
    assert cli("configs", "get", "othello", "pause_after") == "none\n"
    assert json.loads(cli("configs", "get", "othello", "evaluation.simulations", "--json"))["value"] == "8"
    assert "selfplay.simulations" in cli("configs", "get", "othello", "simulations", code=2)
    assert "epochs" in cli("configs", "get", "othello", "epoch", code=5)
    assert "epochs" in cli("configs", "get", "othello")


def list_limits(cli):
    (row,) = json.loads(cli("configs", "list", "--json"))["configs"]
    return {limit["kind"]: limit["amount"] for limit in row["limits"]}


def test_short_names_find_parameters_and_fields(cli, state):
    assert set_values(cli, "epochs=5", "evaluation.simulations=4", "training.ram_bytes=8GiB", "games-between=2e3") == {
        "training.stage.params.epochs": ("3", "5"),
        "gate.stage.params.simulations": ("8", "4"),
        "training.stage.needs.ram_bytes": ("0", "8GiB"),
        "training.games_between": ("1000", "2000"),
    }
    set_values(cli, "steps=7", "baselines=random,greedy")
    config = state.config("othello")
    assert config.training.stage.params == {"epochs": "5", "steps": "7", "lr": "0.1"}
    assert config.training.stage.needs == Needs(gpus=1, ram_bytes=8 << 30)
    assert config.gate.baselines == ("random", "greedy")


def test_a_value_replaces_the_schedule_that_would_override_it(cli, state):
    assert set_values(cli, "lr=0.5")["training.params_by_games.1000.lr"] == ("0.01", None)


def read_parameters(cli):
    view = json.loads(cli("configs", "show", "othello", "--json"))["config"]
    return {parameter["name"]: parameter for parameter in view["parameters"]}


@pytest.mark.usefixtures("state")
def test_get_and_show_print_the_values_of_schedules(cli, voter):
    training = Training(
        Stage("train", {"steps": "100"}),
        steps_per_thousand_games=77,
        params_by_games={0: {"learning_rate": "0.25"}, 1_000: {"learning_rate": "0.125"}},
    )
    voter.commit_commands(
        change_setting("template/train", Template(("train", "{steps}", "{learning_rate}"))),
        change_setting("config/othello", replace(CONFIG, training=training)),
    )
    assert cli("configs", "get", "othello", "learning_rate") == "0.25\n"
    assert cli("configs", "get", "othello", "steps") == "77\n"
    assert "77" in re.search(r"^steps .*", cli("configs", "show", "othello"), re.MULTILINE)[0]
    set_values(cli, "learning_rate=0.5", "steps=9")
    assert cli("configs", "get", "othello", "learning_rate") == "0.5\n"
    assert not any(parameter["scheduled_text"] for parameter in read_parameters(cli).values())


@pytest.mark.usefixtures("state")
def test_only_the_changed_requirement_is_marked_as_set(cli, voter):
    voter.commit_commands(replace(change_setting("config/othello", replace(CONFIG, weight=7)), by="adopt"))
    set_values(cli, "training.ram_bytes=8GiB")
    assert [name for name, entry in read_parameters(cli).items() if entry["is_overridden"]] == ["training.ram_bytes"]


@pytest.mark.usefixtures("state")
def test_a_requirement_that_is_set_back_to_the_value_of_its_template_stays_marked(cli, voter):
    voter.commit_commands(replace(change_setting("config/othello", replace(CONFIG, weight=7)), by="adopt"))
    set_values(cli, "selfplay.gpus=1")
    set_values(cli, "selfplay.gpus=0")
    marked_paths = {entry["path"] for entry in read_parameters(cli).values() if entry["is_overridden"]}
    assert marked_paths == {f"selfplay.stage.needs.{field}" for field in Needs.__struct_fields__}


@pytest.mark.usefixtures("state")
def test_show_names_the_original_of_a_copy_or_a_branch_once(cli, voter):
    voter.commit_commands(
        change_setting("config/othello", replace(CONFIG, show=Stage("run"), play=Stage("run"))),
        StartBranches((BranchSpec("othello.b", "othello", "b", anew=True),)),
    )
    cli("configs", "copy", "othello", "long")
    for key in ("long", "othello.b"):
        assert cli("configs", "show", key).split().count("othello") == 1
        assert cli("configs", "show", key, "-o", "wide").count(".params.config") >= 6
    set_values(cli, "training.config=small", config="long")
    assert mentions(cli("configs", "show", "long"), "training.stage.params.config small")


@pytest.mark.parametrize("key", ["othello", "othello.follower", "othello.own"])
def test_the_advice_for_a_low_game_limit_changes_the_limit_in_effect(cli, state, voter, key):
    config = replace(CONFIG, gate=replace(CONFIG.gate, floor_games=2, cap_games=2))
    voter.commit_commands(
        change_setting("config/othello", config),
        StartBranches((BranchSpec("othello.follower", "othello", "follower", anew=True),)),
        StartBranches((BranchSpec("othello.own", "othello", "own", changes={"gate.cap_games": "4"}, anew=True),)),
    )
    warning = build_low_gating_game_limit_warning(state, key, state.config(key))
    words = warning.split("`")[-2].replace("=N", "=500").replace("NEW_NAME", "again").split()
    if key == "othello.own":
        # A branch that changes the stage `initial` can start without a champion.
        cli(*words[1:], "initial.priority=1")
        key = "othello.again"
    else:
        assert words[1:3] == ["configs", "set"]
        cli(*words[1:])
    assert voter.machine.state.config(key).gate.cap_games == 500


def test_the_word_default_is_a_value_only_of_a_parameter_that_holds_text(cli, state, voter):
    template = Template(("train", "{mode}", "{depth}"), defaults={"mode": "fast", "depth": "2"})
    voter.commit_commands(change_setting("template/gpu", template))
    for path in ("training.stage.params.epochs", "training.stage.params.depth", "training.params_by_games.1000.lr"):
        assert path in cli("configs", "set", "othello", f"{path}=default", code=1)
        assert path in cli("branch", "start", "othello", "b", f"{path}=default", code=1)
        assert path in cli("settings", "change", "config/othello", f"{path}=default", code=2)
    assert (state.config("othello"), state.branches) == (CONFIG, {})
    assert json.loads(cli("configs", "set", "othello", "mode=default", "--json"))["warnings"]
    assert state.config("othello").training.stage.params["mode"] == "default"


@pytest.mark.parametrize(
    ("value", "names"),
    [
        ("simulations=1", "selfplay.simulations gate.simulations"),
        ("epoch=1", "epochs"),
        ("players=3", "players"),
        ("weight=heavy", "weight"),
        ("training.epochs=6", "training.stage.params.epochs"),
        ("training.template=missing", "missing"),
        ("pause_after=8", "pause_after 8h"),
        ("pause_after_generations=1.5", "pause_after_generations"),
        ("pause_after_cost=5", "machine/gpu-1"),
    ],
)
def test_a_refused_value_changes_nothing(cli, state, value, names):
    assert mentions(cli("configs", "set", "othello", "epochs=5", value, code=1), names)
    assert (state.config("othello"), state.config_controls) == (CONFIG, {})


def test_every_listed_parameter_can_be_set_to_its_displayed_value(url, state):
    with Client(url) as client:
        parameters = client.config("othello").parameters
        for start in range(0, len(parameters), 64):
            values = {parameter.name: parameter.text for parameter in parameters[start : start + 64]}
            result = client.config_set(
                "othello", {name: text for name, text in values.items() if not name.endswith("lr")}
            )
            assert not result.changed


def test_a_concurrent_change_is_preserved(url, state, voter, monkeypatch):
    prepare_change = config_changes.prepare_change
    rival_changes = [change_setting("config/othello", replace(CONFIG, weight=99))]

    def prepare_and_lose_race(state, body):
        change = prepare_change(state, body)
        if rival_changes:
            voter.commit_commands(rival_changes.pop())
        return change

    monkeypatch.setattr(config_changes, "prepare_change", prepare_and_lose_race)
    with Client(url) as client:
        client.config_set("othello", {"epochs": 5})
        with pytest.raises(Conflict):
            client.config_set("othello", {"epochs": 6}, expected_version=1)
    config = state.config("othello")
    assert (config.weight, config.training.stage.params["epochs"]) == (99, "5")


def test_pause_and_resume_affect_only_the_named_config(cli, state):
    cli("pause", "", code=1)
    cli("pause", "--after", "1h", code=2)
    cli("pause", "othello", "--reason", "lunch")
    assert (state.paused_configs, state.cluster.paused) == ({"othello"}, False)
    assert mentions(cli("configs", "show", "othello"), "lunch epochs selfplay")
    assert mentions(cli("resume"), "othello")
    set_values(cli, "epochs=5")
    cli("configs", "resume", "othello")
    assert state.config("othello").enabled
    set_values(cli, "enabled=false")
    cli("resume", "othello")
    assert state.config("othello").enabled


def test_a_branch_is_controlled_through_its_parent(cli, state, voter):
    voter.commit_commands(StartBranches((BranchSpec("othello.b", "othello", "b", anew=True),)))
    cli("configs", "pause", "othello.b", code=1)
    cli("configs", "pause", "othelo", code=5)
    cli("configs", "pause", "othello")
    assert json.loads(cli("configs", "show", "othello.b", "--json"))["config"]["paused"]


def test_resume_removes_only_the_limit_that_was_reached(cli, state, voter):
    voter.commit_commands(join_node("priced"), change_setting("machine/priced", Machine(cents=100)))
    assert mentions(cli("pause", "othello", "--after", "1ms", "--after-cost", "2.50"), "gpu-1")
    assert list_limits(cli) == {"duration": 1, "cost": 250}
    voter.advance_time(10)
    voter.commit_commands(PauseConfigAtLimit("othello", LimitKind.DURATION))
    cli("resume", "othello", "--pause-after-generations", "3")
    assert list_limits(cli) == {"generations": 3, "cost": 250}
    assert set_values(cli, "pause_after_cost=none") == {"pause_after_cost": ("2.50", None)}


def test_a_copy_plays_the_same_game_and_never_replaces_a_config(cli, state):
    cli("configs", "create", "long", "--from", "othello", "epochs=9", "pause_after=8h")
    cli("configs", "create", "long", "--from", "othello", code=1)
    cli("configs", "create", "other", code=2)
    params = state.config("long").training.stage.params
    assert (params["epochs"], params["config"]) == ("9", "othello")
    assert state.config_controls["long"].limits[0].amount == 8 * 3_600_000


def test_a_project_update_warns_of_an_edit_that_a_set_value_overrides(cli, tmp_path):
    project = tmp_path / "project"
    project.mkdir()
    (project / "ringrift.toml").write_text(MANIFEST % (1, 1))
    cli("projects", "add", str(project), "--no-try")
    set_values(cli, "depth=91", config="g")
    (project / "ringrift.toml").write_text(MANIFEST % (27, 1))
    output = cli("projects", "update", str(project), "--no-try")
    assert mentions(output.rpartition("warning:")[2], "gate.stage.params.depth 91 27 --reset")


@pytest.mark.system
def test_a_project_update_keeps_a_set_value_and_applies_the_others(cli, voter, tmp_path):
    project = tmp_path / "project"
    project.mkdir()

    def register(command, depth, threads, *options):
        (project / "ringrift.toml").write_text(MANIFEST % (depth, threads))
        cli("projects", command, str(project), "--no-try", *options)
        return voter.machine.state.config("g").gate.stage.params

    register("add", 1, 1)
    set_values(cli, "depth=9", config="g")
    assert register("update", 2, 2) == {"depth": "9", "threads": "2"}
    assert register("update", 3, 3) == {"depth": "9", "threads": "3"}
    assert register("add", 4, 4, "--reset") == {"depth": "4", "threads": "4"}
    assert register("update", 5, 5) == {"depth": "5", "threads": "5"}
    # A reset also ends an override that equals the project's value, now or after a later update.
    assert register("update", 9, 5) == {"depth": "9", "threads": "5"}
    assert register("update", 5, 5) == {"depth": "5", "threads": "5"}
    set_values(cli, "threads=5", config="g")
    assert register("add", 5, 5, "--reset", "--dry-run") == {"depth": "5", "threads": "5"}
    assert register("update", 5, 7) == {"depth": "5", "threads": "5"}
    assert register("add", 5, 5, "--reset") == {"depth": "5", "threads": "5"}
    assert register("update", 5, 7) == {"depth": "5", "threads": "7"}
    cli("settings", "change", "config/g", "weight=1")
    set_values(cli, "depth=9", config="g")
    assert register("update", 6, 6) == {"depth": "9", "threads": "7"}
    # A reset also applies after `settings change`, whether that has hidden an override or has been undone.
    register("add", 6, 6, "--reset")
    set_values(cli, "depth=1", config="g")
    cli("settings", "change", "config/g", "gate.stage.params.depth=2")
    register("add", 6, 6, "--reset")
    register("update", 1, 6)
    assert register("update", 3, 6) == {"depth": "3", "threads": "6"}
    cli("settings", "change", "config/g", "gate.stage.params.depth=4")
    cli("settings", "change", "config/g", "gate.stage.params.depth=3")
    register("add", 3, 6, "--reset")
    assert register("update", 8, 6) == {"depth": "8", "threads": "6"}

"""Every command checks and resolves the parameters of the built-in programs in the same way."""

from __future__ import annotations

import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from executors.game_rules.trial_reports import TrialReport
from ringrift_cluster.api.app import create_app
from ringrift_cluster.cli.app import app
from ringrift_cluster.cli.core.exit_codes import EXIT_REFUSED, EXIT_USAGE
from ringrift_cluster.extensions.learner import game_trials
from statemachine.commands.cluster import ChangeSetting
from statemachine.commands.peers import JoinPeer, RecordHeartbeats
from statemachine.feature_levels import SUPPORTED_FEATURE_LEVEL
from statemachine.settings.game_configs import GameConfig
from statemachine.types import Beat, PeerFacts
from tests.ringrift_cluster.cli.calls import runner
from tests.ringrift_cluster.extensions.learner.stored_settings import STORE_OLD_CONFIG
from tests.support.fake_voters import FakeVoter, build_services
from tests.support.http_server import serve_app

HEX = ("--openspiel", "hex(board_size=3)")


class Cluster:
    def __init__(self, voter: FakeVoter, url: str) -> None:
        self.voter = voter
        self.url = url

    def run(self, *words: str) -> Any:
        result = runner.invoke(app, [*words, "--json"], env={"RINGRIFT_API": self.url})
        assert result.exit_code == 0, f"{result.output} {result.exception}"
        return json.loads(result.stdout)

    def read_output(self, command: str) -> str:
        result = runner.invoke(app, command.split(), env={"RINGRIFT_API": self.url})
        assert result.exit_code == 0, f"{result.output} {result.exception}"
        return result.output

    def expect_refusal(self, *words: str) -> str:
        state = self.voter.machine.state
        before = (dict(state.settings), len(state.work), len(state.branches), len(state.plans))
        result = runner.invoke(app, list(words), env={"RINGRIFT_API": self.url})
        assert result.exit_code in (EXIT_REFUSED, EXIT_USAGE), f"{result.output} {result.exception}"
        assert (dict(state.settings), len(state.work), len(state.branches), len(state.plans)) == before
        return result.output

    def get_config(self, name: str = "hex") -> GameConfig:
        return self.voter.machine.state.configs()[name]


@pytest.fixture
def cluster(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Cluster]:
    monkeypatch.setattr(game_trials, "read_openspiel_board", lambda rules: TrialReport())  # It starts a process.
    voter = FakeVoter("a", tmp_path)
    facts = PeerFacts(cpu_slots=2, ram_bytes=32 << 30, feature_level=SUPPORTED_FEATURE_LEVEL)
    voter.commit_commands(JoinPeer("worker", 1, "boot", "follower", "http://127.0.0.1:1", facts))
    with serve_app(create_app(build_services(voter, {"a": "http://127.0.0.1:1"}))) as url:
        made = Cluster(voter, url)
        made.run("configs", "create", "hex", *HEX)
        yield made


@pytest.mark.system
def test_every_command_refuses_a_value_that_the_program_would_refuse(cluster: Cluster) -> None:
    for text in ("0", "-8", "10000", "8.5", "many", ""):
        assert "4,096" in cluster.expect_refusal("configs", "set", "hex", f"selfplay.simulations={text}")
    for text in ("nan", "-0.1", ""):
        cluster.expect_refusal("configs", "set", "hex", f"learning_rate={text}")
    commands = (
        "configs create other --openspiel hex simulations=0",
        "configs copy hex other simulations=0",
        "branch start hex deep channels=16 simulations=0",
        "settings change config/hex selfplay.stage.params.simulations=0",
        "settings change template/openspiel-selfplay defaults.simulations=0",
        "work add selfplay --config hex --template openspiel-selfplay --param simulations=0 --param openspiel=hex",
        "tests start hex random heuristic --param simulations=0",
    )
    for command in commands:
        assert "4,096" in cluster.expect_refusal(*command.split()), command


def test_another_spelling_of_a_number_is_stored_as_the_program_reads_it(cluster: Cluster) -> None:
    cluster.run("configs", "set", "hex", "selfplay.simulations=1e3", "batch_size=32.0", "weight_decay=0,1")
    config = cluster.get_config()
    assert config.selfplay.stage.params["simulations"] == "1000"
    assert (config.training.stage.params["batch_size"], config.training.stage.params["weight_decay"]) == ("32", "0.1")


def test_work_and_tests_accept_the_same_spellings_as_a_config(cluster: Cluster) -> None:
    state = cluster.voter.machine.state
    work = "work add selfplay --config hex --template openspiel-selfplay --param simulations=1e3 --param openspiel=hex"
    cluster.run(*work.split())
    cluster.run("tests", "start", "hex", "random", "heuristic", "--param", "simulations=1e3")
    assert [item.spec.params["simulations"] for item in state.work.values()] == ["1000"]
    assert [plan.conditions.params["simulations"] for plan in state.plans.values()] == ["1000"]


@pytest.mark.parametrize("command", ["tests", "tournament"])
def test_a_test_refuses_a_value_that_no_player_reads(cluster: Cluster, command: str) -> None:
    test = f"{command} start hex random heuristic --param temperature=1"
    assert "champion@policy-only" in cluster.expect_refusal(*test.split())
    cluster.run("configs", "set", "hex", "gate.engine=policy-only")
    cluster.run(*test.split())
    assert [plan.conditions.params["temperature"] for plan in cluster.voter.machine.state.plans.values()] == ["1"]


def test_only_the_number_of_games_can_be_left_to_the_cluster(cluster: Cluster) -> None:
    work = (
        "work",
        "add",
        "selfplay",
        "--config",
        "hex",
        "--template",
        "openspiel-selfplay",
        "--param",
        "openspiel=hex",
    )
    cluster.expect_refusal(*work, "--param", "simulations=auto")
    cluster.run(*work, "--param", "games=auto")
    assert [item.spec.params["games"] for item in cluster.voter.machine.state.work.values()] == ["auto"]


def test_an_invalid_value_of_an_earlier_release_does_not_prevent_other_changes(cluster: Cluster) -> None:
    stored = cluster.voter.machine.state.settings["config/hex"].value
    cluster.voter.commit_commands(ChangeSetting("config/hex", stored.replace('"simulations":"8"', '"simulations":"0"')))
    cluster.run("configs", "set", "hex", "weight=5")
    assert (cluster.get_config().weight, cluster.get_config().selfplay.stage.params["simulations"]) == (5, "0")


@pytest.mark.system
@pytest.mark.parametrize("options", [(), ("--gpu",)])
@pytest.mark.parametrize("simulations", ["12", "32"])
def test_simulations_gives_the_same_search_in_every_command(
    cluster: Cluster, options: tuple[str, ...], simulations: str
) -> None:
    cluster.run("configs", "create", "option", *HEX, *options, "--simulations", simulations)
    cluster.run("configs", "create", "value", *HEX, *options, f"simulations={simulations}")
    cluster.run("configs", "create", "later", *HEX, *options)
    cluster.run("branch", "start", "later", "b", "channels=16", f"simulations={simulations}")
    branch_params = cluster.get_config("later.b").selfplay.stage.params
    cluster.run("configs", "set", "later", f"simulations={simulations}")
    expected = {"simulations": simulations, "considered": str(int(simulations) // 2)}
    for name in ("option", "value", "later"):
        assert {key: cluster.run("configs", "get", name, key)["value"] for key in expected} == expected
    assert {key: branch_params.get(key, "16") for key in expected} == expected
    assert cluster.get_config("option") == cluster.get_config("value")


def test_a_value_that_a_user_has_chosen_does_not_follow_simulations(cluster: Cluster) -> None:
    cluster.run("configs", "set", "hex", "considered=7")
    cluster.run("configs", "set", "hex", "simulations=32")
    assert cluster.get_config().selfplay.stage.params["considered"] == "7"


def test_a_value_must_agree_with_the_option_of_the_same_size(cluster: Cluster) -> None:
    command = ("configs", "create", "other", *HEX, "--channels", "16")
    cluster.expect_refusal(*command, "channels=8")
    cluster.run(*command, "channels=16")
    assert cluster.get_config("other").initial.params["channels"] == "16"


@pytest.mark.parametrize("command", ["configs set hex", "branch start hex other channels=16"])
@pytest.mark.parametrize(
    "values",
    [
        "gate.engine=foo",
        "gate.engine=gumbel-mcts:0",
        "gate.harness=gumbel-mcts:0",
        "lines=on",
        "selfplay.games_per_job=2000000",
        "simulations=16 selfplay.simulations=32",
    ],
)
def test_configs_and_branches_refuse_the_same_values(cluster: Cluster, command: str, values: str) -> None:
    cluster.expect_refusal(*command.split(), *values.split())


@pytest.mark.parametrize(("harness", "engine"), [("gumbel-mcts:64", "gumbel-mcts:64"), ("my-label", "gumbel-mcts")])
def test_the_gate_plays_with_the_engine_that_its_harness_names(cluster: Cluster, harness: str, engine: str) -> None:
    cluster.run("configs", "set", "hex", f"gate.harness={harness}")
    assert cluster.get_config().gate.stage.params["engine"] == engine


def test_only_a_new_config_gets_the_current_recipe(cluster: Cluster) -> None:
    cluster.voter.commit_commands(STORE_OLD_CONFIG)
    names = ("score_span", "policy_temperature", "window_growth_percent", "learning_rate")
    entries = {key: [cluster.run("configs", "get", key, name) for name in names] for key in ("old", "hex")}
    recipes = {key: [entry["scheduled_text"] or entry["text"] for entry in entries[key]] for key in entries}
    assert recipes == {"old": ["0", "2", "50", "0.004"], "hex": ["8", "1.4", "25", "0.003"]}


def test_steps_means_the_parameter_of_the_trainer_in_a_branch(cluster: Cluster) -> None:
    cluster.run("branch", "start", "hex", "short", "channels=16", "steps=10")
    assert cluster.get_config("hex.short").training.stage.params["steps"] == "10"


def test_a_parameter_that_the_template_lacks_is_refused_with_its_option(cluster: Cluster) -> None:
    assert "--temperature" in cluster.expect_refusal("configs", "set", "hex", "selfplay.temperature=1")


@pytest.mark.parametrize(
    ("command", "config"),
    [
        ("configs set hex", "hex"),
        ("configs copy hex other", "other"),
        (f"configs create other {' '.join(HEX)}", "other"),
        ("branch start hex other channels=16", "hex.other"),
    ],
)
def test_a_parameter_that_the_engine_does_not_read_is_refused(cluster: Cluster, command: str, config: str) -> None:
    cluster.expect_refusal(*command.split(), "temperature=2")
    cluster.expect_refusal(*command.split(), "selfplay.engine=policy-only", "considered=7")
    cluster.read_output(f"{command} temperature=2 gate.engine=policy-only")
    assert cluster.get_config(config).gate.stage.params["temperature"] == "2"


def test_a_whole_setting_is_checked_only_where_it_changes(cluster: Cluster) -> None:
    cluster.expect_refusal("settings", "change", "config/hex", "gate.stage.params.temperature=2")
    cluster.run("configs", "set", "hex", "gate.engine=policy-only", "temperature=2")
    cluster.run("settings", "change", "config/hex", "gate.stage.params.engine=gumbel-mcts")
    cluster.run("settings", "change", "config/hex", "weight=3")


def test_each_parameter_of_the_learner_is_shown_with_its_meaning(cluster: Cluster) -> None:
    parameters = cluster.run("configs", "show", "hex")["config"]["parameters"]
    unexplained = [entry for entry in parameters if entry["is_job_parameter"] and not entry["meaning"]]
    assert {entry["path"].rpartition(".")[2] for entry in unexplained} == {"openspiel"}


def test_a_requirement_that_no_node_meets_gets_a_warning(cluster: Cluster) -> None:
    assert len(cluster.run("configs", "set", "hex", "training.gpus=1")["warnings"]) == 1
    assert cluster.run("configs", "set", "hex", "training.gpus=0")["warnings"] == []


def test_a_node_without_the_extra_is_named_with_the_command_that_installs_it(cluster: Cluster) -> None:
    assert cluster.run("configs", "create", "first", *HEX)["warnings"] == []
    cluster.voter.commit_commands(RecordHeartbeats((Beat("worker", 1, missing_libraries=("numpy",)),)))
    (warning,) = cluster.run("configs", "create", "second", *HEX)["warnings"]
    assert "fleet install worker --extra openspiel" in warning


@pytest.mark.parametrize(("option", "amount"), [("--after-generations", "3"), ("--after", "1h"), ("--after-cost", "5")])
def test_a_limit_of_zero_removes_the_limit_with_a_warning(cluster: Cluster, option: str, amount: str) -> None:
    cluster.run("settings", "change", "machine/worker", "price_per_hour=1")
    assert cluster.run("pause", "hex", option, amount)["config"]["limits"]
    assert "warning" in cluster.read_output(f"pause hex {option} 0")
    view = cluster.run("configs", "show", "hex")["config"]
    assert not view["limits"]
    assert not view["paused"]


def test_a_script_can_set_each_automatic_size_to_the_value_that_it_reads(cluster: Cluster) -> None:
    parameters = cluster.run("configs", "show", "hex")["config"]["parameters"]
    paths = [entry["path"] for entry in parameters if entry["automatic_text"]]
    texts = {path: cluster.read_output(f"configs get hex {path}").strip() for path in paths}
    assert int(texts["selfplay.stock"]) == cluster.get_config().selfplay.stock
    cluster.run("configs", "set", "hex", *(f"{path}={text}" for path, text in texts.items()))


def test_a_feature_level_that_is_already_reached_prints_the_actual_level(cluster: Cluster) -> None:
    assert str(SUPPORTED_FEATURE_LEVEL) in cluster.read_output(f"cluster feature-level {SUPPORTED_FEATURE_LEVEL - 1}")

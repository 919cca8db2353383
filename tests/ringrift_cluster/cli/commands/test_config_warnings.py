"""Values of a config that have no effect, and games with known defects, are reported instead of shown as fact."""

from __future__ import annotations

import json
import re
import shlex
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
from click.testing import CliRunner
from msgspec.structs import replace

from ringrift_cluster.api.app import create_app
from ringrift_cluster.cli.app import app
from ringrift_cluster.cli.core.exit_codes import EXIT_REFUSED
from ringrift_cluster.operations.configs.config_warnings import list_config_warnings
from tests.support.extensions import collect_all_alerts
from tests.support.fake_voters import FakeVoter, build_services
from tests.support.fleet import Fleet
from tests.support.http_server import serve_app

GAME = "connect4_2p"
CHANNELS = "initial.params.channels"
Cli = Callable[..., str]


@pytest.fixture
def fleet() -> Fleet:
    """Return a fleet whose champion descends from a first model with 32 channels and 5 blocks."""
    fleet = Fleet(peers=4)
    while GAME not in fleet.state.index.champions or not fleet.state.models[fleet.state.index.champions[GAME]].parent:
        fleet.run_round()
    return fleet


@pytest.fixture
def cli(fleet: Fleet, tmp_path: Path) -> Iterator[Cli]:
    voter = FakeVoter("a", tmp_path)
    voter.adopt(fleet.machine)
    with serve_app(create_app(build_services(voter, {"a": "http://127.0.0.1:1"}))) as url:

        def run(*words: str, code: int = 0) -> str:
            result = CliRunner().invoke(app, words, env={"RINGRIFT_API": url})
            assert result.exit_code == code, result.output
            return result.output

        yield run


def list_suggested_commands(text: str) -> list[list[str]]:
    return [
        shlex.split(command)
        for command in re.findall(r"`ringrift-node ((?:branch start|configs set|settings change) .*?)`", text)
    ]


@pytest.mark.system
def test_a_late_change_of_the_network_leads_to_a_branch_with_a_true_control(cli: Cli, fleet: Fleet) -> None:
    for command in (("configs", "set", GAME), ("settings", "change", f"config/{GAME}")):
        assert len(json.loads(cli(*command, f"{CHANNELS}=64", "--json"))["warnings"]) == 1
        assert not json.loads(cli(*command, f"{CHANNELS}=32", "weight=7", "--json")).get("warnings")
    (branch_command,) = list_suggested_commands(cli("settings", "change", f"config/{GAME}", f"{CHANNELS}=128"))
    cli("configs", "set", GAME, "blocks=9")

    assert re.search(r"channels +32 \(128 ", cli("configs", "show", GAME))
    assert cli("configs", "get", GAME, "channels").split() == ["32"]
    cli("branch", "start", GAME, "same", f"{CHANNELS}=32", "blocks=5", code=EXIT_REFUSED)
    cli(*branch_command)
    (branch,) = json.loads(cli("branch", "show", GAME, "--json"))["branches"]
    differences = {tuple(entry.values()) for run in branch["runs"] for entry in run["differences"]}
    assert differences == {(CHANNELS, "128", "32"), ("initial.params.blocks", "9", "5")}
    control = fleet.state.config(f"{GAME}.NAME-control").initial.params
    assert (control["channels"], control["blocks"]) == ("32", "5")

    while f"{GAME}.NAME" not in fleet.state.index.champions:
        fleet.run_round()
    cli("branch", "promote", GAME, "NAME")
    assert cli("configs", "get", GAME, "channels").split() == ["128"]
    assert re.search(r"channels +128 +32\b", cli("branch", "show", GAME))


def test_without_a_record_of_the_first_model_the_advice_still_works(cli: Cli, fleet: Fleet) -> None:
    fleet.state.derivations.clear()
    commands = list_suggested_commands(cli("configs", "set", GAME, "channels=128"))
    parameter = json.loads(cli("configs", "get", GAME, "channels", "--json"))
    assert (parameter["is_fixed"], parameter["first_model_text"]) == (True, None)
    assert re.search(r"channels +128 \(", cli("configs", "show", GAME))
    for command in commands:
        cli(*command)
    runs = (f"{GAME}.NAME", f"{GAME}.NAME-control")
    assert [fleet.state.config(run).initial.params["channels"] for run in runs] == ["128", "32"]


def test_a_change_has_an_effect_only_until_the_first_model_is_queued() -> None:
    fleet = Fleet(peers=0)
    config = fleet.state.config(GAME)
    wider = replace(config, initial=replace(config.initial, params={**config.initial.params, "channels": "64"}))
    assert not list_config_warnings(fleet.state, GAME, wider)
    fleet.run_round()
    assert list_config_warnings(fleet.state, GAME, wider)


def test_a_config_of_a_defective_game_has_warnings_and_an_alert_while_it_trains(cli: Cli, fleet: Fleet) -> None:
    def count_alerts() -> int:
        return sum(alarm.count for alarm in collect_all_alerts(fleet.state) if alarm.kind == "defective_game")

    assert count_alerts() == 0
    setting = json.loads(cli("settings", "show", f"config/{GAME}", "--json"))["value"]
    setting["selfplay"]["stage"]["params"]["openspiel"] = "misere(game=quoridor(players=3))"
    (warning,) = json.loads(cli("settings", "set", "config/maze", json.dumps(setting), "--json"))["warnings"]
    assert warning in cli("configs", "show", "maze")
    assert warning in cli("configs", "copy", "maze", "copy")
    assert count_alerts() == 2
    cli("pause", "maze")
    assert count_alerts() == 1

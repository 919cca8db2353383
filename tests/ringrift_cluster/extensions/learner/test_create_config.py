"""`ringrift-node configs create` against an in-process server."""

from __future__ import annotations

import json
from pathlib import Path

import pytest
from click.testing import CliRunner, Result

from executors.jobs import templates
from ringrift_cluster.api.app import create_app
from ringrift_cluster.cli.app import app
from ringrift_cluster.cli.core.exit_codes import EXIT_REFUSED, EXIT_USAGE
from ringrift_cluster.client import Client
from ringrift_cluster.protocol.decoding import decode_setting
from tests.ringrift_cluster.extensions.learner.stored_settings import STORE_OLD_CONFIG, STORE_OLD_TEMPLATES
from tests.support.fake_voters import FakeVoter, build_services
from tests.support.http_server import serve_app

HEX = ("--openspiel", "hex( board_size = 3 )")


@pytest.mark.system
@pytest.mark.parametrize("options", [(), ("--gpu", "--blocks", "0")])
def test_a_game_is_created_once_and_bad_input_changes_nothing(tmp_path: Path, options: tuple[str, ...]) -> None:
    voter = FakeVoter("a", tmp_path)
    with serve_app(create_app(build_services(voter, {"a": "http://127.0.0.1:1"}))) as url, Client(url) as client:

        def create(*words: str, code: int = 0) -> str:
            result = CliRunner().invoke(app, ["configs", "create", *words, *options], env={"RINGRIFT_API": url})
            assert result.exit_code == code, result.output
            return result.output

        def settings() -> dict[str, object]:
            return {row.name: decode_setting(row.name, bytes(row.value).decode()) for row in client.settings().settings}

        assert json.loads(create("hex3", *HEX, "--json"))["created"]
        created = settings()
        for stage in created["config/hex3"].stages.values():
            assert stage.params["openspiel"] == "hex(board_size=3)"
            assert set(stage.params) <= templates.used_parameter_names(created[f"template/{stage.template}"])
            assert stage.needs.gpus == bool(options)
        assert not json.loads(create("hex3", *HEX, "--json"))["created"]
        create("hex3", "--openspiel", "othello", code=EXIT_REFUSED)
        for size in ("--channels=7", "--simulations=8", "--simulations=64", "epochs=2"):
            create("hex3", *HEX, size, code=EXIT_REFUSED)
        assert "hidden" in create("cards", "--openspiel", "kuhn_poker", code=EXIT_USAGE)
        for name in ("hex.3", "hex 3", "h" * 33):
            create(name, *HEX, code=EXIT_USAGE)
        assert settings() == created

        create("fixed", *HEX, "growth=off")
        assert client.config("hex3").network is not None
        assert settings()["config/fixed"].network != created["config/hex3"].network


@pytest.mark.system
def test_a_config_of_an_earlier_release_is_recognized_and_its_templates_are_completed(tmp_path: Path) -> None:
    voter = FakeVoter("a", tmp_path)
    voter.commit_commands(*STORE_OLD_TEMPLATES, STORE_OLD_CONFIG)
    state = voter.machine.state
    old_config, old_templates = state.stored_configs["old"], dict(state.templates())
    with serve_app(create_app(build_services(voter, {"a": "http://127.0.0.1:1"}))) as url:

        def create(*words: str) -> Result:
            return CliRunner().invoke(app, ["configs", "create", *words, *HEX, "--json"], env={"RINGRIFT_API": url})

        for options in ((), ("--simulations=16", "--channels=32")):
            result = json.loads(create("old", *options).stdout)
            assert (result["created"], result["simulations"], result["max_simulations"]) == (False, 16, 0)
        assert [create("old", option).exit_code for option in ("--gpu", "--simulations=8")] == [EXIT_REFUSED] * 2
        assert create("new").exit_code == 0
    assert state.stored_configs["old"] == old_config
    for stage in state.stored_configs["new"].stages.values():
        template = state.template(stage.template)
        assert set(stage.params) <= templates.used_parameter_names(template)
        assert old_templates[stage.template].defaults.items() <= template.defaults.items()
    defaults = state.template("openspiel-initial").defaults
    initial_stages = (state.stored_configs[name].initial for name in ("old", "new"))
    assert [(defaults | stage.params)["architecture"] for stage in initial_stages] == ["1", "2"]


@pytest.mark.system
def test_the_warnings_about_a_game_are_shown_as_text_and_as_json(tmp_path: Path) -> None:
    voter = FakeVoter("a", tmp_path)
    with serve_app(create_app(build_services(voter, {"a": "http://127.0.0.1:1"}))) as url:

        def create(name: str, rules: str, *options: str) -> str:
            words = ["configs", "create", name, "--openspiel", rules, *options]
            return CliRunner().invoke(app, words, env={"RINGRIFT_API": url}).output

        def list_warnings(name: str, rules: str, value: str) -> list[str]:
            return [warning for warning in json.loads(create(name, rules, "--json"))["warnings"] if value in warning]

        (warning,) = list_warnings("maze", "misere(game=quoridor(board_size=3))", "known issues")
        assert warning in create("maze", "misere(game=quoridor(board_size=3))")

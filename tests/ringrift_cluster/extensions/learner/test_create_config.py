"""`ringrift-node configs create` against an in-process server."""

from __future__ import annotations

import json
from pathlib import Path

import pytest
from click.testing import CliRunner

from executors.jobs import templates
from ringrift_cluster.api.app import create_app
from ringrift_cluster.cli.app import app
from ringrift_cluster.cli.core.exit_codes import EXIT_REFUSED, EXIT_USAGE
from ringrift_cluster.client import Client
from ringrift_cluster.protocol.decoding import decode_setting
from statemachine.commands.cluster import RaiseFeatureLevel
from statemachine.feature_levels import (
    OPENSPIEL_ARCHITECTURES,
    OPENSPIEL_CORRECTIONS,
    OPENSPIEL_GAMES,
    SUPPORTED_FEATURE_LEVEL,
)
from tests.support.fake_voters import FakeVoter, build_services
from tests.support.http_server import serve_app

HEX = ("--openspiel", "hex( board_size = 3 )")


@pytest.mark.system
@pytest.mark.parametrize("options", [(), ("--gpu", "--blocks", "0")])
def test_a_game_is_created_once_and_bad_input_changes_nothing(tmp_path: Path, options: tuple[str, ...]) -> None:
    voter = FakeVoter("a", tmp_path, level=OPENSPIEL_GAMES - 1)
    with serve_app(create_app(build_services(voter, {"a": "http://127.0.0.1:1"}))) as url, Client(url) as client:

        def create(*words: str, code: int = 0) -> str:
            result = CliRunner().invoke(app, ["configs", "create", *words, *options], env={"RINGRIFT_API": url})
            assert result.exit_code == code, result.output
            return result.output

        def settings() -> dict[str, object]:
            return {row.name: decode_setting(row.name, bytes(row.value).decode()) for row in client.settings().settings}

        at_level_3 = settings()
        create("hex3", *HEX, code=EXIT_REFUSED)
        assert settings() == at_level_3
        voter.commit_commands(RaiseFeatureLevel(OPENSPIEL_ARCHITECTURES - 1))

        assert json.loads(create("hex3", *HEX, "--json"))["created"]
        created = settings()
        for stage in created["config/hex3"].stages.values():
            assert stage.params["openspiel"] == "hex(board_size=3)"
            assert set(stage.params) <= templates.used_parameter_names(created[f"template/{stage.template}"])
            assert stage.needs.gpus == bool(options)
        assert not json.loads(create("hex3", *HEX, "--json"))["created"]
        create("hex3", "--openspiel", "othello", code=EXIT_REFUSED)
        assert settings() == created

        voter.commit_commands(RaiseFeatureLevel(SUPPORTED_FEATURE_LEVEL))
        before = settings()
        assert "chance" in create("dice", "--openspiel", "backgammon", code=EXIT_USAGE)
        for name in ("hex.3", "hex 3", "h" * 33):
            create(name, *HEX, code=EXIT_USAGE)
        assert settings() == before
        assert not json.loads(create("hex3", *HEX, "--json"))["created"]
        create("newer", *HEX)
        create("fixed", *HEX, "growth=off")
        upgraded = settings()
        assert upgraded["config/hex3"] == created["config/hex3"]
        assert [client.config(name).network is not None for name in ("hex3", "newer")] == [False, True]
        assert upgraded["config/fixed"].network != upgraded["config/newer"].network
        assert upgraded["config/newer"].training.window_growth_percent > 0
        for stage in upgraded["config/newer"].stages.values():
            template = upgraded[f"template/{stage.template}"]
            assert set(stage.params) <= templates.used_parameter_names(template)
            assert created[f"template/{stage.template}"].defaults.items() <= template.defaults.items()
        initial_stages = (upgraded[f"config/{name}"].initial for name in ("hex3", "newer"))
        defaults = upgraded["template/openspiel-initial"].defaults
        assert [(defaults | stage.params)["architecture"] for stage in initial_stages] == ["1", "2"]


@pytest.mark.system
def test_the_warnings_about_a_game_are_shown_as_text_and_as_json(tmp_path: Path) -> None:
    voter = FakeVoter("a", tmp_path, level=OPENSPIEL_CORRECTIONS - 1)
    with serve_app(create_app(build_services(voter, {"a": "http://127.0.0.1:1"}))) as url:

        def create(name: str, rules: str, *options: str) -> str:
            words = ["configs", "create", name, "--openspiel", rules, *options]
            return CliRunner().invoke(app, words, env={"RINGRIFT_API": url}).output

        def list_warnings(name: str, rules: str, value: str) -> list[str]:
            return [warning for warning in json.loads(create(name, rules, "--json"))["warnings"] if value in warning]

        (warning,) = list_warnings("maze", "misere(game=quoridor(board_size=3))", "known issues")
        assert warning in create("maze", "misere(game=quoridor(board_size=3))")
        assert list_warnings("old", "hex(num_rows=2,num_cols=3)", f"level {OPENSPIEL_CORRECTIONS}")
        voter.commit_commands(RaiseFeatureLevel(SUPPORTED_FEATURE_LEVEL))
        assert not list_warnings("new", "hex(num_rows=2,num_cols=3)", f"level {OPENSPIEL_CORRECTIONS}")

"""`configs create --module` and `projects update` for a user's own game, against an in-process server."""

from __future__ import annotations

import json
import os
import subprocess
import sys
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pyspiel
import pytest

from executors.engines.names import MODULE_VARIABLE
from ringrift_cluster.api.app import create_app
from ringrift_cluster.cli.app import app
from ringrift_cluster.cli.core.exit_codes import EXIT_REFUSED, EXIT_USAGE
from ringrift_cluster.extensions.learner import game_module_check
from ringrift_cluster.projects import game_modules
from ringrift_cluster.projects.manifest import BadProject
from statemachine.commands.peers import JoinPeer
from statemachine.commands.tokens import CreateToken
from statemachine.feature_levels import SUPPORTED_FEATURE_LEVEL
from statemachine.types import PeerFacts, Scope
from tests.ringrift_cluster.api.guarded import hash_secret
from tests.ringrift_cluster.cli.calls import runner
from tests.support.fake_voters import FakeVoter, build_services
from tests.support.http_server import serve_app
from tests.support.python_games import (
    DICE_EXAMPLE,
    EXAMPLE,
    RANDOM_START,
    REGISTRATION,
    edit_example,
    find_line_number,
    write_files,
)

pytestmark = pytest.mark.system

#: Each check starts one or two Python processes.
LONG = pytest.mark.long("test-openspiel")
RULES = "domineering(size=3)"
MOVE = "self.player = 1 - self.player"
MISERE = edit_example(("if self.player == 0 else [1.0", "if self.player == 1 else [1.0"))


@dataclass
class Cluster:
    voter: FakeVoter
    url: str

    def run(self, *words: object, code: int = 0, token: str = "admin") -> Any:
        env = {"RINGRIFT_API": self.url, "RINGRIFT_AUTH_TOKEN": token}
        result = runner.invoke(app, [*map(str, words), "--json"], env=env)
        assert result.exit_code == code, f"{result.output} {result.exception}"
        return result.output if code else json.loads(result.stdout)

    def create(self, name: str, module: Path, *words: str, **expected: Any) -> Any:
        return self.run("configs", "create", name, "--openspiel", RULES, "--module", module, *words, **expected)

    def read_settings(self) -> dict[str, Any]:
        return {name: json.loads(row.value) for name, row in self.voter.machine.state.settings.items()}


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[Cluster]:
    voter = FakeVoter("a", tmp_path / "voter")
    node = JoinPeer("a", 1, "boot", "voter", "http://127.0.0.1:1", PeerFacts(feature_level=SUPPORTED_FEATURE_LEVEL))
    voter.commit_commands(node, CreateToken("s", Scope.SUBMIT, hash_secret("submit")))
    with serve_app(create_app(build_services(voter, {"a": "http://127.0.0.1:1"}, token="admin"))) as url:
        yield Cluster(voter, url)


def test_only_an_administrator_adds_a_game_and_failures_change_nothing(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    check_game, reports = game_module_check.check_game, []

    def check_game_once(module: Path, tree: Path, rules: str) -> Any:
        if not reports:
            reports.append(check_game(module, tree, rules))
        return reports[0]

    monkeypatch.setattr(game_module_check, "check_game", check_game_once)
    before = cluster.read_settings()
    cluster.voter.commit_commands(CreateToken("n", Scope.NODE, hash_secret("node"), "a"))
    assert "admin" in cluster.create("dom", EXAMPLE, token="submit", code=EXIT_REFUSED)
    assert "scope" in cluster.create("dom", EXAMPLE, token="node", code=EXIT_REFUSED)
    cluster.create("dom", EXAMPLE, "no_such_value=1", code=EXIT_REFUSED)
    cluster.create("dom", EXAMPLE.with_name("missing.py"), code=EXIT_USAGE)
    cluster.run("configs", "create", "dom", "--module", EXAMPLE, code=EXIT_USAGE)
    assert cluster.read_settings() == before

    created = cluster.create("dom", EXAMPLE)
    assert (created["created"], created["actions"], created["module"]["project"]) == (True, 9, "dom")
    settings = cluster.read_settings()
    assert settings["project/dom"]["selected"] == created["module"]["version"]
    config = cluster.voter.machine.state.config("dom")
    for stage in (*config.stages.values(), config.show, config.play):
        assert settings[f"template/{stage.template}"]["project"] == "dom"
    assert not cluster.create("dom", EXAMPLE)["created"]
    assert cluster.read_settings() == settings
    # This process is both the command line and the server.
    assert "domineering" not in pyspiel.registered_names()

    # A copy keeps the project in use, so a new config of the old name must not replace its code.
    cluster.run("configs", "copy", "dom", "copy")
    cluster.run("configs", "delete", "dom", "--yes", "--stop")
    assert cluster.create("dom", EXAMPLE)["module"]["project"] == "dom-2"
    cluster.run("configs", "delete", "dom", "--yes", "--stop")
    assert cluster.create("dom", EXAMPLE)["module"]["project"] == "dom-2"


@LONG
def test_a_model_is_exported_with_the_game_that_the_cluster_stores(
    cluster: Cluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    model, exported = tmp_path / "net.pt", tmp_path / "net.onnx"
    # Another process writes the model, because a game cannot be unregistered from this process.
    script = (
        "import pathlib, sys; from tests.support.model_files import write_random_model; "
        "write_random_model(pathlib.Path(sys.argv[1]), *sys.argv[2:])"
    )
    env = {**os.environ, MODULE_VARIABLE: str(EXAMPLE)}
    subprocess.run([sys.executable, "-c", script, model, "dom", RULES], env=env, cwd=EXAMPLE.parents[2], check=True)
    cluster.create("dom", EXAMPLE)
    cluster.run("models", "add", "dom", model)
    export_words = ("models", "export", "dom", "g1", "--out", exported)

    assert cluster.run(*export_words)["size_bytes"] == exported.stat().st_size
    assert MODULE_VARIABLE in cluster.run(*export_words, token="submit", code=EXIT_REFUSED)
    monkeypatch.setenv(MODULE_VARIABLE, str(EXAMPLE))
    cluster.run(*export_words, token="submit")


@LONG
def test_an_update_must_fit_the_models(cluster: Cluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    directory = write_files(tmp_path / "game", {"rules.py": edit_example()})
    file = directory / "rules.py"
    first_version = cluster.create("dom", file)["module"]["version"]
    monkeypatch.chdir(directory)
    assert not cluster.run("projects", "update")["new"]

    before = cluster.read_settings()
    for edit in (
        ("actions=self.size**2", "actions=self.size**2 + 1"),
        ("reshape(2, size, size)", "reshape(2 * size, size)"),
        ('{"size": 6}', '{"size": 6, "misere": False}'),
        (MOVE, "self.player = 1 / 0"),
    ):
        file.write_text(edit_example(edit))
        cluster.run("projects", "update", file, code=EXIT_USAGE)
    file.write_text(MISERE)
    cluster.run("projects", "update", token="submit", code=EXIT_REFUSED)
    assert "projects update" in cluster.create("dom", file, code=EXIT_REFUSED)
    assert cluster.read_settings() == before

    update = cluster.run("projects", "update")
    assert any("configs copy" in note for note in update["notes"])
    assert cluster.read_settings()["project/dom"]["selected"] == update["version"]["digest"] != first_version

    write_files(directory, {"rules.py": f"import helper\n{MISERE}", "helper.py": ""})
    cluster.run("projects", "update", code=EXIT_USAGE)
    update = cluster.run("projects", "update", directory, "--project", "dom")
    assert not any("configs copy" in note for note in update["notes"])
    assert not cluster.run("projects", "update")["new"]

    cluster.create("second", directory)
    assert "--project" in cluster.run("projects", "update", code=EXIT_USAGE)


def check_files(tmp_path: Path, files: dict[str, str], module: str, rules: str = RULES) -> Any:
    path = write_files(tmp_path / "mine", files) / module
    packed = game_modules.pack_game_module(path, tmp_path)
    return game_module_check.check_game(
        path, game_module_check.unpack_game_module(packed.file, tmp_path / "tree"), rules
    )


@LONG
@pytest.mark.parametrize(
    ("files", "module"),
    [
        ({"my game.v2.py": edit_example((MOVE, f"{MOVE}; print('{{')"))}, "my game.v2.py"),
        ({"g.py": "import helper\n" + edit_example(), "helper.py": "open(__file__ + '.txt')", "helper.py.txt": ""}, ""),
        ({"g.py": "from . import h\nimport mine.h\n" + edit_example(), "h.py": "", "__init__.py": ""}, ""),
        ({"G.PY": "\ufeff" + edit_example().replace("\n", "\r\n")}, "G.PY"),
        ({"g.py": "import open_spiel.python.games\n" + edit_example()}, "g.py"),
    ],
)
def test_files_directories_and_packages_are_accepted(tmp_path: Path, files: dict[str, str], module: str) -> None:
    assert check_files(tmp_path, files, module).properties.rules == RULES


@LONG
@pytest.mark.parametrize("edits", [(), RANDOM_START], ids=["example", "random start"])
def test_a_game_with_dice_is_accepted(tmp_path: Path, edits: tuple[tuple[str, str], ...]) -> None:
    assert check_files(
        tmp_path, {"g.py": edit_example(*edits, example=DICE_EXAMPLE)}, "g.py", "hog"
    ).properties.has_luck


@LONG
@pytest.mark.parametrize(
    ("edit", "cause"),
    [
        (("def chance_outcomes", "def _chance_outcomes"), "(?i)chance_?outcomes"),
        (("np.arange(MAX_DICE) < state.dice", "1 / (not state.dice)"), r"g\.py, line \d+.*chance node"),
        (("EXPLICIT_STOCHASTIC", "SAMPLED_STOCHASTIC"), "outcomes"),
    ],
)
def test_mistakes_of_a_game_with_dice_are_refused(tmp_path: Path, edit: tuple[str, str], cause: str) -> None:
    with pytest.raises(BadProject, match=cause):
        check_files(tmp_path, {"g.py": edit_example(edit, example=DICE_EXAMPLE)}, "g.py", "hog")


@LONG
@pytest.mark.parametrize("statement", ["import no_such_module", "1 +", "raise SystemExit(3)", "open('none.txt')"])
@pytest.mark.parametrize("place", [REGISTRATION.strip(), MOVE, 'self.size = params["size"]'])
def test_an_exception_is_reported_with_its_line(tmp_path: Path, statement: str, place: str) -> None:
    source = edit_example((place, f"{place}; {statement}"))
    with pytest.raises(BadProject, match=rf"g\.py, line {find_line_number(source, statement)}:"):
        check_files(tmp_path, {"g.py": source}, "g.py")


@LONG
@pytest.mark.parametrize(
    ("name", "edit", "rules", "cause"),
    [
        ("g.py", (REGISTRATION, ""), RULES, "register_game"),
        ("g.py", (REGISTRATION, f"if __name__ == '__main__': {REGISTRATION}"), RULES, "__main__"),
        ("g.py", ('"domineering"', '"hex"'), "hex", "short_name"),
        ("g.py", ('"domineering"', '"python_tic_tac_toe"'), "python_tic_tac_toe", "short_name"),
        ("g.py", (MOVE, MOVE), "othello", "domineering"),
        ("g.py", (MOVE, MOVE), "domineering(width=3)", "width"),
        ("g.py", ("game_info, params)", "game_info, {})"), RULES, "'size'"),
        ("g.py", ("DETERMINISTIC", "EXPLICIT_STOCHASTIC"), RULES, "chance"),
        ("g.py", ("[is_empty, ~is_empty])", "[is_empty, ~is_empty]) * (hash('a') % 999 + 1)"), RULES, "processes"),
        ("g.py", (MOVE, "__import__('os')._exit(7)"), RULES, "exit code 7"),
        ("random.py", (MOVE, MOVE), RULES, "'random'"),
    ],
)
def test_mistakes_of_the_module_are_refused(
    tmp_path: Path, name: str, edit: tuple[str, str], rules: str, cause: str
) -> None:
    with pytest.raises(BadProject, match=cause):
        check_files(tmp_path, {name: edit_example(edit)}, name, rules)

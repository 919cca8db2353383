"""Tests of the values, errors and JSON Schema of `ringrift.toml`."""

from __future__ import annotations

import tomllib
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import jsonschema_rs
import pytest

from ringrift_cluster.cli.commands.init import STARTER
from ringrift_cluster.projects import manifest, setting_changes
from ringrift_cluster.projects.manifest import BadProject, Project
from ringrift_cluster.projects.manifest_schema import build_project_file_schema
from ringrift_cluster.projects.manifest_tables import STAGE_KEYS
from ringrift_cluster.protocol.decoding import decode_setting
from statemachine.settings import codec as settings_codec
from tests.support.checkouts import FILE as OTHER_FILE
from tests.support.messages import raises_with

FILE = (STARTER / manifest.FILE).read_text()
PARAMS = "params = { epochs = 3 }"
SCHEMA = build_project_file_schema()


def load(checkout: Path, text: str = FILE) -> Project:
    checkout.mkdir(exist_ok=True)
    (checkout / manifest.FILE).write_text(text)
    project = manifest.load_project(checkout, "")
    manifest.build_game_config(project, project.configs[0])
    return project


def test_numbers_and_booleans_are_passed_as_text(tmp_path: Path) -> None:
    project = load(tmp_path, FILE.replace(PARAMS, "params = { epochs = 3, amp = true }\nenv = { THREADS = 4 }"))
    training = next(stage for stage in project.stages if stage.name == "training")
    assert (training.params, training.program.env) == ({"epochs": "3", "amp": "true"}, {"THREADS": "4"})


@pytest.mark.parametrize(("key", "players"), [("blokus_4p", 4), ("hex_7", 2), ("go_19", 2), ("2048", 2)])
def test_only_a_suffix_with_p_sets_the_number_of_players(tmp_path: Path, key: str, players: int) -> None:
    assert manifest.build_game_config(load(tmp_path), key).players == players


@pytest.mark.parametrize("key", ["puzzle_0p", "puzzle_1p", "party_9p"])
def test_an_unsupported_number_of_players_is_an_error_in_the_config_name(tmp_path: Path, key: str) -> None:
    with pytest.raises(BadProject, match=key) as raised:
        manifest.build_game_config(load(tmp_path), key)
    assert "loop" not in str(raised.value)


#: Changes that both the parser and the schema reject, and the values that the parser's error must name.
INVALID_VALUES = [
    (PARAMS, "params = { epochs = 3, sizes = [1] }", "training.params.sizes"),
    (PARAMS, f"{PARAMS}\nenv = {{ A = 1, B = {{}} }}", "training.env.B"),
    (PARAMS, f"{PARAMS}\nnice = 99", "training.nice 19"),
    (PARAMS, f"{PARAMS}\nshel = true", "shel shell"),
    (PARAMS, f"{PARAMS}\nexit_codes = {{ 2 = 'user', 3 = 'usr' }}", "training.exit_codes.3 usr"),
    ('unit = "games"', 'units = "games"', "selfplay.outputs[0] units"),
    ("connect-four", "Connect Four", "configs[0]"),
    ("games_between = 400", "games_between = 0", "loop.training.games_between"),
    ("[loop.training]", "[loop.trainig]", "trainig training"),
    ("[evaluation]", "[match]", "[evaluation]"),
]


@pytest.mark.parametrize(
    ("old", "new", "words"),
    [
        *INVALID_VALUES,
        ("'(?P<wins>\\d+) won, (?P<losses>\\d+) lost, (?P<draws>\\d+) drawn'", '"(?P<wins>\\d+)"', "line column"),
        ("python model.py", "python\u00a0model.py", "[initial] U+00A0"),
        ("model.py --seed", "model.py \u2013seed", "[initial] U+2013"),
        ("#:schema", "```toml\n#", "line 1"),
        ("configs =", "configs =\u00a0", "U+00A0"),
        ('glob = "games.jsonl"', 'glob = "{out}/*.jsonl"', "[selfplay] relative {out}"),
        ("model.py --seed", "model.py > log --seed", "[initial] shell"),
    ],
)
def test_an_error_names_the_place_or_the_cause(old: str, new: str, words: str, tmp_path: Path) -> None:
    with raises_with(BadProject, words):
        load(tmp_path, FILE.replace(old, new))


def test_the_schema_agrees_with_the_parser() -> None:
    validator = jsonschema_rs.validator_for(SCHEMA)
    for text in (FILE, OTHER_FILE, Path(manifest.__file__).with_name(manifest.FILE).read_text()):
        validator.validate(tomllib.loads(text))
    for old, new, _ in INVALID_VALUES:
        assert not validator.is_valid(tomllib.loads(FILE.replace(old, new))), new
    assert tuple(SCHEMA["definitions"]["stage"]["properties"]) == STAGE_KEYS


def test_every_key_has_a_description() -> None:
    def keys(node: Any) -> Iterator[tuple[str, Any]]:
        if isinstance(node, dict):
            yield from node.get("properties", {}).items()
        for child in node.values() if isinstance(node, dict) else node if isinstance(node, list) else ():
            yield from keys(child)

    assert {"glob", "gpus", "elo1", "python"} <= {name for name, _ in keys(SCHEMA)}
    assert [name for name, value in keys(SCHEMA) if not value.get("description")] == []


@pytest.mark.parametrize(
    ("directory", "name"),
    [
        ("My Engine", "my-engine"),
        ("würfel", "wurfel"),
        ("othello (1)", "othello-1"),
        ("囲碁", "project"),
        ("_Go", "go"),
        ("Go_v1.2", "go_v1.2"),
        ("x" * 60, "x" * 27),
    ],
)
def test_any_directory_name_gives_valid_setting_names(directory: str, name: str, tmp_path: Path) -> None:
    project = load(tmp_path / directory)
    assert setting_changes.choose_project_name({}, project.checkout) == name
    taken = {stage.template for stage in project.stages}
    renamed = manifest.make_template_names_unique(project, taken, project.checkout)
    stages = (*project.stages, *renamed.stages)
    assert len({stage.template for stage in stages}) == len(stages)
    for stage in stages:
        assert decode_setting(f"template/{stage.template}", settings_codec.encode(stage.program)) == stage.program

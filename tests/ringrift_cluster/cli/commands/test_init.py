"""`ringrift-node init` and `projects schema`."""

from __future__ import annotations

import json
import tomllib
from pathlib import Path

import pytest

from ringrift_cluster.cli.app import app
from ringrift_cluster.projects import manifest
from tests.ringrift_cluster.cli.calls import runner

DEPENDENCIES = '[project]\ndependencies = ["numpy"]'


def test_init_creates_a_valid_project_with_its_schema(tmp_path: Path) -> None:
    directory = tmp_path / "new" / "My Game"
    result = runner.invoke(app, ["init", str(directory), "--json"])
    assert sorted(json.loads(result.stdout)["files"]) == sorted(path.name for path in directory.iterdir())
    assert all((directory / stage.program.argv[1]).is_file() for stage in manifest.load_project(directory, "").stages)
    assert (directory / "ringrift.schema.json").read_text() == runner.invoke(app, ["projects", "schema"]).stdout


def test_init_changes_nothing_if_a_file_exists(tmp_path: Path) -> None:
    (tmp_path / "train.py").write_text("mine")
    for directory in (tmp_path, tmp_path / "train.py"):
        assert runner.invoke(app, ["init", str(directory)]).exit_code == 2
    assert {path.name: path.read_text() for path in tmp_path.iterdir()} == {"train.py": "mine"}


def test_a_repeated_init_adds_only_the_missing_files(tmp_path: Path) -> None:
    runner.invoke(app, ["init", str(tmp_path)])
    (tmp_path / "train.py").unlink()
    inodes = {path: path.stat().st_ino for path in tmp_path.iterdir()}
    assert runner.invoke(app, ["init", str(tmp_path)]).exit_code == 0
    assert (tmp_path / "train.py").is_file()
    assert inodes == {path: path.stat().st_ino for path in inodes}


@pytest.mark.parametrize(
    ("files", "suggested_file"),
    [
        ({}, "requirements.txt"),
        ({"requirements.txt": "", "poetry.lock": "", "pyproject.toml": DEPENDENCIES}, "poetry.lock"),
        ({"requirements.txt": "", "pyproject.toml": DEPENDENCIES}, "requirements.txt"),
        ({"pyproject.toml": DEPENDENCIES}, "pyproject.toml"),
        ({"pyproject.toml": "[tool.ruff]"}, "requirements.txt"),
        ({"pyproject.toml": "[project"}, "requirements.txt"),
    ],
)
def test_init_suggests_the_file_that_lists_the_packages(
    tmp_path: Path, files: dict[str, str], suggested_file: str
) -> None:
    for name, text in files.items():
        (tmp_path / name).write_text(text)
    assert runner.invoke(app, ["init", str(tmp_path)]).exit_code == 0
    text = (tmp_path / manifest.FILE).read_text()
    assert "build" not in tomllib.loads(text)
    assert tomllib.loads(text[text.index("# [build]") :].replace("# ", "")) == {"build": {"packages": suggested_file}}

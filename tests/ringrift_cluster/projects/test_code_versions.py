"""Tests of packing, building and running a project version outside its checkout."""

from __future__ import annotations

import sys
from pathlib import Path

import pytest

from ringrift_cluster.projects import code_versions, manifest
from ringrift_cluster.projects.manifest import BadProject
from ringrift_cluster.projects.manifest_tables import BuildCommands
from ringrift_cluster.projects.shell_commands import find_built_interpreter_path
from ringrift_cluster.projects.stage_trials import StageResult, run_stage_trials
from tests.support.checkouts import FILE, PROGRAMS, git, write
from tests.support.messages import mentions, raises_with

BUILD = """
[build]
run = ["mkdir -p made/bin && ln -s {python} made/bin/python", "echo 'SIZE = 3' > size.py"]
python = "made/bin/python"
"""


@pytest.fixture
def checkout(tmp_path: Path) -> Path:
    made = tmp_path / "othello"
    for name, text in {**PROGRAMS, manifest.FILE: FILE, ".gitignore": "data/\nsize.py\n/tables.py\n"}.items():
        write(made, name, text=text)
    write(made, "data/book.txt")
    git(made, "init", "-q")
    return made


def tried(checkout: Path, place: Path) -> dict[str, str]:
    """Run the stages in the packed version and return their problems."""
    found = manifest.load_project(checkout, "")
    place.mkdir()
    there = code_versions.unpack_project(found, code_versions.pack_project(found, place), place)
    stages = run_stage_trials(there, "hex8_2p", sys.executable, place / "runs", run=True, cores=1)
    return {stage.stage: stage.problem for stage in stages if stage.problem}


def test_programs_run_in_the_packed_files_with_what_the_build_makes(checkout: Path, tmp_path: Path) -> None:
    write(checkout, manifest.FILE, text=FILE + BUILD.format(python=sys.executable))
    uses = "import size, sys; assert sys.executable.endswith('/made/bin/python'); assert size.SIZE == 3; "
    write(checkout, "play.py", text=uses + PROGRAMS["play.py"])
    assert tried(checkout, tmp_path / "a") == {}


@pytest.mark.parametrize(
    ("line", "lost"),
    [
        ("open('data/book.txt')", "data/book.txt"),
        ("import os; open(os.path.abspath('data/book.txt'))", "data/book.txt"),
        ("import tables", "tables.py"),
    ],
)
def test_what_git_ignores_is_missed_by_a_trial_and_named(checkout: Path, tmp_path: Path, line: str, lost: str) -> None:
    write(checkout, "tables.py", text="")
    write(checkout, "play.py", text=line)
    problem = tried(checkout, tmp_path / "a")["selfplay"]
    told = code_versions.build_excluded_file_hint(problem, checkout, tmp_path / "a/othello")
    assert mentions(told, lost, checkout)
    assert (
        code_versions.build_excluded_file_hint("SyntaxError in play.py, line 3", checkout, tmp_path / "a/othello") == ""
    )


def test_a_failed_program_that_reads_a_list_of_files_is_told_of_the_files_themselves(checkout: Path) -> None:
    write(checkout, manifest.FILE, text=FILE.replace("{each:games}", "{inputs:games}"))
    stages = [StageResult(name, name, "JSONDecodeError") for name in ("export", "training")]
    found = manifest.load_project(checkout, "")
    listed, other = (stage.problem for stage in code_versions.add_failure_hints(stages, found, checkout))
    assert mentions(listed, "JSONDecodeError {inputs:games} {each:games}")
    assert other == "JSONDecodeError"


def test_a_build_that_fails_or_makes_no_python_is_refused(checkout: Path, tmp_path: Path) -> None:
    write(checkout, manifest.FILE, text=f'{FILE}\n[build]\nrun = "cat data/book.txt"')
    with raises_with(BadProject, "cat data/book.txt 1", checkout):
        tried(checkout, tmp_path / "a")
    write(checkout, manifest.FILE, text=f'{FILE}\n[build]\nrun = "true"\npython = "env/bin/python"')
    with raises_with(BadProject, "[build] env/bin/python"):
        tried(checkout, tmp_path / "b")
    write(checkout, manifest.FILE, text=f'{FILE}\n[build]\npython = "/usr/bin/python3"')
    with raises_with(BadProject, "/usr/bin/python3"):
        tried(checkout, tmp_path / "c")
    write(checkout, manifest.FILE, text=FILE)
    (checkout / "out").symlink_to("/tmp")
    packed = code_versions.pack_project(manifest.load_project(checkout, ""), tmp_path)
    assert any(mentions(note, "out") for note in packed.notes)


def test_a_file_that_cannot_be_read_ends_with_a_sentence(checkout: Path, tmp_path: Path, monkeypatch) -> None:
    def refuse(*_: object) -> None:
        raise PermissionError(13, "Permission denied", "secret.key")

    monkeypatch.setattr(code_versions.packed_tree, "pack_source_tree", refuse)
    with raises_with(BadProject, checkout, "secret.key"):
        tried(checkout, tmp_path / "a")


@pytest.mark.parametrize(
    ("run", "python"),
    [
        ("python3 -m venv .venv && .venv/bin/pip install -r requirements.txt", ".venv/bin/python"),
        (("python3.12 -m venv --system-site-packages env", "env/bin/pip install ."), "env/bin/python"),
        ("uv sync --frozen", ".venv/bin/python"),
        (("uv venv", "uv pip install ."), ".venv/bin/python"),
        ("make -j4", ""),
        ((), ""),
    ],
)
def test_the_python_of_an_environment_that_the_build_makes_is_found(run, python) -> None:
    assert find_built_interpreter_path(BuildCommands(run)) == python


def test_a_version_names_its_commit_and_whether_files_differ_from_it(checkout: Path, tmp_path: Path) -> None:
    git(checkout, "add", "-A")
    git(checkout, "commit", "-qm", "1")
    found = manifest.load_project(checkout, "")
    made = code_versions.pack_project(found, tmp_path)
    assert (made.version.commit, made.version.clean) == (git(checkout, "rev-parse", "HEAD"), True)
    write(checkout, "new.py")
    git(checkout, "add", "new.py")
    changed = code_versions.pack_project(found, tmp_path).version
    assert not changed.clean
    assert changed.digest != made.version.digest

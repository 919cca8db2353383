"""A config changes its project only on request, and each command that a refusal suggests works."""

from __future__ import annotations

import re
import shlex
import shutil
import signal
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from ringrift_cluster.cli.commands.projects import registration_output, update
from ringrift_cluster.cli.commands.train import targets
from ringrift_cluster.cli.commands.train.view import TrainingView
from ringrift_cluster.cli.core.exit_codes import EXIT_USAGE
from tests.ringrift_cluster.cli.commands.projects.test_requirements import STAGES, write_manifest
from tests.support.fake_voters import FakeVoter


@pytest.fixture
def original(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.setattr(targets, "add_project", partial(targets.add_project, trial=False))
    monkeypatch.setattr(targets, "update_project", partial(update.update_project, trial=False))
    monkeypatch.setattr(registration_output, "FIRST_JOB_TIMEOUT_S", 0)
    monkeypatch.setattr(TrainingView, "refresh", lambda *_: signal.raise_signal(signal.SIGTERM))
    directory = tmp_path / "main/engine"
    directory.mkdir(parents=True)
    write_manifest(directory, STAGES)
    return directory


def copy_with_changes(original: Path, copy: Path) -> str:
    shutil.copytree(original, copy)
    write_manifest(copy, STAGES.replace("true {model}", "true changed {model}"))
    return str(copy)


def list_suggestions(output: str) -> list[list[str]]:
    return [shlex.split(command) for command in re.findall(r"`ringrift-node ([^`]+)`", output)]


def runs_changed_code(voter: FakeVoter, config: str) -> bool:
    state = voter.machine.state
    return "changed" in " ".join(state.template(state.stored_configs[config].selfplay.stage.template).argv)


@pytest.mark.system
@pytest.mark.parametrize("place", ["experiment/engine", "main/renamed"])
@pytest.mark.parametrize("command", [["train"], ["projects", "add", "--no-try"]])
@pytest.mark.parametrize("choice", ["continue", "start another"])
def test_a_copy_is_refused_with_two_working_commands(
    voter: FakeVoter, cli: Any, original: Path, tmp_path: Path, place: str, command: list[str], choice: str
) -> None:
    cli("train", str(original))
    copy = copy_with_changes(original, tmp_path / place)
    settings = dict(voter.machine.state.settings)
    refusal = cli(*command, copy, code=EXIT_USAGE)
    assert str(original) in refusal
    assert dict(voter.machine.state.settings) == settings

    continuation, new_run = list_suggestions(refusal)
    cli(*(continuation if choice == "continue" else new_run), *command[2:])
    owners = {
        key: voter.machine.state.template(config.initial.template).project
        for key, config in voter.machine.state.stored_configs.items()
    }
    assert owners.pop("g") == "engine"
    assert runs_changed_code(voter, "g") == (choice == "continue")
    assert [runs_changed_code(voter, key) for key in owners] == ([] if choice == "continue" else [True])


@pytest.mark.system
def test_a_moved_project_keeps_its_templates_and_needs_the_option_only_once(
    voter: FakeVoter, cli: Any, original: Path, tmp_path: Path
) -> None:
    cli("train", str(original))
    names = set(voter.machine.state.settings)
    moved = original.rename(tmp_path / "renamed")
    cli("train", str(moved), "--project", "unknown", code=EXIT_USAGE)
    cli("train", str(moved), "--project", "engine")
    write_manifest(moved, STAGES.replace("true {model}", "true changed {model}"))
    cli("train", str(moved))
    assert runs_changed_code(voter, "g")
    assert set(voter.machine.state.settings) == names
    # A new project in the old place is a stranger.
    shutil.copytree(moved, original)
    cli("train", str(original), code=EXIT_USAGE)


def test_only_projects_add_takes_a_config_that_it_names(
    voter: FakeVoter, cli: Any, original: Path, tmp_path: Path
) -> None:
    cli("train", str(original))
    copy = copy_with_changes(original, tmp_path / "experiment/engine")
    cli("train", copy, "--config", "g", code=EXIT_USAGE)
    assert not runs_changed_code(voter, "g")
    cli("projects", "add", copy, "--config", "g", "--no-try")
    assert runs_changed_code(voter, "g")


def test_a_directory_that_was_registered_in_place_owns_its_config(
    voter: FakeVoter, cli: Any, original: Path, tmp_path: Path
) -> None:
    cli("projects", "add", str(original), "--in-place", "--no-try")
    copy = copy_with_changes(original, tmp_path / "renamed")
    continuation, _ = list_suggestions(cli("train", copy, code=EXIT_USAGE))
    initial_template = voter.machine.state.stored_configs["g"].initial.template
    cli(*continuation, "--no-try")
    cli("projects", "add", copy, "--no-try")
    assert runs_changed_code(voter, "g")
    assert voter.machine.state.stored_configs["g"].initial.template == initial_template

"""A terminal shows the dashboard's names, commands accept them, and a project can stand for its config."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import pytest
from msgspec.structs import replace

from ringrift_cluster.cli.core.exit_codes import EXIT_NOT_FOUND, EXIT_USAGE
from ringrift_cluster.cli.core.work_names import replace_ids_with_names
from ringrift_cluster.client import Client
from ringrift_cluster.controllers.work_items import build_stage_item
from statemachine.commands.artifacts import RegisterArtifact
from statemachine.commands.origins import Purpose
from statemachine.commands.work import PlaceWork
from statemachine.origins import add_item_origin, build_pipeline_origin
from statemachine.settings.game_configs import GameConfig, Gate, Selfplay, Stage, Training
from statemachine.settings.projects import ProjectVersion, ProjectVersions
from statemachine.settings.templates import Template
from statemachine.types import Needs
from tests.ringrift_cluster.cli.test_text_output import on_terminal
from tests.support.fake_voters import FakeVoter
from tests.support.state_machine import change_setting, define_template


def add_config(voter: FakeVoter, name: str, template: str = "run") -> None:
    stage = Stage(template)
    voter.commit_commands(
        change_setting(f"config/{name}", GameConfig(stage, Selfplay(stage), Training(stage), Gate(stage)))
    )


def queue_training(voter: FakeVoter, config: str, needs: Needs = Needs()) -> str:
    voter.commit_commands(define_template("run"))
    add_config(voter, config)
    item = replace(build_stage_item(f"training-{config}-g4-0", "training", config, Stage("run")), needs=needs)
    origin = build_pipeline_origin(Purpose.TRAINING, generation=4)
    voter.commit_commands(add_item_origin(item, origin), PlaceWork(item.work, "gpu-1", 1))
    return item.work


@pytest.mark.system
@pytest.mark.parametrize("command", ["jobs", "work", "events"])
def test_a_terminal_has_names_and_a_pipe_has_ids(voter: FakeVoter, url: str, cli: Any, command: str) -> None:
    work_id = queue_training(voter, "hex")
    shown = "\n".join(on_terminal(url, command))
    assert ("Training g4" in shown, work_id in shown) == (True, False)
    assert work_id in cli(command)
    assert "Training g4" not in cli(command, "--json")


def test_a_name_selects_an_item_only_if_it_is_unique(voter: FakeVoter, cli: Any) -> None:
    hex_id = queue_training(voter, "hex")
    assert json.loads(cli("jobs", "show", "Training g4", "--json"))["job"]["work"] == hex_id
    go_id = queue_training(voter, "go")
    error = cli("work", "cancel", "Training g4", code=EXIT_USAGE)
    assert hex_id in error
    assert go_id in error
    cli("work", "show", "Training g5", code=EXIT_NOT_FOUND)
    cli("jobs", "cancel", "Training g4 (go)")
    assert [voter.machine.state.work[name].status for name in (hex_id, go_id)] == ["claimed", "cancelled"]


def test_a_message_keeps_the_ids_in_its_commands(voter: FakeVoter, url: str) -> None:
    work_id = queue_training(voter, "hex")
    with Client(url) as client:
        text = replace_ids_with_names(client, f"{work_id}.1 is up-to-date; run `logs {work_id}`")
    assert text == f"Training g4 (hex) is up-to-date; run `logs {work_id}`"


def test_a_waiting_command_names_the_running_job_and_keeps_its_first_priority(
    voter: FakeVoter, url: str, cli: Any
) -> None:
    work_id = queue_training(voter, "hex", Needs(cpu_slots=4))
    cli("run", "--detach", "--id", "hello", "--", "true")
    cli("run", "--detach", "--id", "hello", "--priority", "50", "--", "true")
    assert voter.machine.state.work["hello"].spec.priority == 1000
    with Client(url) as client:
        assert work_id in client.command_status("hello").why.sentence


@pytest.fixture
def project(voter: FakeVoter, tmp_path: Path) -> Path:
    directory, digest = tmp_path / "engine", "a" * 64
    directory.mkdir()
    voter.commit_commands(
        RegisterArtifact(digest, 1, "project", "", "gpu-1"),
        change_setting("project/engine", ProjectVersions((ProjectVersion(digest),), digest, str(directory))),
        change_setting("template/own", Template(("true",), project="engine")),
        define_template("run"),
    )
    add_config(voter, "chess", "own")
    return directory


def show_config(cli: Any, name: str) -> str:
    return json.loads(cli("configs", "show", name, "--json"))["configs"][0]["config"]


def test_a_project_stands_for_its_only_config(voter: FakeVoter, cli: Any, project: Path) -> None:
    assert show_config(cli, "engine") == show_config(cli, str(project)) == "chess"
    assert "chess" in cli("why", "engine")
    add_config(voter, "chess960", "own")
    error = cli("pause", "engine", code=EXIT_USAGE)
    assert "chess, chess960" in error
    assert not voter.machine.state.paused_configs
    cli("work", "add", "report", "--config", "engine", "--id", "report", code=EXIT_USAGE)
    assert "report" not in voter.machine.state.work
    cli("configs", "show", str(project.parent), code=EXIT_NOT_FOUND)


def test_a_config_takes_precedence_over_a_project_of_the_same_name(voter: FakeVoter, cli: Any, project: Path) -> None:
    add_config(voter, "engine")
    assert show_config(cli, "engine") == "engine"

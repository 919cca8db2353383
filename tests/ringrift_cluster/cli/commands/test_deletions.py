"""The commands that delete configs, projects, templates and sweeps."""

from __future__ import annotations

import json

import pytest

from statemachine.settings.projects import ProjectVersion
from tests.support.state_machine import (
    CONFIG,
    define_game_config,
    define_project,
    define_template,
    digest_of,
)
from tests.support.sweep_steps import add_lines


@pytest.fixture
def settings(voter):
    """The cluster's settings, with a project, its template and a running config."""
    voter.commit_commands(
        define_project(ProjectVersion(digest_of("code"))),
        define_template(project="othello"),
        define_game_config(),
    )
    return voter.machine.state.settings


def test_a_script_must_confirm_and_must_allow_a_running_config_to_stop(cli, settings):
    assert "--yes --stop" in cli("configs", "delete", CONFIG, code=2, text=f"{CONFIG}\n")
    assert "--stop" in cli("configs", "delete", CONFIG, "--yes", code=1)
    assert not json.loads(cli("configs", "delete", CONFIG, "--dry-run", "--yes", "--stop", "--json"))["deleted"]
    assert f"config/{CONFIG}" in settings
    assert json.loads(cli("configs", "delete", CONFIG, "--yes", "--stop", "--json"))["deleted"]
    cli("configs", "delete", CONFIG, "--yes", code=5)


def test_a_user_confirms_by_typing_the_name(cli, settings, monkeypatch):
    monkeypatch.setattr("ringrift_cluster.cli.commands.deletions.is_interactive", lambda: True)
    for answer in ("\n", "y\n"):
        cli("configs", "delete", CONFIG, code=1, text=answer)
    assert f"config/{CONFIG}" in settings
    cli("configs", "delete", CONFIG, text=f"{CONFIG}\n")
    assert f"config/{CONFIG}" not in settings


@pytest.mark.parametrize(("group", "name"), [("projects", "othello"), ("templates", "run")])
def test_a_refusal_names_the_command_that_removes_the_obstacle(cli, settings, group, name):
    for flag in ("--dry-run", "--yes"):
        assert f"configs delete {CONFIG}" in cli(group, "delete", name, flag, code=1)
    cli("configs", "delete", CONFIG, "--yes", "--stop")
    cli(group, "delete", name, "--yes")
    assert "template/run" not in settings


def test_seeding_creates_a_deleted_config_only_on_request(cli, settings):
    created_names = json.loads(cli("settings", "seed", "demo", "--json"))["made"]
    setting = next(name for name in created_names if name.startswith("config/"))
    cli("configs", "delete", setting.removeprefix("config/"), "--yes", "--stop")
    assert json.loads(cli("settings", "seed", "demo", "--json"))["deleted"] == [setting]
    assert json.loads(cli("settings", "seed", "demo", "--include-deleted", "--json"))["made"] == [setting]


def test_a_sweep_is_deleted_in_one_request_after_it_has_finished(cli, voter, monkeypatch):
    monkeypatch.setattr("statemachine.deletion.sweeps.PURGE_BATCH_ITEMS", 1)
    voter.commit_commands(add_lines(1, 2, 3))
    assert "jobs cancel --type grid" in cli("work", "delete", "--type", "grid", "--yes", code=1)
    cli("jobs", "cancel", "--type", "grid", "--yes")
    assert "--yes" in cli("work", "delete", "--type", "grid", code=2)
    assert "grid" in cli("work", "delete", "--type", "gird", "--yes", code=5)
    assert json.loads(cli("work", "delete", "--type", "grid", "--yes", "--json"))["contents"]["work_items"] == 3
    assert not any(item.line for item in voter.machine.state.work.values())

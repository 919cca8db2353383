"""The warning of `fleet create` about projects whose Python packages the machines will lack."""

from __future__ import annotations

import re
import tomllib
from typing import Any

import pytest

from ringrift_cluster.extensions.ssh_fleet.project_packages import list_package_warnings
from ringrift_cluster.projects.shell_commands import build_stage_argv
from statemachine.settings.projects import ProjectVersion
from statemachine.settings.templates import Template
from tests.support.state_machine import TEMPLATE, change_setting, define_game_config, define_project, digest_of, given


def list_warnings(run: str, *, shell: bool = False, **version_fields: Any) -> list[str]:
    """Return the warnings for a project whose stages all have the command `run`."""
    template = Template(argv=tuple(build_stage_argv(run, shell=shell)), project="othello")
    cluster = given(
        define_project(ProjectVersion(digest_of("code"), **version_fields)),
        change_setting(f"template/{TEMPLATE}", template),
        define_game_config(),
    )
    return list(list_package_warnings(cluster.state))


@pytest.mark.parametrize(
    ("run", "shell"), [("python -m engine", False), ("torchrun train.py", False), ("cd src && python3 -m engine", True)]
)
def test_a_project_that_runs_python_without_a_build_gets_one_example_table(run: str, shell: bool) -> None:
    (warning,) = list_warnings(run, shell=shell)
    table = re.search(r"\[build\]\n.*", warning)
    assert table
    assert tomllib.loads(table[0]) == {"build": {"packages": "requirements.txt"}}


@pytest.mark.parametrize(
    ("run", "shell"),
    [("./engine {out}", False), ("./engine > {out}/games", True), ("python -m executors.workloads.selfplay", False)],
)
def test_executables_and_built_in_programs_get_no_warning(run: str, shell: bool) -> None:
    assert list_warnings(run, shell=shell) == []


@pytest.mark.parametrize("version_fields", [{"build": ("make",)}, {"python": ".venv/bin/python"}])
def test_a_project_with_a_build_gets_no_warning(version_fields: dict[str, Any]) -> None:
    assert list_warnings("python play.py", **version_fields) == []

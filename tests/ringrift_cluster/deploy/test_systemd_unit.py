"""The systemd units are valid, and agree on how a node stops and restarts."""

from __future__ import annotations

import shutil
import subprocess
import sys
from collections import defaultdict
from pathlib import Path

import pytest

from executors.agent.departure import EVACUATION_TIMEOUT_S
from ringrift_cluster.fleet.systemd_unit import render_fleet_unit, render_manual_unit
from ringrift_cluster.node.shutdown import EXIT_HALTED, EXIT_RESTART, EXIT_SETUP
from statemachine.settings import Timing

UNIT = Path(__file__).parents[3] / "deploy" / "ringrift-node.service"
UNITS = {
    "manual": render_manual_unit(),
    "system": render_fleet_unit("n", "/bin/true", is_system=True),
    "user": render_fleet_unit("n", "/bin/true", is_system=False),
}
for_each_unit = pytest.mark.parametrize("kind", UNITS)


def read_settings(kind: str) -> dict[str, list[str]]:
    """Return the values of each setting, combined from all lines that set it."""
    found: dict[str, list[str]] = defaultdict(list)
    for line in UNITS[kind].splitlines():
        name, given, value = line.partition("=")
        if given and not line.startswith("#"):
            found[name] += value.split()
    return found


def test_the_shipped_file_is_current() -> None:
    assert UNIT.read_text() == render_manual_unit(), "run make reference"


@for_each_unit
def test_the_node_alone_stops_its_jobs_and_has_the_time(kind: str) -> None:
    unit = read_settings(kind)
    assert unit["KillMode"] == ["process"]
    assert int(unit["TimeoutStopSec"][0]) > Timing().grace_ms / 1000 + EVACUATION_TIMEOUT_S


def test_system_units_have_a_home_directory() -> None:
    assert read_settings("system")["User"] == ["root"]
    unit = read_settings("manual")
    variables = dict(entry.split("=") for entry in unit["Environment"])
    assert {variables["HOME"], variables["RINGRIFT_DATA_DIR"]} == {
        f"/var/lib/{name}" for name in unit["StateDirectory"]
    }


@for_each_unit
def test_node_restarts_except_after_permanent_errors_or_a_requested_stop(kind: str) -> None:
    unit = read_settings(kind)
    assert unit["Restart"] == ["on-failure"]
    told_twice = [128 + 2, 128 + 15]
    assert [int(code) for code in unit["RestartPreventExitStatus"]] == [EXIT_SETUP, EXIT_HALTED, *told_twice]
    assert str(EXIT_RESTART) not in unit["RestartPreventExitStatus"]
    assert {"SIGHUP", "SIGPIPE"} == set(unit["RestartForceExitStatus"])


@for_each_unit
def test_a_job_that_is_killed_for_memory_does_not_stop_its_node(kind: str) -> None:
    assert read_settings(kind)["OOMPolicy"] == ["continue"]


def test_data_directory_is_accessible_only_to_its_owner() -> None:
    assert read_settings("manual")["StateDirectoryMode"] == ["0700"]


@pytest.mark.skipif(shutil.which("systemd-analyze") is None, reason="systemd-analyze is not installed")
@for_each_unit
def test_systemd_finds_nothing_wrong_with_the_unit(tmp_path: Path, kind: str) -> None:
    unit = tmp_path / UNIT.name
    unit.write_text(UNITS[kind].replace("/opt/ringrift/venv/bin/ringrift-node", sys.executable))
    ran = subprocess.run(["systemd-analyze", "verify", str(unit)], capture_output=True, text=True, check=False)
    assert (ran.returncode, ran.stderr) == (0, "")

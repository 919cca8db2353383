"""The systemd unit file is valid and has the intended restart policy."""

from __future__ import annotations

import shutil
import subprocess
import sys
from collections import defaultdict
from pathlib import Path

import pytest

from ringrift_cluster.node.lifecycle import EXIT_HALTED, EXIT_RESTART, EXIT_SETUP

UNIT = Path(__file__).parents[3] / "deploy" / "ringrift-node.service"


def settings() -> dict[str, list[str]]:
    """Return the values of each setting, combined from all lines that set it."""
    found: dict[str, list[str]] = defaultdict(list)
    for line in UNIT.read_text().splitlines():
        name, given, value = line.partition("=")
        if given and not line.startswith("#"):
            found[name] += value.split()
    return found


def test_node_restarts_except_after_permanent_errors_or_a_requested_stop() -> None:
    unit = settings()
    assert unit["Restart"] == ["on-failure"]
    told_twice = [128 + 2, 128 + 15]
    assert [int(code) for code in unit["RestartPreventExitStatus"]] == [EXIT_SETUP, EXIT_HALTED, *told_twice]
    assert str(EXIT_RESTART) not in unit["RestartPreventExitStatus"]
    assert {"SIGHUP", "SIGPIPE"} == set(unit["RestartForceExitStatus"])


def test_a_job_that_is_killed_for_memory_does_not_stop_its_node() -> None:
    assert settings()["OOMPolicy"] == ["continue"]


def test_data_directory_is_accessible_only_to_its_owner() -> None:
    assert settings()["StateDirectoryMode"] == ["0700"]


@pytest.mark.skipif(shutil.which("systemd-analyze") is None, reason="systemd-analyze is not installed")
def test_systemd_finds_nothing_wrong_with_the_unit(tmp_path: Path) -> None:
    unit = tmp_path / UNIT.name
    unit.write_text(UNIT.read_text().replace("/opt/ringrift/venv/bin/ringrift-node", sys.executable))
    ran = subprocess.run(["systemd-analyze", "verify", str(unit)], capture_output=True, text=True, check=False)
    assert (ran.returncode, ran.stderr) == (0, "")

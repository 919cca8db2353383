"""The advice on installing an extra names a command for the right environment."""

from __future__ import annotations

import shlex
import subprocess
import sys
import sysconfig
from pathlib import Path

import pytest

from executors.engines.extras import advise_on_extra
from executors.packages.layers import create_layer


def read_first_command(advice: str) -> list[str]:
    return shlex.split(advice.split("`")[1])


def test_the_command_names_this_interpreter(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sys, "executable", "/my files/bin/python")
    command = read_first_command(advise_on_extra("s3"))
    assert (command[0], command[-1]) == ("/my files/bin/python", "s3")


def test_a_job_gives_the_advice_of_its_node(tmp_path: Path) -> None:
    create_layer(Path(sys.prefix), tmp_path / "layer")
    script = "from executors.engines.extras import advise_on_extra; print(advise_on_extra('s3'))"
    python = tmp_path / "layer" / "bin" / Path(sys.executable).name
    assert subprocess.check_output([python, "-c", script], text=True).strip() == advise_on_extra("s3")


def test_remote_nodes_and_releases_of_a_fleet_use_fleet_install(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    expected = ["ringrift-node", "fleet", "install", "gpu-1", "--extra", "s3"]
    assert read_first_command(advise_on_extra("s3", "gpu-1", is_remote=True)) == expected
    (tmp_path / "libraries.pth").touch()
    monkeypatch.setattr(sysconfig, "get_path", lambda name: str(tmp_path))
    assert read_first_command(advise_on_extra("s3", "gpu-1")) == expected


@pytest.mark.system
def test_the_installer_accepts_the_command_and_knows_the_advised_extras(tmp_path: Path) -> None:
    command = read_first_command(advise_on_extra("nonexistent"))
    process = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False)
    assert process.returncode == 1
    assert all(name in process.stderr for name in ("nonexistent", "demo", "openspiel", "s3", "workloads"))

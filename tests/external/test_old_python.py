"""Installation on a machine that has only Python 3.10, without pip. It downloads from PyPI and conda-forge."""

from __future__ import annotations

import os
import shutil
import subprocess
from pathlib import Path

import pytest

from ringrift_cluster.fleet import wheel
from tests.system.cluster.test_fleet import Operator

PYTHON_310 = os.environ.get("RINGRIFT_TEST_PYTHON310", "")
pytestmark = [pytest.mark.cluster, pytest.mark.long("test-old-python")]


def test_a_node_gets_its_own_interpreter_and_the_pinned_libraries(tmp_path: Path) -> None:
    programs = tmp_path / "system/bin"
    subprocess.run([PYTHON_310, "-m", "venv", "--without-pip", programs.parent], check=True)
    for name in ("sh", "dirname", "env", "readlink", "sleep"):
        (programs / name).symlink_to(str(shutil.which(name)))
    operator = Operator(tmp_path)
    try:
        authorized = operator.machines["a"].directory / "authorized"
        authorized.write_text(f'command="PATH={programs}; eval \\"$SSH_ORIGINAL_COMMAND\\"" {authorized.read_text()}')
        node = operator.node("a")
        shutil.rmtree(node)
        ports = ("--set", f"port={operator.port}", "--set", f"raft_port={operator.raft_port}")
        print(operator.run("fleet", "create", operator.place("a", "a"), *ports, "--accept-new"))
        assert (node / "current/bin/python").resolve().is_relative_to(node / "python")
        frozen = subprocess.check_output([node / "env/bin/python", "-m", "pip", "freeze"], text=True).lower()
        pins = (Path(__file__).parents[2] / "constraints.txt").read_text().lower()
        assert {line for line in frozen.splitlines() if not line.startswith("ringrift")} <= set(pins.splitlines())

        release = wheel.build_wheel_from_running_code("99.0")
        (tmp_path / release.filename).write_bytes(release.data)
        print(operator.run("fleet", "update", "--to", str(tmp_path / release.filename), "--restart"))
        assert (node / "current").resolve().name == release.release
    finally:
        operator.stop()

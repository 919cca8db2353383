"""Installation on a machine that has only Python 3.10, without pip. It downloads from PyPI and conda-forge."""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from ringrift_cluster.fleet import private_python, wheel
from tests.support.wheels import read_files
from tests.system.cluster.test_fleet import Operator

ROOT = Path(__file__).parents[2]
#: The last release that ran on Python 3.11.
COMMIT_OF_0_8_0 = "282da93"
PYTHON_310 = os.environ.get("RINGRIFT_TEST_PYTHON310", "")
pytestmark = [pytest.mark.cluster, pytest.mark.long("test-old-python")]


@pytest.fixture
def operator(tmp_path: Path) -> Iterator[Operator]:
    programs = tmp_path / "system/bin"
    subprocess.run([PYTHON_310, "-m", "venv", "--without-pip", programs.parent], check=True)
    for name in ("sh", "dirname", "env", "readlink", "sleep"):
        (programs / name).symlink_to(str(shutil.which(name)))
    operator = Operator(tmp_path)
    authorized = operator.machines["a"].directory / "authorized"
    authorized.write_text(f'command="PATH={programs}; eval \\"$SSH_ORIGINAL_COMMAND\\"" {authorized.read_text()}')
    shutil.rmtree(operator.node("a"))
    yield operator
    operator.stop()


def build_create_command(operator: Operator) -> list[str]:
    ports = ("--set", f"port={operator.port}", "--set", f"raft_port={operator.raft_port}")
    return ["fleet", "create", operator.place("a", "a"), *ports, "--accept-new"]


def update_to(operator: Operator, release: wheel.Wheel) -> None:
    (path := operator.folder / release.filename).write_bytes(release.data)
    print(operator.run("fleet", "update", "--to", str(path), "--restart"))
    assert (operator.node("a") / "current").resolve().name == release.release


def test_a_node_gets_its_own_interpreter_and_the_pinned_libraries(operator: Operator) -> None:
    node = operator.node("a")
    print(operator.run(*build_create_command(operator)))
    assert (node / "current/bin/python").resolve().is_relative_to(node / private_python.DIRECTORY)
    frozen = subprocess.check_output([node / "env/bin/python", "-m", "pip", "freeze"], text=True).lower()
    pins = (ROOT / "constraints.txt").read_text().lower()
    assert {line for line in frozen.splitlines() if not line.startswith("ringrift")} <= set(pins.splitlines())

    update_to(operator, wheel.build_wheel_from_running_code("99.0"))


def test_a_node_with_a_private_python_3_11_is_upgraded_and_downgraded(operator: Operator, tmp_path: Path) -> None:
    old_release, old_cli = wheel.build_wheel_from_commit(COMMIT_OF_0_8_0, ROOT), tmp_path / "cli/bin/python"
    (tmp_path / old_release.filename).write_bytes(old_release.data)
    uv = (sys.executable, "-m", "uv", "--quiet")
    subprocess.run([*uv, "venv", "--python", sys.executable, tmp_path / "cli"], check=True)
    subprocess.run([*uv, "pip", "install", "--python", old_cli, tmp_path / old_release.filename], check=True)
    command = [old_cli, "-P", "-m", "ringrift_cluster", *build_create_command(operator), "--extra", "s3"]
    subprocess.run(command, env=operator.environment("operator"), check=True)
    node = operator.node("a")
    old_python, old_files = (node / "current/bin/python").resolve(), read_files(node / "env")
    assert old_python == node / "python/bin/python3.11"

    print(operator.run("fleet", "stop", "--all"), operator.run("fleet", "start"))
    assert not (node / private_python.DIRECTORY).exists()

    update_to(operator, wheel.build_wheel_from_running_code())
    assert (node / "current/bin/python").resolve().is_relative_to(node / private_python.DIRECTORY)
    subprocess.run([node / "current/bin/python", "-c", "import obstore"], check=True)
    assert read_files(node / "env") == old_files

    update_to(operator, old_release)
    assert (node / "current/bin/python").resolve() == old_python

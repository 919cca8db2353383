"""The interpreter that runs each request, with a real SSH server and simulated Python versions."""

from __future__ import annotations

import shutil
import zipfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from ringrift_cluster.extensions.ssh_fleet.ssh import MachineFailed, SshAccessOptions, SshMachineConnection
from ringrift_cluster.fleet import private_python
from statemachine.settings import Machine
from tests.support.interpreters import write_fake_python
from tests.support.messages import raises_with
from tests.support.sshd import Sshd
from tests.support.wheels import configure_air_gapped_machine, read_files, write_wheel

pytestmark = pytest.mark.system

#: An installer that copies a prepared directory instead of downloading from conda-forge.
FAKE_RATTLER = """
import shutil, types
Gateway, VirtualPackage = dict, types.SimpleNamespace(detect=list)
async def solve(*arguments, **options): pass
async def install(records, prefix, **options): shutil.copytree({source!r}, prefix, dirs_exist_ok=True)
"""


class RemoteMachine:
    """A machine that has only the interpreters that a test adds to `programs`."""

    def __init__(self, directory: Path, server: Sshd) -> None:
        self.programs, self.node = directory / "bin", directory / "nodes/n"
        self._directory, self._server = directory, server

    def add_node(self) -> None:
        self.node.mkdir(parents=True, exist_ok=True)
        (self.node / "node.toml").touch()
        (self.node / "lock").touch()

    async def send_request(self, op: str, python: str = "", **fields: Any) -> Any:
        server = self._server
        machine = Machine(
            address="127.0.0.1", port=server.port, key_file=str(server.key_file), host_key=server.host_key
        )
        shell = await SshMachineConnection.open("n", machine, SshAccessOptions(str(self.node.parent), python))
        try:
            return await shell.send_request(op, **fields)
        finally:
            await shell.close()

    def pop_used_interpreters(self) -> set[Path]:
        markers = list(self._directory.rglob("python*.used"))
        for marker in markers:
            marker.unlink()
        return {marker.with_suffix("") for marker in markers}


@pytest.fixture
def machine(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[RemoteMachine]:
    write_fake_python(tmp_path / "download/bin/python3", private_python.VERSION)
    installer = write_wheel(configure_air_gapped_machine(tmp_path, monkeypatch), *private_python.INSTALLER.split("=="))
    with zipfile.ZipFile(installer, "a") as archive:
        archive.writestr("rattler.py", FAKE_RATTLER.format(source=str(tmp_path / "download")))
    (tmp_path / "bin").mkdir()
    for name in ("sh", "env"):
        (tmp_path / "bin" / name).symlink_to(str(shutil.which(name)))
    monkeypatch.setenv("PATH", str(tmp_path / "bin"))
    server = Sshd("asyncssh", tmp_path / "sshd")
    yield RemoteMachine(tmp_path, server)
    server.kill()


@pytest.mark.parametrize("is_private", [False, True])
async def test_only_an_update_adds_an_interpreter_to_a_node_with_python_3_11(
    machine: RemoteMachine, is_private: bool
) -> None:
    machine.add_node()
    old_python = write_fake_python(machine.programs / "python3", "3.10" if is_private else "3.11")
    if is_private:
        old_python = write_fake_python(machine.node / "python/bin/python3", "3.11")
        (machine.node / "python/complete").touch()
    old_files = read_files(machine.node / "python")

    assert (await machine.send_request("inspect"))["installed"]
    await machine.send_request("stop")
    assert machine.pop_used_interpreters() == {old_python}
    assert not (machine.node / private_python.DIRECTORY).exists()

    with raises_with(MachineFailed, "absent"):
        await machine.send_request("prepare", wheel="", release="absent")
    assert machine.node / private_python.DIRECTORY / "bin/python3" in machine.pop_used_interpreters()
    assert read_files(machine.node / "python") == old_files


async def test_an_update_adds_no_interpreter_to_a_directory_without_a_node(machine: RemoteMachine) -> None:
    write_fake_python(machine.programs / "python3", "3.11")
    with raises_with(MachineFailed, machine.node, "--dir"):
        await machine.send_request("prepare", wheel="", release="1")
    assert not machine.node.exists()


async def test_a_later_python_is_used_for_an_installation_only_on_request(machine: RemoteMachine) -> None:
    later = write_fake_python(machine.programs / "python3", "3.15")
    default = write_fake_python(machine.programs / "python3.14", "3.14")
    await machine.send_request("look")
    assert machine.pop_used_interpreters() == {default}
    await machine.send_request("look", python=str(later))
    assert machine.pop_used_interpreters() == {later}


async def test_a_specified_python_3_11_manages_a_node_but_installs_nothing(machine: RemoteMachine) -> None:
    python = str(write_fake_python(machine.programs / "python3", "3.11"))
    assert not (await machine.send_request("inspect", python))["installed"]
    for op in ("look", "prepare"):
        with raises_with(MachineFailed, python, "3.14"):
            await machine.send_request(op, python)
    assert not machine.node.exists()

"""Tests of how a node is supervised on its machine, with a fake systemd."""

from __future__ import annotations

import os
import pwd
import shutil
import subprocess
from collections.abc import Callable
from pathlib import Path
from types import SimpleNamespace

import pytest

from ringrift_cluster.fleet import node_service
from ringrift_cluster.fleet.node_service import NodeService, ServiceFailed
from ringrift_cluster.fleet.on_machine import NodeInstallation
from tests.support.systemd import install_fake_systemd
from tests.support.waiting import wait_until

pytestmark = pytest.mark.system

ODD = """odd % $HOME "quo'ted" \\ back; ü"""


@pytest.fixture
def machine(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Callable[..., Path]:
    """Simulate a machine with systemd on which john.doe is logged in, and return the directory of the fakes."""

    def made(*facts: str) -> Path:
        folder = install_fake_systemd(tmp_path / "bin", *facts)
        monkeypatch.setenv("PATH", f"{folder}:{os.environ['PATH']}")
        monkeypatch.setenv("HOME", str(tmp_path))
        monkeypatch.setattr(node_service, "SYSTEMD_RUNTIME_DIR", tmp_path)
        monkeypatch.setattr(os, "geteuid", lambda: 1017)
        monkeypatch.setattr(pwd, "getpwuid", lambda number: SimpleNamespace(pw_name="john.doe"))
        return folder

    return made


def test_a_node_that_would_end_at_the_logout_is_not_installed(machine, tmp_path):
    folder = machine()
    node = NodeInstallation(str(tmp_path / "nodes"), "n")
    with pytest.raises(ServiceFailed, match=r"sudo loginctl enable-linger john\.doe\b"):
        node.install_release({}, "", "", settings={"port": 1})
    assert not node.folder.exists(), "nothing is changed"
    assert "loginctl enable-linger 1017" in (folder / "calls").read_text()
    (folder / "may-linger").touch()
    node.service.ensure_survives_logout()
    assert (folder / "lingering").exists()


def test_without_a_systemd_of_the_user_it_depends_on_what_the_logout_ends(machine, tmp_path):
    folder = machine("no-user")
    service = NodeService(tmp_path, "n")
    assert service.kind == "process"
    service.ensure_survives_logout()
    (folder / "kills").touch()
    with pytest.raises(ServiceFailed, match=r"\broot\b"):
        service.ensure_survives_logout()


@pytest.mark.skipif(shutil.which("systemd-analyze") is None, reason="systemd is not installed")
@pytest.mark.parametrize(
    ("folder", "name"),
    [("plain", "gpu-1"), ("with blank", "a+b"), (ODD, "a@b"), ("with blank", "john.doe"), (ODD, "a/b")],
)
def test_systemd_takes_the_unit_of_any_node_in_any_folder(machine, tmp_path, folder, name):
    machine()
    home = tmp_path / folder / name
    home.mkdir(parents=True)
    service = NodeService(home, name)
    service.install()
    unit = tmp_path / ".config" / "systemd" / "user" / service.unit
    done = subprocess.run(["systemd-analyze", "verify", "--man=no", unit], capture_output=True, text=True)
    assert (done.returncode, done.stderr) == (0, "")


@pytest.mark.parametrize("journal", [True, False])
def test_the_reason_of_a_failure_is_known_also_where_the_journal_is_not(machine, tmp_path, journal):
    machine("lingering", *(["journal"] if journal else []))
    node = NodeInstallation(str(tmp_path / ODD.replace("$", "")), "n")
    node.folder.mkdir(parents=True)
    (node.folder / "node.toml").write_text("port = 1\n")
    node.service.install()
    (node.folder / "start").write_text('echo "ringrift-node: $(basename "$(dirname "$0")") has no disk"; exit 2')
    node.service.restart()
    wait_until(lambda: node.service.get_node_pid() == 0, "the node to end")
    assert node.read_recent_log({})["lines"][-1] == "ringrift-node: n has no disk"


# The process that starts `keep` exits immediately afterwards.
@pytest.mark.filterwarnings("ignore::pytest.PytestUnraisableExceptionWarning")
def test_script_supervised_node_migrates_to_systemd(machine, tmp_path):
    folder = machine("no-user", "lingering")
    before = NodeService(tmp_path / "n", "n")
    before.folder.mkdir()
    before.install()
    (before.folder / "start").write_text('#!/bin/sh\ncd "$(dirname "$0")"; exec sleep 60')
    before.restart()
    kept = wait_until(before.get_node_pid, "the node to run")

    (folder / "no-user").unlink()
    after = NodeService(tmp_path / "n", "n")
    assert (after.kind, after.get_node_pid()) == ("user", kept)
    after.install()
    (after.folder / "start").write_text('#!/bin/sh\ncd "$(dirname "$0")"; exec sleep 60')
    after.restart()
    try:
        assert after.get_node_pid() != kept
        assert before.get_node_pid() == 0
    finally:
        subprocess.run(["systemctl", "--user", "stop", after.unit], check=True)


def test_an_update_renews_an_old_unit_and_requires_one_restart(machine, tmp_path, monkeypatch):
    machine("lingering")
    node = NodeInstallation(str(tmp_path / "nodes"), "n")
    (node.folder / "releases").mkdir(parents=True)
    (node.folder / "node.toml").touch()
    monkeypatch.setattr(node, "_install_wheel_as_release", lambda *_: None)

    def requires_restart() -> bool:
        return node.install_release({"a.whl": b""}, "a.whl", "release")["changed"]

    assert not requires_restart()
    unit_file = tmp_path / ".config/systemd/user" / node.service.unit
    current_text = unit_file.read_text()
    assert not requires_restart()
    unit_file.write_text(f'[Service]\nExecStart=/bin/sh "{node.folder}/start"\n')
    assert requires_restart()
    assert unit_file.read_text() == current_text
    assert requires_restart(), "a repeated update still restarts the node"

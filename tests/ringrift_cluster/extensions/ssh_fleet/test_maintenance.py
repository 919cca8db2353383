"""Tests the remote requests that change or delete the files of an installed node."""

from __future__ import annotations

import io
import os
import subprocess
import zipfile
from pathlib import Path

import pytest

from ringrift_cluster.config.node_settings import Settings
from ringrift_cluster.extensions.ssh_fleet import maintenance
from ringrift_cluster.extensions.ssh_fleet.install import find_log_line_explaining_failure
from ringrift_cluster.extensions.ssh_fleet.maintenance import NodeMaintenanceHandler
from ringrift_cluster.fleet import node_service
from ringrift_cluster.fleet.node_service import NodeService, ServiceFailed
from tests.support.systemd import install_fake_systemd

SECRETS = ("auth_token_file", "join_token_file", "tls_key", "program_env_file")


@pytest.fixture
def node(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> NodeMaintenanceHandler:
    """Return a stopped node with secrets and data, which a fake per-user systemd manages."""
    monkeypatch.setenv("PATH", f"{install_fake_systemd(tmp_path / 'bin')}:{os.environ['PATH']}")
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.setattr(NodeService, "_detect_service_manager", staticmethod(lambda: "user"))
    node = NodeMaintenanceHandler(str(tmp_path / "nodes"), "n")
    programs = ("releases/1/bin/python", "env/pyvenv.cfg", "env-3.14/pyvenv.cfg", "python/bin", "python-3.14/bin")
    for path in ("lock", *programs, "data/raft/journal.db", "node.log"):
        (node.folder / path).parent.mkdir(parents=True, exist_ok=True)
        (node.folder / path).touch()
    (node.folder / "data/node-token").write_text("secret")
    node._write_settings(dict.fromkeys(SECRETS, b"secret"), {"node_id": "n"})
    node.service.install()
    return node


def uninstall(node: NodeMaintenanceHandler, *, purge: bool) -> list[str]:
    return list(node.uninstall_node({}, list(Settings.model_fields), purge)["kept"])


def test_uninstall_deletes_the_unit_and_all_secrets_but_data_only_with_purge(
    node: NodeMaintenanceHandler, tmp_path: Path
) -> None:
    node._write_settings({}, {"join_token_file": None})  # The file remains although no setting refers to it.
    assert uninstall(node, purge=False) == [str(node.folder / "data"), str(node.folder / "node.log")]
    assert (node.folder / "data/raft/journal.db").exists()
    assert not [path for path in node.folder.rglob("*") if path.is_file() and b"secret" in path.read_bytes()]
    assert not [*(tmp_path / ".config/systemd/user").iterdir()]
    assert "--user disable ringrift-node-n.service" in (tmp_path / "bin/calls").read_text()
    assert uninstall(node, purge=True) == []
    assert not node.folder.exists()


@pytest.mark.parametrize("is_linked", [True, False])
def test_purge_keeps_unknown_files_and_everything_outside(
    node: NodeMaintenanceHandler, tmp_path: Path, is_linked: bool
) -> None:
    disk, notes, key = tmp_path / "disk", node.folder / "notes.txt", tmp_path / "id"
    (node.folder / "data").rename(disk)
    notes.touch()
    key.touch()
    if is_linked:
        (node.folder / "data").symlink_to(disk)
    node._write_settings({}, {"ssh_key_file": str(key), **({} if is_linked else {"data_dir": str(disk)})})
    node.write_voter_list({}, ["a=127.0.0.1:1"])
    assert uninstall(node, purge=True) == [str(notes), str(disk), str(key)]
    assert [path.name for path in disk.rglob("*")] == ["raft", "journal.db"]


@pytest.mark.parametrize("missing", ["node.toml", "lock"])
def test_uninstall_refuses_a_directory_that_fleet_install_did_not_create(
    node: NodeMaintenanceHandler, missing: str
) -> None:
    (node.folder / missing).unlink()
    before = sorted(node.folder.rglob("*"))
    with pytest.raises(ServiceFailed):
        uninstall(node, purge=True)
    assert sorted(node.folder.rglob("*")) == before


def test_uninstall_refuses_while_a_job_runs(node: NodeMaintenanceHandler, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(maintenance, "EXIT_TIMEOUT_S", 0.0)
    before = sorted(node.folder.rglob("*"))
    command = ["sh", "-c", "echo; read line", node.folder / "releases/1/bin/python"]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as job:
        assert job.stdout
        job.stdout.readline()
        with pytest.raises(ServiceFailed):
            uninstall(node, purge=True)
    assert sorted(node.folder.rglob("*")) == before


def test_the_unit_of_a_namesake_in_another_directory_is_kept(node: NodeMaintenanceHandler, tmp_path: Path) -> None:
    NodeService(tmp_path, "n").install()
    node.stop_node({})
    uninstall(node, purge=True)
    assert (tmp_path / ".config/systemd/user/ringrift-node-n.service").exists()
    assert not {"stop", "disable"} & {*(tmp_path / "bin/calls").read_text().split()}


def test_a_failed_restore_leaves_the_raft_log_in_place(node: NodeMaintenanceHandler) -> None:
    for offset, part in ((0, b"back"), (4, b"up")):
        node.store_backup_part({"part": part}, offset, 6)
    backup = node.folder / maintenance.UPLOADED_BACKUP
    assert (backup.read_bytes(), backup.stat().st_mode & 0o077) == (b"backup", 0)
    python = node.folder / "releases/1/bin/python"
    python.write_text("#!/bin/sh\nexit 2")
    python.chmod(0o755)
    with pytest.raises(node_service.ServiceFailed):
        node.restore_uploaded_backup({}, "1", "n=127.0.0.1:1", "restore-id")
    assert (node.folder / "data/raft/journal.db").exists()
    assert not backup.exists()


def test_a_former_voter_that_listens_on_all_interfaces_keeps_its_address(node: NodeMaintenanceHandler) -> None:
    node._write_settings({}, {"bind": "::", "cluster": ["a=127.0.0.1:1/2", "n=127.0.0.2:3/4"]})
    node.write_voter_list({}, ["a=127.0.0.1:1/2"])
    assert node._read_settings()["advertise"] == "127.0.0.2:3"
    assert not node.unapplied.exists()


def test_an_installed_release_is_repacked_as_its_wheel(node: NodeMaintenanceHandler) -> None:
    with pytest.raises(ServiceFailed, match="--to"):
        node._build_wheel_from_installed_release("1")
    site_packages, record = node.folder / "releases/1/lib/python3.11/site-packages", "p-1.0+x.dist-info/RECORD"
    (site_packages / record).parent.mkdir(parents=True)
    (site_packages / record).write_text(f"p.py,sha256=0,0\n{record},,\n")
    for name in ("p.py", "libraries.pth"):
        (site_packages / name).touch()
    name, data = node._build_wheel_from_installed_release("1")
    assert (name, zipfile.ZipFile(io.BytesIO(data)).namelist()) == ("p-1.0+x-py3-none-any.whl", ["p.py", record])


def test_a_failure_is_explained_by_the_last_error_in_the_log() -> None:
    error, exit_line = "time=1 level=error event=shut_out", "time=2 level=info event=node_left"
    assert find_log_line_explaining_failure([error, exit_line]) == error
    assert find_log_line_explaining_failure([error, "ringrift-node: no disk", exit_line]) == "ringrift-node: no disk"
    assert (find_log_line_explaining_failure([exit_line]), find_log_line_explaining_failure([])) == (exit_line, "")

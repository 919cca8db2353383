"""A new voter refuses a data directory on NFS or Lustre; other nodes start with a warning."""

from __future__ import annotations

from types import SimpleNamespace

import psutil
import pytest

from ringrift_cluster.config.members import SettingsError
from ringrift_cluster.node.doctor.disk import check_file_system
from ringrift_cluster.node.network_file_systems import check_data_dir_mount
from ringrift_cluster.raft.data_dir import DataDir
from statemachine.conditions import Severity


def mount(monkeypatch, path, fs_type):
    partitions = [SimpleNamespace(mountpoint=str(path), fstype=fs_type, opts="rw")]
    monkeypatch.setattr(psutil, "disk_partitions", lambda all: partitions)


@pytest.mark.parametrize("fs_type", ["nfs", "nfs4", "lustre"])
def test_only_a_new_voter_is_refused(tmp_path, monkeypatch, caplog, fs_type):
    mount(monkeypatch, tmp_path, fs_type)
    data_dir = tmp_path / "data"
    with pytest.raises(SettingsError, match=fs_type):
        check_data_dir_mount(data_dir, is_voter=True)
    check_data_dir_mount(data_dir, is_voter=False)
    DataDir(data_dir).journal_file.parent.mkdir(parents=True)
    DataDir(data_dir).journal_file.touch()
    check_data_dir_mount(data_dir, is_voter=True)
    assert caplog.text.count("event=data_dir_on_network") == 2


@pytest.mark.parametrize(("fs_type", "warnings"), [("9p", 1), ("ext4", 0)])
def test_other_file_systems_are_accepted(tmp_path, monkeypatch, caplog, fs_type, warnings):
    mount(monkeypatch, tmp_path, fs_type)
    check_data_dir_mount(tmp_path, is_voter=True)
    assert len(caplog.records) == warnings


@pytest.mark.parametrize(
    ("fs_type", "status"),
    [
        ("fuse", Severity.WARNING),
        ("fuse.juicefs", Severity.WARNING),
        ("fuse.sshfs", Severity.FAILED),
        ("fuse.fuse-overlayfs", Severity.OK),
        ("fuseblk", Severity.OK),
    ],
)
def test_a_voter_starts_on_fuse_and_warns_unless_the_type_is_local(tmp_path, monkeypatch, caplog, fs_type, status):
    mount(monkeypatch, tmp_path, fs_type)
    check_data_dir_mount(tmp_path, is_voter=True)
    assert bool(caplog.records) == (status is not Severity.OK)
    assert [check.severity for check in check_file_system(tmp_path, is_voter=True)] == [status]

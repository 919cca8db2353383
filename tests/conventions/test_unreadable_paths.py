"""A path that cannot be examined is not taken for a missing one where that would destroy data or hide the cause."""

from __future__ import annotations

import datetime as dt
import errno
import os
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from executors.packages import environment_store
from executors.storage.disk_errors import exists_or_raise
from executors.storage.store import BlobStore
from ringrift_cluster.raft import recovery
from ringrift_cluster.raft.data_dir import DataDir
from ringrift_cluster.raft.errors import DiskFailed
from ringrift_cluster.raft.log_store import SqliteJournalStore
from ringrift_cluster.raft.verify import verify_data_dir
from ringrift_cluster.security.certs import create_ca_key_pair
from ringrift_cluster.security.trust import make_client_context_without_crl


def deny_access(monkeypatch: pytest.MonkeyPatch, denied_path: Path) -> None:
    """Simulate the error, because file modes do not apply to root."""
    stat = os.stat

    def stat_unless_denied(path: Any, **options: Any) -> os.stat_result:
        if str(path) == str(denied_path):
            raise PermissionError(errno.EACCES, os.strerror(errno.EACCES), str(path))
        return stat(path, **options)

    monkeypatch.setattr(os, "stat", stat_unless_denied)


def test_a_path_is_missing_if_its_parent_is_missing_or_is_a_file(tmp_path: Path) -> None:
    (tmp_path / "file").touch()
    assert [exists_or_raise(tmp_path / name) for name in ("file", "file/a", "none", "none/a")] == [True] + 3 * [False]


@pytest.mark.parametrize(
    "examine",
    [verify_data_dir, recovery.require_directory_without_voter, lambda path: recovery.read_surviving_state(path, "a")],
)
def test_an_unreadable_raft_directory_is_not_reported_as_missing(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, examine: Callable[[Path], object]
) -> None:
    deny_access(monkeypatch, DataDir(tmp_path).raft_dir)
    with pytest.raises(PermissionError):
        examine(tmp_path)


def test_an_unreadable_journal_is_not_reported_as_damaged(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    journal = tmp_path / "journal.db"
    SqliteJournalStore(journal).close()
    deny_access(monkeypatch, journal)
    with pytest.raises(DiskFailed):
        SqliteJournalStore(journal, read_only=True)


def test_the_metadata_of_an_unreadable_file_is_kept(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    store = BlobStore(tmp_path)
    file = store.path_for_digest("a" * 64)
    file.parent.mkdir(parents=True, exist_ok=True)
    file.with_suffix(".json").touch()
    deny_access(monkeypatch, file)
    with pytest.raises(PermissionError):
        store.collect_garbage([], -1)
    assert file.with_suffix(".json").exists()


def test_an_environment_with_an_unreadable_user_is_not_unused(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "users").mkdir()
    (tmp_path / "users/tree").symlink_to(tmp_path)
    deny_access(monkeypatch, tmp_path / "users/tree")
    with pytest.raises(PermissionError):
        environment_store._is_unused_since(tmp_path, float("inf"))


def test_an_unreadable_revocation_list_is_not_skipped(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "ca.crt").write_bytes(create_ca_key_pair("ca", dt.datetime.now(dt.UTC), days=1).cert)
    assert make_client_context_without_crl(tmp_path / "ca.crt") is not None
    (tmp_path / "ca.crl").symlink_to("private/ca.crl")
    deny_access(monkeypatch, tmp_path / "ca.crl")
    assert make_client_context_without_crl(tmp_path / "ca.crt") is None

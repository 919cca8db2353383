"""Durable writes and disk probes where fsync does not flush the drive and posix_fallocate is missing."""

from __future__ import annotations

import errno
import fcntl
import os
from contextlib import closing
from pathlib import Path

import pytest

from executors.agent.state_db import StateDb
from executors.storage import durable_files
from executors.storage.disk_errors import probe_disk
from ringrift_cluster.raft.data_dir import DataDir
from ringrift_cluster.raft.log_store import SqliteJournalStore

ROOT = Path(__file__).parents[2]


@pytest.mark.parametrize(("error", "calls"), [(0, ["full"]), (errno.ENOTSUP, ["full", "fsync"]), (errno.EIO, None)])
def test_fsync_replaces_a_full_sync_only_where_that_is_unsupported(
    monkeypatch: pytest.MonkeyPatch, error: int, calls: list[str] | None
) -> None:
    made = []

    def full_sync(descriptor: int, command: int) -> None:
        made.append("full")
        if error:
            raise OSError(error, os.strerror(error))

    monkeypatch.setattr(fcntl, "F_FULLFSYNC", 51, raising=False)
    monkeypatch.setattr(fcntl, "fcntl", full_sync)
    monkeypatch.setattr(os, "fsync", lambda descriptor: made.append("fsync"))
    if calls is None:
        with pytest.raises(OSError, match=os.strerror(error)):
            durable_files.sync_descriptor(0)
    else:
        durable_files.sync_descriptor(0)
    assert made == (calls or ["full"])


def test_only_the_shared_helper_calls_fsync() -> None:
    sources = [path for package in ("executors", "ringrift_cluster") for path in (ROOT / package).rglob("*.py")]
    callers = [path for path in sources if "os.fsync(" in (text := path.read_text()) or "os.fdatasync(" in text]
    assert callers == [Path(durable_files.__file__)]


def test_the_job_database_flushes_the_drive(tmp_path: Path) -> None:
    with closing(StateDb(tmp_path / "ledger.sqlite")) as database:
        assert database._db.execute("PRAGMA fullfsync").fetchone() == (1,)


def test_the_raft_log_flushes_the_drive(tmp_path: Path) -> None:
    DataDir(tmp_path).create()
    with closing(SqliteJournalStore(DataDir(tmp_path).journal_file)) as store:
        assert store._db.execute("PRAGMA fullfsync").fetchone() == (1,)


def test_a_full_disk_is_found_without_posix_fallocate(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def write_to_full_disk(descriptor: int, data: bytes) -> int:
        raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

    monkeypatch.delattr(os, "posix_fallocate", raising=False)
    assert probe_disk(tmp_path) is None
    with monkeypatch.context() as full:
        full.setattr(os, "write", write_to_full_disk)
        trouble = probe_disk(tmp_path)
    assert trouble is not None
    assert trouble.is_full

"""Disk errors from the OS and SQLite are distinguished from corruption and reported with a remedy."""

from __future__ import annotations

import errno
import os
import resource
import sqlite3
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

from executors.storage import disk_errors
from executors.storage.disk_errors import (
    DiskError,
    diagnose_error,
    find_underlying_disk_error,
    is_sqlite_corruption_error,
    probe_disk,
)


def said_by_sqlite(code: int) -> sqlite3.Error:
    error: Any = sqlite3.OperationalError("disk I/O error")
    error.sqlite_errorcode = code
    return error  # type: ignore[no-any-return]


@pytest.mark.parametrize(
    ("number", "named"),
    [
        (errno.ENOSPC, None),
        (errno.EDQUOT, None),
        (errno.EROFS, "dmesg"),
        (errno.EACCES, "/there/file"),
        (errno.EPERM, "/there/file"),
        (errno.EMFILE, "ulimit -n"),
        (errno.ENFILE, "fs.file-max"),
        (errno.EFBIG, "ulimit -f"),
    ],
)
def test_temporary_disk_errors_are_reported_as_transient(
    number: int, named: str | None, monkeypatch: pytest.MonkeyPatch
) -> None:
    # SQLite reports `disk I/O error` in all these cases, so the cause is obtained from the OS.
    monkeypatch.setattr(disk_errors, "probe_disk", lambda path: DiskError(number, path, ""))
    for error in (OSError(number, os.strerror(number)), said_by_sqlite(sqlite3.SQLITE_IOERR_WRITE)):
        trouble = diagnose_error(Path("/there/file"), error)
        assert (trouble.number, trouble.path, trouble.is_transient) == (number, Path("/there/file"), True)
        assert named is None or named in str(trouble)


def test_device_and_sync_failures_are_not_transient(tmp_path: Path) -> None:
    for error in (
        OSError(errno.EIO, "Input/output error"),
        said_by_sqlite(sqlite3.SQLITE_IOERR_READ),
        said_by_sqlite(sqlite3.SQLITE_IOERR_FSYNC),
    ):
        found = diagnose_error(tmp_path / "file", error)
        assert "dmesg" in str(found)
        assert not found.is_transient


def test_only_corruption_detected_by_sqlite_counts_as_damage(tmp_path: Path) -> None:
    (tmp_path / "text").write_bytes(b"this is no database" * 100)
    with closing(sqlite3.connect(tmp_path / "text")) as database, pytest.raises(sqlite3.DatabaseError) as caught:
        database.execute("select 1 from sqlite_master")
    assert is_sqlite_corruption_error(caught.value)
    assert is_sqlite_corruption_error(said_by_sqlite(sqlite3.SQLITE_CORRUPT_INDEX))
    for code in (sqlite3.SQLITE_FULL, sqlite3.SQLITE_CANTOPEN, sqlite3.SQLITE_READONLY, sqlite3.SQLITE_IOERR_SHMSIZE):
        assert not is_sqlite_corruption_error(said_by_sqlite(code))
    assert not is_sqlite_corruption_error(OSError(errno.EIO, ""))


def test_a_database_that_another_program_has_locked_is_called_that(tmp_path: Path) -> None:
    holder = sqlite3.connect(tmp_path / "db")
    holder.execute("begin exclusive")
    with (
        closing(sqlite3.connect(tmp_path / "db", timeout=0)) as waiter,
        pytest.raises(sqlite3.OperationalError) as caught,
    ):
        waiter.execute("create table t (x)")
    holder.close()
    assert diagnose_error(tmp_path / "db", caught.value).number == errno.EBUSY


def test_a_process_without_file_handles_is_named(tmp_path: Path) -> None:
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    assert probe_disk(tmp_path / "file") is None
    resource.setrlimit(resource.RLIMIT_NOFILE, (0, hard))
    try:
        found = probe_disk(tmp_path / "file")
    finally:
        resource.setrlimit(resource.RLIMIT_NOFILE, (soft, hard))
    assert found is not None
    assert found.number == errno.EMFILE


def test_underlying_disk_error_is_found_and_a_refused_socket_is_not_one(tmp_path: Path) -> None:
    trouble = DiskError(errno.ENOSPC, tmp_path, "")
    outer = RuntimeError("outer")
    outer.__cause__ = ValueError("its log cannot be opened")
    outer.__cause__.__cause__ = trouble
    assert find_underlying_disk_error(outer, tmp_path) is trouble
    found = find_underlying_disk_error(OSError(errno.ENOSPC, os.strerror(errno.ENOSPC)), tmp_path)
    assert found is not None
    assert found.path == tmp_path
    assert find_underlying_disk_error(PermissionError(errno.EACCES, "Permission denied"), tmp_path) is None
    assert find_underlying_disk_error(ValueError("a mistake"), tmp_path) is None

"""Disk errors from the OS and SQLite are distinguished from corruption and reported with a remedy."""

from __future__ import annotations

import errno
import os
import resource
import sqlite3
from pathlib import Path
from typing import Any

import pytest

from executors.storage import disk_errors
from executors.storage.disk_errors import DiskTrouble, find_trouble, is_damage, trouble_behind, trouble_with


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
def test_what_a_disk_cannot_do_now_is_named_and_passes(
    number: int, named: str | None, monkeypatch: pytest.MonkeyPatch
) -> None:
    # SQLite reports `disk I/O error` in all these cases, so the cause is obtained from the OS.
    monkeypatch.setattr(disk_errors, "find_trouble", lambda path: DiskTrouble(number, path, ""))
    for error in (OSError(number, os.strerror(number)), said_by_sqlite(sqlite3.SQLITE_IOERR_WRITE)):
        trouble = trouble_with(Path("/there/file"), error)
        assert (trouble.number, trouble.path, trouble.passes) == (number, Path("/there/file"), True)
        assert named is None or named in str(trouble)


def test_a_failed_device_and_a_failed_sync_do_not_pass(tmp_path: Path) -> None:
    for error in (
        OSError(errno.EIO, "Input/output error"),
        said_by_sqlite(sqlite3.SQLITE_IOERR_READ),
        said_by_sqlite(sqlite3.SQLITE_IOERR_FSYNC),
    ):
        found = trouble_with(tmp_path / "file", error)
        assert "dmesg" in str(found)
        assert not found.passes


def test_only_what_sqlite_has_read_and_found_wrong_is_damage(tmp_path: Path) -> None:
    (tmp_path / "text").write_bytes(b"this is no database" * 100)
    with pytest.raises(sqlite3.DatabaseError) as caught:
        sqlite3.connect(tmp_path / "text").execute("select 1 from sqlite_master")
    assert is_damage(caught.value)
    assert is_damage(said_by_sqlite(sqlite3.SQLITE_CORRUPT_INDEX))
    for code in (sqlite3.SQLITE_FULL, sqlite3.SQLITE_CANTOPEN, sqlite3.SQLITE_READONLY, sqlite3.SQLITE_IOERR_SHMSIZE):
        assert not is_damage(said_by_sqlite(code))
    assert not is_damage(OSError(errno.EIO, ""))


def test_a_database_that_another_program_has_locked_is_called_that(tmp_path: Path) -> None:
    holder = sqlite3.connect(tmp_path / "db")
    holder.execute("begin exclusive")
    with pytest.raises(sqlite3.OperationalError) as caught:
        sqlite3.connect(tmp_path / "db", timeout=0).execute("create table t (x)")
    holder.close()
    assert trouble_with(tmp_path / "db", caught.value).number == errno.EBUSY


def test_a_process_without_file_handles_is_named(tmp_path: Path) -> None:
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    assert find_trouble(tmp_path / "file") is None
    resource.setrlimit(resource.RLIMIT_NOFILE, (0, hard))
    try:
        found = find_trouble(tmp_path / "file")
    finally:
        resource.setrlimit(resource.RLIMIT_NOFILE, (soft, hard))
    assert found is not None
    assert found.number == errno.EMFILE


def test_the_trouble_behind_an_error_is_found_and_a_refused_socket_is_none(tmp_path: Path) -> None:
    trouble = DiskTrouble(errno.ENOSPC, tmp_path, "")
    outer = RuntimeError("outer")
    outer.__cause__ = ValueError("its log cannot be opened")
    outer.__cause__.__cause__ = trouble
    assert trouble_behind(outer, tmp_path) is trouble
    found = trouble_behind(OSError(errno.ENOSPC, os.strerror(errno.ENOSPC)), tmp_path)
    assert found is not None
    assert found.path == tmp_path
    assert trouble_behind(PermissionError(errno.EACCES, "Permission denied"), tmp_path) is None
    assert trouble_behind(ValueError("a mistake"), tmp_path) is None

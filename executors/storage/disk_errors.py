"""Translates OS and SQLite errors into a description of the disk problem and its fix.

A full disk, a read-only disk or a permission error does not imply corrupt data. A file is considered corrupt only if it
was read and its content is invalid.
"""

from __future__ import annotations

import errno
import os
import sqlite3
import tempfile
from contextlib import ExitStack
from pathlib import Path

_FORBIDDEN = "user {user} cannot access {path}; run as its owner, or grant that user read and write permission"
#: Message templates that state the problem and its fix, by errno.
_MESSAGES = {
    errno.ENOSPC: "the disk is full; free up disk space",
    errno.EDQUOT: "user {user} has exceeded the disk quota; free up disk space or raise the quota",
    errno.EROFS: "the disk is read-only; check `dmesg` for a disk failure and make the disk writable again",
    errno.EACCES: _FORBIDDEN,
    errno.EPERM: _FORBIDDEN,
    errno.EFBIG: "{path} has reached this process's file size limit; raise `ulimit -f`",
    errno.EMFILE: "this process has too many open files; raise `ulimit -n` (LimitNOFILE in a systemd unit)",
    errno.ENFILE: "this machine has too many open files; raise fs.file-max or stop the processes that hold them",
    errno.EBUSY: "another program has locked {path}; stop that program",
    errno.EIO: "the disk reported an I/O error; check `dmesg` and replace the disk if it is failing",
}
_FULL_ERRNOS = (errno.ENOSPC, errno.EDQUOT)
#: Errors treated as disk problems even without a file name: sockets cannot cause them, or they block all I/O.
_DISK_ERRNOS = frozenset({errno.ENOSPC, errno.EDQUOT, errno.EROFS, errno.EFBIG, errno.EMFILE, errno.ENFILE})

_SQLITE_CORRUPTION_CODES = frozenset({sqlite3.SQLITE_CORRUPT, sqlite3.SQLITE_NOTADB})
#: The errno for each extended or primary SQLite result code. For other codes, SQLite does not expose the OS error.
_SQLITE_ERRNOS = {
    sqlite3.SQLITE_FULL: errno.ENOSPC,
    sqlite3.SQLITE_BUSY: errno.EBUSY,
    sqlite3.SQLITE_LOCKED: errno.EBUSY,
    # After a failed sync, whatever the cause, it is unknown which parts of the file are on disk.
    sqlite3.SQLITE_IOERR_FSYNC: errno.EIO,
    sqlite3.SQLITE_IOERR_DIR_FSYNC: errno.EIO,
}
#: The errno to assume for a SQLite result code if probing the disk afterwards finds no problem.
_SQLITE_GUESSES = {sqlite3.SQLITE_IOERR_SHMSIZE: errno.ENOSPC, sqlite3.SQLITE_IOERR: errno.EIO}
#: The free space and file descriptors that SQLite may need to open a database.
_PROBE_BYTES = 1 << 20
_SQLITE_FILES = 4


class DiskError(Exception):
    """A disk problem. The message describes the problem and its fix."""

    def __init__(self, number: int, path: Path, fallback_message: str) -> None:
        """Build the message for the errno `number`. `fallback_message` is used if the errno has no message template."""
        self.number = number
        self.path = path
        text = _MESSAGES.get(number, "{fallback}")
        super().__init__(text.format(user=os.geteuid(), path=path, fallback=fallback_message))

    @property
    def is_full(self) -> bool:
        return self.number in _FULL_ERRNOS

    @property
    def is_transient(self) -> bool:
        """Whether the problem can be temporary, unlike a hardware failure, so that a node may wait for it to clear."""
        return self.number in _MESSAGES and self.number != errno.EIO


def exists_or_raise(path: Path) -> bool:
    """Return whether a path exists, or raise OSError if that cannot be determined.

    `Path.exists` takes a permission or I/O error for a missing file. Use this function where a missing file leads to
    deleting or replacing data, or to a report of damage.
    """
    try:
        path.stat()
    except FileNotFoundError, NotADirectoryError:
        return False
    return True


def is_out_of_space_error(error: OSError) -> bool:
    """Return whether a write failed, or was refused, for lack of disk space."""
    return error.errno in _FULL_ERRNOS


def is_sqlite_corruption_error(error: Exception) -> bool:
    """Return whether a SQLite error means that the database file is corrupt."""
    return _get_sqlite_error_code(error) & 0xFF in _SQLITE_CORRUPTION_CODES


def diagnose_error(path: Path, error: Exception) -> DiskError:
    """Diagnose why a file could not be used, given an OSError or a sqlite3.Error other than corruption."""
    if isinstance(error, OSError):
        return DiskError(error.errno or 0, Path(str(error.filename or path)), error.strerror or str(error))
    code = _get_sqlite_error_code(error)
    for candidate_code in (code, code & 0xFF):
        if candidate_code in _SQLITE_ERRNOS:
            return DiskError(_SQLITE_ERRNOS[candidate_code], path, str(error))
    assumed_errno = _SQLITE_GUESSES.get(code, _SQLITE_GUESSES.get(code & 0xFF, 0))
    return probe_disk(path) or DiskError(assumed_errno, path, str(error))


def probe_disk(path: Path, free_bytes: int = _PROBE_BYTES) -> DiskError | None:
    """Check that a SQLite database can be opened and that its disk has `free_bytes` free. Return any problem."""
    probed_path = path
    with ExitStack() as open_files:  # Keep all files open at the same time, as SQLite does.
        try:
            for probed_path in (path, path.with_name(f"{path.name}-wal"), path.with_name(f"{path.name}-shm")):
                if probed_path.is_file():
                    open_files.callback(os.close, os.open(probed_path, os.O_RDWR | os.O_CLOEXEC))
            probed_path = path if path.is_dir() else path.parent
            for _ in range(_SQLITE_FILES):
                open_files.callback(os.close, os.open(probed_path, os.O_RDONLY | os.O_CLOEXEC))
            file = open_files.enter_context(tempfile.TemporaryFile(dir=probed_path))
            allocate_file_space(file.fileno(), free_bytes)
        except OSError as error:
            return DiskError(error.errno or 0, probed_path, error.strerror or str(error))
    return None


def allocate_file_space(descriptor: int, size: int) -> None:
    """Allocate disk space for an empty file. Raises OSError."""
    if hasattr(os, "posix_fallocate"):
        os.posix_fallocate(descriptor, 0, size)
        return
    # macOS has no posix_fallocate, and truncating would only make a sparse file.
    while size > 0:
        size -= os.write(descriptor, bytes(min(size, 1 << 20)))


def find_underlying_disk_error(error: BaseException, path: Path) -> DiskError | None:
    """Return the disk problem that caused an error, or None. `path` is used if the error has no file name."""
    cause: BaseException | None = error
    while cause is not None:
        if isinstance(cause, DiskError):
            return cause
        cause = cause.__cause__
    if isinstance(error, OSError) and (error.filename is not None or error.errno in _DISK_ERRNOS):
        return diagnose_error(path, error)
    return None


def _get_sqlite_error_code(error: Exception) -> int:
    return int(getattr(error, "sqlite_errorcode", 0) or 0)

"""What a disk cannot do now, from what the system and SQLite say: what is wrong, and what to do about it.

A disk that is full, read-only or forbidden says nothing about what it holds. A file is damaged only when it was read
and its content is wrong.
"""

from __future__ import annotations

import errno
import os
import sqlite3
import tempfile
from contextlib import ExitStack
from pathlib import Path

_FORBIDDEN = "user {user} may not use {path}; run this as its owner, or let that user read and write it"
#: by error number: what is wrong, and what to do
_TROUBLES = {
    errno.ENOSPC: "the disk is full; free space there",
    errno.EDQUOT: "the quota of user {user} is used up; free space there, or raise the quota",
    errno.EROFS: "the disk is read-only; make it writable again, `dmesg` says whether it has failed",
    errno.EACCES: _FORBIDDEN,
    errno.EPERM: _FORBIDDEN,
    errno.EFBIG: "this process may not make {path} any longer; raise its `ulimit -f`",
    errno.EMFILE: "this process has no file handles left; raise its `ulimit -n`, which a unit calls LimitNOFILE",
    errno.ENFILE: "this machine has no file handles left; raise fs.file-max, or end what holds so many",
    errno.EBUSY: "another program has locked {path}; end that program",
    errno.EIO: "the disk answered with an error; see `dmesg`, and replace the disk if it fails",
}
#: errors that no socket causes, or that stop everything
_OF_DISKS = frozenset({errno.ENOSPC, errno.EDQUOT, errno.EROFS, errno.EFBIG, errno.EMFILE, errno.ENFILE})

_SQLITE_DAMAGE = frozenset({sqlite3.SQLITE_CORRUPT, sqlite3.SQLITE_NOTADB})
#: by SQLite's code, or its last byte; for others SQLite keeps the system's error to itself
_SQLITE_NUMBERS = {
    sqlite3.SQLITE_FULL: errno.ENOSPC,
    sqlite3.SQLITE_BUSY: errno.EBUSY,
    sqlite3.SQLITE_LOCKED: errno.EBUSY,
    # Whatever made a sync fail, nobody knows what of the file is on disk.
    sqlite3.SQLITE_IOERR_FSYNC: errno.EIO,
    sqlite3.SQLITE_IOERR_DIR_FSYNC: errno.EIO,
}
#: where the system finds nothing wrong a moment later
_SQLITE_GUESSES = {sqlite3.SQLITE_IOERR_SHMSIZE: errno.ENOSPC, sqlite3.SQLITE_IOERR: errno.EIO}
#: what SQLite may need when it opens a database: room, and file handles
_PROBE_BYTES = 1 << 20
_SQLITE_FILES = 4


class DiskTrouble(Exception):  # noqa: N818 - a state of the disk
    """What is wrong with a disk, and what to do."""

    def __init__(self, number: int, path: Path, said: str) -> None:
        """`number` is an error number of the system; `said` is the text for one that is not in the table."""
        self.number = number
        self.path = path
        text = _TROUBLES.get(number, "{said}")
        super().__init__(text.format(user=os.geteuid(), path=path, said=said))

    @property
    def is_full(self) -> bool:
        return self.number in (errno.ENOSPC, errno.EDQUOT)

    @property
    def passes(self) -> bool:
        """Whether a node may wait for its end: it is no failure of the disk."""
        return self.number in _TROUBLES and self.number != errno.EIO


def is_damage(error: Exception) -> bool:
    """Whether SQLite has read a file and found it wrong."""
    return _sqlite_code(error) & 0xFF in _SQLITE_DAMAGE


def trouble_with(path: Path, error: Exception) -> DiskTrouble:
    """Why the file could not be used, from an OSError or an sqlite3.Error that is no damage."""
    if isinstance(error, OSError):
        return DiskTrouble(error.errno or 0, Path(str(error.filename or path)), error.strerror or str(error))
    code = _sqlite_code(error)
    for known in (code, code & 0xFF):
        if known in _SQLITE_NUMBERS:
            return DiskTrouble(_SQLITE_NUMBERS[known], path, str(error))
    guess = _SQLITE_GUESSES.get(code, _SQLITE_GUESSES.get(code & 0xFF, 0))
    return find_trouble(path) or DiskTrouble(guess, path, str(error))


def find_trouble(path: Path, free_bytes: int = _PROBE_BYTES) -> DiskTrouble | None:
    """Ask the system whether a file of SQLite can be opened, and whether there is so much room beside it."""
    used = path
    with ExitStack() as opened:  # all at once, as SQLite does
        try:
            for used in (path, path.with_name(f"{path.name}-wal"), path.with_name(f"{path.name}-shm")):
                if used.is_file():
                    opened.callback(os.close, os.open(used, os.O_RDWR | os.O_CLOEXEC))
            used = path if path.is_dir() else path.parent
            for _ in range(_SQLITE_FILES):
                opened.callback(os.close, os.open(used, os.O_RDONLY | os.O_CLOEXEC))
            file = opened.enter_context(tempfile.TemporaryFile(dir=used))
            _allocate(file.fileno(), free_bytes)
        except OSError as error:
            return DiskTrouble(error.errno or 0, used, error.strerror or str(error))
    return None


def _allocate(descriptor: int, size: int) -> None:
    """Allocate disk space for an empty file. Raises OSError."""
    if hasattr(os, "posix_fallocate"):
        os.posix_fallocate(descriptor, 0, size)
        return
    # macOS has no posix_fallocate, and truncating would only make a sparse file.
    while size > 0:
        size -= os.write(descriptor, bytes(min(size, 1 << 20)))


def trouble_behind(error: BaseException, path: Path) -> DiskTrouble | None:
    """The trouble with a disk that led to an error, if one did. `path` is where the error says no file."""
    cause: BaseException | None = error
    while cause is not None:
        if isinstance(cause, DiskTrouble):
            return cause
        cause = cause.__cause__
    if isinstance(error, OSError) and (error.filename is not None or error.errno in _OF_DISKS):
        return trouble_with(path, error)
    return None


def _sqlite_code(error: Exception) -> int:
    return int(getattr(error, "sqlite_errorcode", 0) or 0)

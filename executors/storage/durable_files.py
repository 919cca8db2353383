"""Crash-safe file operations: atomic replacement, and syncing of files and directories.

This file is also sent to SSH hosts, so it must run on Python 3.8 with only the standard library.
"""

from __future__ import annotations

import errno
import fcntl
import hashlib
import os
from pathlib import Path

#: The errors with which file systems that lack F_FULLFSYNC, such as SMB shares, reject the request.
_UNSUPPORTED = frozenset({errno.ENOTSUP, errno.EOPNOTSUPP, errno.EINVAL, errno.ENOTTY})


def sync_descriptor(descriptor: int, *, flush_drive: bool = True) -> None:
    """Flush an open file or directory to permanent storage. Use this instead of `os.fsync`. Raises OSError.

    On macOS, fsync leaves the data in the drive's cache, where a power failure loses it; F_FULLFSYNC flushes the cache.
    That is slow, so a caller that syncs many files sets `flush_drive` only for the last file.
    """
    full_sync = getattr(fcntl, "F_FULLFSYNC", None)
    if full_sync is not None and flush_drive:
        try:
            fcntl.fcntl(descriptor, full_sync)
        except OSError as error:
            if error.errno not in _UNSUPPORTED:
                raise
        else:
            return
    os.fsync(descriptor)


def sync_directory(path: Path) -> None:
    """Make new and renamed files in a directory durable. Raises OSError."""
    descriptor = os.open(path, os.O_RDONLY | os.O_DIRECTORY)
    try:
        sync_descriptor(descriptor)
    finally:
        os.close(descriptor)


def write_atomically(path: Path, content: bytes, *, mode: int = 0o666) -> None:
    """Replace `path` atomically, so that readers see either the old or the new content, even after a crash.

    The new file is created with the permissions `mode`, less the umask. Raises OSError.
    """
    temporary = path.with_name(path.name + ".partial")
    with os.fdopen(os.open(temporary, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, mode), "wb") as file:
        file.write(content)
        file.flush()
        sync_descriptor(file.fileno())
    temporary.replace(path)


def sha256_of(path: Path) -> str:
    """Return a file's SHA-256 digest in hex. Blocks. Raises OSError."""
    with path.open("rb") as file:
        return hashlib.file_digest(file, "sha256").hexdigest()

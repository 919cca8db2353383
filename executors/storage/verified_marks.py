"""Records in a stored file's modification time that its contents match its digest.

The digits below the millisecond hold a fixed value, the mark. Any write removes the mark, and so does any use by a
release that gave programs links to stored files. A file without the mark is hashed before a program gets it. The rest
of the time remains the file's last use.

This file is also sent to SSH hosts, so it must run on Python 3.8 with only the standard library.
"""

from __future__ import annotations

import contextlib
import os
import time
from pathlib import Path

_MILLISECOND_NS = 1_000_000
_MARK_NS = 271_828

#: The modification times of verified files on file systems that round the mark away, by device and inode.
_rounded_times_ns: dict[tuple[int, int], int] = {}


def is_verified(status: os.stat_result) -> bool:
    """Return whether a file has been verified, and has not been written since."""
    if status.st_mtime_ns % _MILLISECOND_NS == _MARK_NS:
        return True
    return _rounded_times_ns.get((status.st_dev, status.st_ino)) == status.st_mtime_ns


def mark_as_verified(path: Path, used_ns: int | None = None) -> None:
    """Mark a file whose digest is correct. Its time of last use stays, unless `used_ns` is given. Raises OSError."""
    if used_ns is None:
        used_ns = path.stat().st_mtime_ns
    marked_ns = used_ns - (used_ns - _MARK_NS) % _MILLISECOND_NS
    _set_time_if_permitted(path, marked_ns)
    status = path.stat()
    if not is_verified(status):
        _rounded_times_ns[status.st_dev, status.st_ino] = status.st_mtime_ns


def record_use(path: Path, used_ns: int | None = None) -> bool:
    """Set a file's time of last use, by default to now. Return whether the file is verified. Raises OSError."""
    if used_ns is None:
        used_ns = time.time_ns()
    if is_verified(path.stat()):
        mark_as_verified(path, used_ns)
        return True
    _set_time_if_permitted(path, used_ns - used_ns % _MILLISECOND_NS)
    return False


def _set_time_if_permitted(path: Path, time_ns: int) -> None:
    with contextlib.suppress(PermissionError):  # Some file systems do not allow setting times.
        os.utime(path, ns=(time_ns, time_ns))

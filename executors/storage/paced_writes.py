"""Writes large files to disk in small steps, so that they do not delay the Raft log on the same disk.

A sync of the log waits for the writes that the disk already has in its queue. One sync of a gigabyte can therefore
stall the log for longer than an election timeout.

Files that must be durable are always paced. Scratch files, such as unpacked inputs, are paced only on a voter, where
the kernel would otherwise write them back all at once. On other machines, jobs do not wait for the disk.

This file is also sent to SSH hosts, so it must run on Python 3.8 with only the standard library.
"""

from __future__ import annotations

import contextlib
import errno
import io
import os
import shutil
from pathlib import Path
from typing import Any

from executors.storage.durable_files import sync_descriptor, sync_directory

#: The most bytes of a file that are sent to the disk at once.
STEP_BYTES = 8 * 1024 * 1024
#: SYNC_FILE_RANGE_WAIT_BEFORE, SYNC_FILE_RANGE_WRITE and SYNC_FILE_RANGE_WAIT_AFTER.
_WRITE_AND_WAIT = 7
#: The errors with which a sandbox or a file system rejects `sync_file_range`.
_UNSUPPORTED = frozenset({errno.ENOSYS, errno.EPERM, errno.EINVAL, errno.ESPIPE, errno.EOPNOTSUPP})
_COPY_BYTES = 1024 * 1024

_is_pacing_scratch_files = False


class PacedFile(io.FileIO):
    """An unbuffered file for sequential writes, which is synced whenever it reaches a multiple of `STEP_BYTES`.

    Like any unbuffered file, it can write fewer bytes than requested. The caller syncs the last step.
    """

    def write(self, data: Any) -> int:
        step_number, step_offset = divmod(self.tell(), STEP_BYTES)
        room_bytes = STEP_BYTES - step_offset
        with memoryview(data) as view:
            written_bytes = super().write(view.cast("B")[:room_bytes])
        if written_bytes == room_bytes:
            self._sync_step(step_number * STEP_BYTES)
        return written_bytes

    def _sync_step(self, start: int) -> None:
        try:
            sync_descriptor(self.fileno())
        except OSError:
            # Linux reports a failed write only once, and keeps the bytes in its cache. A resumed transfer would
            # verify the cached bytes and take them for durable.
            with contextlib.suppress(OSError):
                self.truncate(start)
            raise


def open_paced(file: Path | int, mode: str = "wb") -> io.BufferedWriter:
    """Open a path or a descriptor as a buffered `PacedFile`. Raises OSError."""
    return io.BufferedWriter(PacedFile(file, mode))


def start_pacing_scratch_files() -> None:
    """Pace the scratch files of this process from now on, because it keeps a Raft log."""
    global _is_pacing_scratch_files
    _is_pacing_scratch_files = True


def open_scratch_file(file: Path | int) -> io.BufferedWriter:
    """Open a path or a descriptor for writing a file that need not survive a crash. Raises OSError."""
    return open_paced(file) if _is_pacing_scratch_files else io.BufferedWriter(io.FileIO(file, "wb"))


def copy_scratch_file(source: Path | str, target: Path | str) -> None:
    """Copy the contents of a file to a scratch file. Raises OSError."""
    if not _is_pacing_scratch_files or Path(source).stat().st_size <= STEP_BYTES:
        shutil.copyfile(source, target)
        return
    with Path(source).open("rb") as content, open_paced(Path(target)) as copy:
        shutil.copyfileobj(content, copy, _COPY_BYTES)


def copy_scratch_file_with_metadata(source: str, target: str) -> None:
    """Copy a file with its mode and times, as the `copy_function` of `shutil.copytree`. Raises OSError."""
    copy_scratch_file(source, target)
    shutil.copystat(source, target)


def write_back_in_steps(path: Path) -> None:
    """Send a large file that was written without pacing to the disk. The caller syncs it afterwards. Raises OSError.

    Only Linux can write back a part of a file. On other systems, the caller's sync writes the whole file.
    """
    size_bytes = path.stat().st_size
    if size_bytes <= STEP_BYTES:
        return
    with path.open("rb") as file:
        for start in range(0, size_bytes, STEP_BYTES):
            if not _write_back_range(file.fileno(), start, STEP_BYTES):
                return
            sync_directory(path.parent)  # Empties the disk's own cache, which `sync_file_range` does not do.


def _write_back_range(descriptor: int, start: int, length: int) -> bool:
    """Write a part of a file to the disk and wait. Return False if the system cannot do that. Raises OSError."""
    try:
        import ctypes

        sync_file_range = ctypes.CDLL(None, use_errno=True).sync_file_range
    except (ImportError, AttributeError):
        return False
    if sync_file_range(descriptor, ctypes.c_int64(start), ctypes.c_int64(length), _WRITE_AND_WAIT) == 0:
        return True
    error_number = ctypes.get_errno()
    if error_number in _UNSUPPORTED:
        return False
    raise OSError(error_number, os.strerror(error_number))

"""Declares directories and files complete, so that a marker or a final name is never more durable than its data.

The kernel writes names to the disk within seconds, but keeps the contents of files in memory for about half a minute.
Without a sync, a power cut therefore leaves a directory of empty files that looks complete.

All functions block, possibly for minutes. This file is also sent to SSH hosts and with the installer, so it must run on
Python 3.8 with only the standard library.
"""

from __future__ import annotations

import contextlib
import errno
import os
import threading
from pathlib import Path

from executors.storage.durable_files import sync_descriptor, write_atomically
from executors.storage.paced_writes import write_back_in_steps

#: A tree with more entries is synced together with its whole file system. That takes one flush of the disk instead of
#: one per file, but also waits for the data of all other programs.
MAX_SEPARATE_SYNCS = 256
#: The errors of file systems that cannot sync a directory.
_UNSUPPORTED = frozenset({errno.EINVAL, errno.ENOTSUP, errno.ENOSYS})
#: The thread of a cancelled task can still be writing a marker when the next task writes the same marker.
_marker_lock = threading.Lock()


def publish_directory(
    directory: Path, *, rename_to: Path | None = None, marker: Path | None = None, content: bytes = b""
) -> None:
    """Make a directory tree durable, and only then rename it, write `content` to its marker, or both.

    The new name and the marker are durable on return. Links are not followed. Raises OSError.
    """
    _sync_tree(directory)
    if rename_to is not None:
        directory.rename(rename_to)
    sync_name(rename_to or directory)
    if marker is not None:
        write_marker(marker, content)


def publish_file(draft: Path, target: Path) -> None:
    """Make a file durable, and only then give it its final name. Raises OSError."""
    write_back_in_steps(draft)
    _sync_entry(draft)
    draft.replace(target)
    sync_name(target)


def write_marker(marker: Path, content: bytes) -> None:
    """Replace a marker durably. A marker that vouches for files needs `publish_directory`. Raises OSError."""
    with _marker_lock:
        write_atomically(marker, content)
    sync_name(marker)


def withdraw_marker(marker: Path) -> None:
    """Delete a marker durably, before the files that it describes are changed. Raises OSError."""
    with contextlib.suppress(FileNotFoundError):
        marker.unlink()
        sync_name(marker)


def sync_name(path: Path) -> None:
    """Make the creation, renaming or deletion of a path durable. Raises OSError."""
    with contextlib.suppress(PermissionError):  # A directory without read permission cannot be synced.
        _sync_entry(path.parent)


def _sync_tree(directory: Path) -> None:
    try:
        entries = _list_files_and_directories(directory)
        for path in entries:
            with contextlib.suppress(FileNotFoundError, IsADirectoryError):
                write_back_in_steps(path)
        if len(entries) > MAX_SEPARATE_SYNCS and sync_file_system(directory):
            return
        for path in entries:
            with contextlib.suppress(FileNotFoundError):
                _sync_entry(path, flush_drive=False)
        with contextlib.suppress(FileNotFoundError):
            _sync_entry(directory)
    except PermissionError:
        # A build that runs a container can leave files that this user cannot open.
        if not sync_file_system(directory.parent):
            os.sync()


def _list_files_and_directories(directory: Path) -> list[Path]:
    """List the regular files and subdirectories of a tree, in which a running program may be deleting files."""
    entries, unvisited = [], [directory]
    while unvisited:
        with contextlib.suppress(FileNotFoundError), os.scandir(unvisited.pop()) as children:
            for child in children:
                is_directory = child.is_dir(follow_symlinks=False)
                if is_directory:
                    unvisited.append(Path(child))
                if is_directory or child.is_file(follow_symlinks=False):
                    entries.append(Path(child))
    return entries


def _sync_entry(path: Path, *, flush_drive: bool = True) -> None:
    descriptor = os.open(path, os.O_RDONLY | os.O_NONBLOCK)
    try:
        sync_descriptor(descriptor, flush_drive=flush_drive)
    except OSError as error:
        if error.errno not in _UNSUPPORTED:
            raise
    finally:
        os.close(descriptor)


def sync_file_system(directory: Path) -> bool:
    """Sync the file system of a directory. Return False if the system cannot do that. Raises OSError."""
    try:
        import ctypes

        syncfs = ctypes.CDLL(None, use_errno=True).syncfs
    except (ImportError, AttributeError):
        return False
    descriptor = os.open(directory, os.O_RDONLY | os.O_DIRECTORY)
    try:
        # A failure is not final: a sandbox may forbid the call, and an I/O error may concern another program's file.
        return bool(syncfs(descriptor) == 0)
    finally:
        os.close(descriptor)

"""Writes to a path that the user named, which may be a file, a symbolic link, a pipe or a device.

The content is prepared in a draft, so that the destination receives only complete data. The draft then replaces a
regular file, or the file that a link points to. Anything else is a stream: it receives a copy and is never replaced.
"""

from __future__ import annotations

import errno
import fcntl
import os
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import BinaryIO

#: The directory that has an entry for each open file descriptor of this process.
_DESCRIPTORS = Path("/dev/fd")
_STDOUT_AND_STDERR = (1, 2)
#: The number of links that Linux follows before it reports a loop.
_MAX_LINKS = 40
#: An existing file with a draft's name is deleted, so the suffix must be one that no other program uses.
DRAFT_SUFFIX = ".ringrift.part"


def resolve_symlinks(path: Path) -> Path:
    """Return the absolute path that `path` finally refers to, which need not exist. Raises OSError for a loop.

    The result can be the name of a file descriptor. That name is not followed, because the process that opened the
    file would not see a file that replaces it.
    """
    target = path
    for _ in range(_MAX_LINKS):
        target = Path(os.path.realpath(target.parent), target.name)
        if _parse_file_descriptor_from_path(target) is not None or not target.is_symlink():
            return target
        target = target.parent / target.readlink()
    raise OSError(errno.ELOOP, os.strerror(errno.ELOOP), str(path))


def _parse_file_descriptor_from_path(path: Path) -> int | None:
    return int(path.name) if path.name.isdecimal() and path.parent == _DESCRIPTORS.resolve() else None


def is_stream(path: Path) -> bool:
    """Return whether a path refers to a file descriptor, a pipe, a socket or a device. Raises OSError."""
    if path.exists() and not (path.is_file() or path.is_dir()):
        return True
    return _parse_file_descriptor_from_path(resolve_symlinks(path)) is not None


def open_stream(path: Path) -> BinaryIO:
    """Open a stream for writing. For a named pipe, this waits until the pipe has a reader. Raises OSError."""
    if path.is_block_device():
        raise OSError(errno.EINVAL, "it is a block device, whose contents would be overwritten", str(path))
    descriptor = _parse_file_descriptor_from_path(resolve_symlinks(path))
    if descriptor in _STDOUT_AND_STDERR:
        # Opening the name again fails if the descriptor is a socket, or a pipe of another user.
        return os.fdopen(os.dup(descriptor), "wb")
    return os.fdopen(os.open(path, os.O_WRONLY | os.O_APPEND | os.O_NOCTTY), "wb")


@contextmanager
def write_via_draft_file(path: Path, suffix: str = DRAFT_SUFFIX) -> Iterator[Path]:
    """Yield an unused path for a draft, and deliver the draft to `path` when the block ends. Raises OSError.

    Nothing is delivered if the block raises an exception or leaves no draft. The draft of a file is in the file's
    directory and has its name plus `suffix`, so that the next attempt removes the draft of a killed process.
    """
    if is_stream(path):
        with open_stream(path) as stream, write_stream_via_draft_file(stream) as draft:
            yield draft
        return
    if path.is_dir():
        raise OSError(errno.EISDIR, os.strerror(errno.EISDIR), str(path))
    target = resolve_symlinks(path)
    with reserve_draft_path(target, suffix) as draft:
        yield draft
        if draft.exists():
            draft.replace(target)


def create_small_file(path: Path, data: bytes) -> None:
    """Create a file and its directory. The file appears complete or not at all. Raises OSError.

    The draft has a random name instead of a lock, which would take longer than the write.
    """
    # For thousands of files, the objects of pathlib would take as long as the system calls.
    directory = os.path.dirname(path) or "."  # noqa: PTH120
    draft = f"{directory}/.{os.urandom(8).hex()}{DRAFT_SUFFIX}"
    if not os.path.isdir(directory):  # noqa: PTH112
        path.parent.mkdir(parents=True, exist_ok=True)
    try:
        with open(draft, "xb") as file:  # noqa: PTH123
            file.write(data)
        os.rename(draft, path)  # noqa: PTH104
    except BaseException:
        Path(draft).unlink(missing_ok=True)
        raise


@contextmanager
def reserve_draft_path(target: Path, suffix: str = DRAFT_SUFFIX) -> Iterator[Path]:
    """Yield an unused path beside `target`, and delete the file at that path when the block ends.

    Raises OSError, also if another writer holds that path.
    """
    draft = Path(f"{target}{suffix}")
    with _lock_draft(draft, target):
        draft.unlink(missing_ok=True)
        try:
            yield draft
        finally:
            draft.unlink(missing_ok=True)


@contextmanager
def _lock_draft(draft: Path, target: Path) -> Iterator[None]:
    """Without the lock, the writer that finished first would deliver the unfinished draft of another.

    The lock is a file of its own, because on SMB a lock blocks the writes through every other descriptor.
    """
    lock_path = Path(f"{draft}.lock")
    with os.fdopen(os.open(lock_path, os.O_WRONLY | os.O_CREAT | os.O_NOFOLLOW, 0o666), "wb") as lock:
        if not _acquire_lock(lock.fileno(), lock_path):
            raise OSError(errno.EBUSY, "another command is writing it", str(target))
        try:
            yield
        finally:
            lock_path.unlink(missing_ok=True)


def _acquire_lock(descriptor: int, path: Path) -> bool:
    with suppress(OSError):  # Some network file systems have no locks.
        try:
            fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
            # The previous holder can have deleted the file after it was opened here.
            return os.path.samestat(os.fstat(descriptor), path.stat())
        except BlockingIOError, FileNotFoundError:
            return False
    return True


@contextmanager
def write_stream_via_draft_file(stream: BinaryIO) -> Iterator[Path]:
    """Like `write_via_draft_file`, for an open stream. The draft is in a private temporary directory."""
    import shutil  # Imported lazily, like tempfile, because every command loads this module.
    from tempfile import TemporaryDirectory

    with TemporaryDirectory(prefix="ringrift-draft-") as folder:
        draft = Path(folder, "draft")
        yield draft
        if draft.exists():
            with draft.open("rb") as source:
                shutil.copyfileobj(source, stream)
            stream.flush()

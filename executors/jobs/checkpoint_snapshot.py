"""Takes a consistent snapshot of a running job's checkpoint directory.

Jobs do not signal when they save. A snapshot is therefore accepted only if the directory is unchanged from shortly
before the copy until the copy finishes, and no file appears to be partially written.

This module is uploaded to SSH hosts, so it must run on Python 3.8 with only the standard library.
"""

from __future__ import annotations

import contextlib
import hashlib
import os
import time
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

from executors.jobs import checkpoint_archive
from executors.jobs.checkpoint_archive import BadCheckpoint
from executors.process.log_names import may_be_saved_state
from executors.storage.paced_writes import open_scratch_file

#: Name of the snapshot archive in the job directory.
SNAPSHOT = "checkpoint-snapshot.tar"
#: How long the directory must be unchanged before it is copied. This covers the gap between two files of one save.
QUIET_PERIOD_S = 0.1
#: Suffixes of temporary files, which are renamed when they are complete.
TEMPORARY_SUFFIXES = (".tmp", ".temp", ".part", ".partial")
CHANGED_MESSAGE = "the directory changed while it was copied; keep logs and other growing files out of checkpoint/"


class CheckpointSnapshot(NamedTuple):
    """The result of one attempt to copy a checkpoint directory."""

    #: Identifies the state of the directory. Empty if `problem` is set.
    fingerprint: str = ""
    #: Size of `SNAPSHOT`, or 0 if no archive was written.
    size_bytes: int = 0
    #: The reason that the directory cannot be copied now.
    problem: str = ""


def take_snapshot(job_dir: Path, work: str, previous: str) -> CheckpointSnapshot:
    """Archive a job's checkpoint as `SNAPSHOT`, unless it is empty or its fingerprint is `previous`. Blocks."""
    directory, target = (job_dir / "checkpoint").resolve(), job_dir / SNAPSHOT
    try:
        checkpoint_archive.move_old_marker(directory)
        before = compute_directory_fingerprint(directory)
        if before in ("", previous):
            return CheckpointSnapshot(before)
        time.sleep(QUIET_PERIOD_S)  # A program does not announce that its save is complete.
        _raise_if_save_in_progress(directory)
        _raise_if_directory_changed(directory, before)  # Avoid copying a directory that changes constantly.
        target.unlink(missing_ok=True)  # The previous snapshot may be hard-linked into the artifact store.
        with open_scratch_file(target) as file:
            checkpoint_archive.pack_checkpoint_directory(directory, file, comment=work)
            size_bytes = file.tell()
        _raise_if_directory_changed(directory, before)
        if size_bytes > checkpoint_archive.MAX_BYTES:
            raise BadCheckpoint(
                f"the checkpoint has {size_bytes} bytes, but the limit is {checkpoint_archive.MAX_BYTES}"
            )
    except (BadCheckpoint, OSError) as error:
        with contextlib.suppress(OSError):
            target.unlink()
        return CheckpointSnapshot(problem=str(error))
    return CheckpointSnapshot(before, size_bytes)


def compute_directory_fingerprint(directory: Path) -> str:
    """Hash the names, modes, sizes and times of a directory's files. Return "" if it has no files. Raises OSError."""
    states = []
    for path in checkpoint_archive.list_files_and_links(directory):
        status = path.stat() if path.is_file() else path.lstat()
        states.append(
            (str(path), status.st_ino, status.st_mode, status.st_size, status.st_mtime_ns, status.st_ctime_ns)
        )
    return hashlib.sha256(ascii(states).encode()).hexdigest() if states else ""


def _raise_if_directory_changed(directory: Path, before: str) -> None:
    if compute_directory_fingerprint(directory) != before:
        raise BadCheckpoint(CHANGED_MESSAGE)


def _raise_if_save_in_progress(directory: Path) -> None:
    """Raise BadCheckpoint if the job is in the middle of saving a checkpoint."""
    newest = checkpoint_archive.find_newest_file(directory)
    if newest is not None and any(part.endswith(TEMPORARY_SUFFIXES) for part in newest.relative_to(directory).parts):
        raise BadCheckpoint(f"the newest checkpoint file, {newest.relative_to(directory)}, has a temporary name")
    for path in _find_files_open_for_writing(directory):
        if may_be_saved_state(path.name):
            raise BadCheckpoint(f"{path.relative_to(directory)} is open for writing; close it after each save")
    truncated = checkpoint_archive.find_truncated_checkpoint_file(directory)
    if truncated is not None:
        raise BadCheckpoint(f"{truncated.relative_to(directory)} is truncated")


def _find_files_open_for_writing(directory: Path) -> Iterator[Path]:
    """Yield the files in a directory tree that this user's processes have open for writing. Requires /proc."""
    for process in filter(str.isdecimal, _list_directory_or_empty("/proc")):
        for number in _list_directory_or_empty(f"/proc/{process}/fd"):
            descriptor = Path(f"/proc/{process}/fd/{number}")
            with contextlib.suppress(OSError):
                name = os.readlink(descriptor)  # noqa: PTH115
                # The permission bits of the /proc link show the mode in which the file was opened.
                if name.startswith(f"{directory}/") and descriptor.lstat().st_mode & 0o200 and Path(name).is_file():
                    yield Path(name)


def _list_directory_or_empty(directory: str) -> list[str]:
    try:
        return os.listdir(directory)  # noqa: PTH208
    except OSError:
        return []

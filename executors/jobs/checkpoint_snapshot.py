"""A consistent copy of a checkpoint directory whose program is still running.

The program does not say when it saves, so a copy is accepted only if nothing in the directory changed from shortly
before the copy until its end, and no file is obviously half-written.

Python 3.8 and the standard library: this file is also sent to SSH hosts.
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

#: the packed copy, in the job directory
SNAPSHOT = "checkpoint-snapshot.tar"
#: how long the directory must be unchanged before it is copied; bridges the gap between two files of one save
QUIET_S = 0.1
#: suffixes of files that are renamed when they are complete
TEMPORARY = (".tmp", ".temp", ".part", ".partial")
#: suffixes of files that programs keep open for their whole run
LOGS = (".log", ".jsonl", ".csv", ".tsv", ".lock")
CHANGED = "the directory changed while it was copied; keep logs and other growing files out of checkpoint/"


class CheckpointSnapshot(NamedTuple):
    """The result of one attempt to copy a checkpoint directory."""

    #: identifies the state of the directory; empty when there is a problem
    fingerprint: str = ""
    #: size of `SNAPSHOT`; 0 when none was written
    size_bytes: int = 0
    #: why the directory cannot be copied now
    problem: str = ""


def take_snapshot(job_dir: Path, work: str, previous: str) -> CheckpointSnapshot:
    """Pack a job's checkpoint into `SNAPSHOT`, unless it is empty or has the fingerprint `previous`. Blocks."""
    directory, target = (job_dir / "checkpoint").resolve(), job_dir / SNAPSHOT
    try:
        before = fingerprint(directory)
        if before in ("", previous):
            return CheckpointSnapshot(before)
        time.sleep(QUIET_S)
        _require_complete(directory)
        _require_unchanged(directory, before)  # saves the copy of a directory that is never still
        target.unlink(missing_ok=True)  # the previous one may be linked into the store
        with target.open("wb") as file:
            checkpoint_archive.pack(directory, file, comment=work)
            size_bytes = file.tell()
        _require_unchanged(directory, before)
        if size_bytes > checkpoint_archive.MAX_BYTES:
            raise BadCheckpoint(f"it has {size_bytes} bytes, at most {checkpoint_archive.MAX_BYTES} are accepted")
    except (BadCheckpoint, OSError) as error:
        with contextlib.suppress(OSError):
            target.unlink()
        return CheckpointSnapshot(problem=str(error))
    return CheckpointSnapshot(before, size_bytes)


def fingerprint(directory: Path) -> str:
    """Hash the names, sizes and times of a directory's files; empty when it has none. Raises OSError."""
    states = []
    for path in checkpoint_archive.entries(directory):
        status = path.stat() if path.is_file() else path.lstat()
        states.append((str(path), status.st_ino, status.st_size, status.st_mtime_ns, status.st_ctime_ns))
    return hashlib.sha256(ascii(states).encode()).hexdigest() if states else ""


def _require_unchanged(directory: Path, before: str) -> None:
    if fingerprint(directory) != before:
        raise BadCheckpoint(CHANGED)


def _require_complete(directory: Path) -> None:
    """Raise BadCheckpoint if the program is in the middle of a save."""
    newest = checkpoint_archive.newest_file(directory)
    if newest is not None and any(part.endswith(TEMPORARY) for part in newest.relative_to(directory).parts):
        raise BadCheckpoint(f"its newest file, {newest.relative_to(directory)}, has a temporary name")
    for path in _open_for_writing(directory):
        if not path.name.endswith(LOGS) and "tfevents" not in path.name:
            raise BadCheckpoint(f"{path.relative_to(directory)} is open for writing; close it after each save")
    truncated = checkpoint_archive.truncated_file(directory)
    if truncated is not None:
        raise BadCheckpoint(f"{truncated.relative_to(directory)} is truncated")


def _open_for_writing(directory: Path) -> Iterator[Path]:
    """Yield the files below a directory that a process of this user may write to; none without /proc."""
    for process in filter(str.isdecimal, _names("/proc")):
        for number in _names(f"/proc/{process}/fd"):
            descriptor = Path(f"/proc/{process}/fd/{number}")
            with contextlib.suppress(OSError):
                name = os.readlink(descriptor)  # noqa: PTH115
                # The permissions of the link are the mode in which the file was opened.
                if name.startswith(f"{directory}/") and descriptor.lstat().st_mode & 0o200 and Path(name).is_file():
                    yield Path(name)


def _names(directory: str) -> list[str]:
    try:
        return os.listdir(directory)  # noqa: PTH208
    except OSError:
        return []

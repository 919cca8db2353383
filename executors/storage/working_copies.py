"""Keeps the copies of stored files that jobs have left unchanged, so that the next job does not copy its window again.

A copy is either in one job's directory or idle, and moves between the two by a rename. The status change time shows
whether a program has touched a copy, because no program can set that time.

Copies are not synced, so only the process that made them trusts them. Each process has its own subdirectory.

This file is also sent to SSH hosts, so it must run on Python 3.8 with only the standard library.
"""

from __future__ import annotations

import contextlib
import time
import uuid
from collections.abc import Callable, Collection, Mapping, Sequence
from pathlib import Path
from threading import Lock
from typing import NamedTuple

from executors.storage.file_copies import remove_tree

#: The directory of the idle copies, in a node's store or in the agent's directory on an SSH host.
WORKING_COPIES_DIR = "working-copies"
#: An idle copy is deleted after this time.
RETENTION_S = 86_400.0
_SECOND_NS = 1_000_000_000
#: The longest interval to which a file system rounds times.
COARSEST_TIME_NS = 2 * _SECOND_NS


class _FileState(NamedTuple):
    inode: int
    size_bytes: int
    mode: int
    links: int
    modified_ns: int
    changed_ns: int


class _Copy(NamedTuple):
    source: Path
    #: Differs once a corrupt source has been replaced, whose copies are corrupt too.
    source_inode: int
    path: Path
    state: _FileState
    #: Further names of the copy in the job directory.
    aliases: Sequence[Path] = ()


def _read_file_state(path: Path) -> _FileState:
    status = path.lstat()
    return _FileState(
        status.st_ino, status.st_size, status.st_mode, status.st_nlink, status.st_mtime_ns, status.st_ctime_ns
    )


def _can_hide_write(state: _FileState) -> bool:
    """Return whether the file system's times are so coarse that a write now might change neither of them."""
    return state.changed_ns % _SECOND_NS == 0 and state.changed_ns - state.modified_ns < COARSEST_TIME_NS


def _is_reusable(copy: _Copy) -> bool:
    try:
        return _read_file_state(copy.path) == copy.state and copy.source.stat().st_ino == copy.source_inode
    except OSError:
        return False


class WorkingCopies:
    """The working copies of one store. Thread-safe. All methods block on disk I/O."""

    def __init__(
        self,
        directory: Path,
        measure_room_bytes: Callable[[], int],
        measure_max_room_bytes: Callable[[], int] | None = None,
    ) -> None:
        """Start without copies.

        `measure_room_bytes` returns the disk space that copies can take without making the disk low, and
        `measure_max_room_bytes` the space that no copy may exceed. This class subtracts its own reservations from both.
        """
        self._own_dir = directory / uuid.uuid4().hex
        self.measure_room_bytes = measure_room_bytes
        self._measure_max_room_bytes = measure_max_room_bytes or measure_room_bytes
        #: The total size of the idle copies.
        self.idle_bytes = 0
        #: By source, least recently used first.
        self._idle_copies: dict[Path, _Copy] = {}
        self._copies_by_job_dir: dict[Path, list[_Copy]] = {}
        #: The stored files that each job has copied or is about to copy.
        self._sources_by_job_dir: dict[Path, set[Path]] = {}
        #: By job directory: the file that is being written, and the bytes reserved for that file and the next ones.
        self._reservations: dict[Path, tuple[Path, int]] = {}
        self._lock = Lock()
        #: Held from measuring the room until reserving it.
        self._reservation_lock = Lock()

    def take_idle_copy(self, source: Path, target: Path) -> bool:
        """Move the idle copy of `source` to `target`. Return False if no unchanged copy is idle."""
        copy = self._pop_idle_copy(source)
        if copy is None:
            return False
        with contextlib.suppress(OSError):
            if _is_reusable(copy):
                copy.path.rename(target)
                return True
        _delete_copy(copy)
        return False

    def record_job_copies(
        self, job_dir: Path, sources_by_copy: Mapping[Path, Path], aliases: Mapping[Path, Sequence[Path]]
    ) -> None:
        """Record the state of a job's copies before its program starts."""
        copies = []
        for path, source in sources_by_copy.items():
            with contextlib.suppress(FileNotFoundError):
                state = _read_file_state(path)
                if not _can_hide_write(state):
                    copies.append(_Copy(source, source.stat().st_ino, path, state, aliases.get(path, ())))
        with self._lock:
            self._copies_by_job_dir[job_dir] = copies
            self._sources_by_job_dir[job_dir] = set(sources_by_copy.values())

    def list_sources_in_use(self) -> set[Path]:
        """Return the stored files of which a job has a copy."""
        with self._lock:
            return {copy.source for copies in self._copies_by_job_dir.values() for copy in copies}

    def reclaim_job_copies(self, job_dir: Path) -> None:
        """Move the unchanged copies out of the directory of a job whose processes have exited."""
        # Holding the lock throughout makes the next job wait for these copies instead of making its own.
        with self._lock:
            self._sources_by_job_dir.pop(job_dir, None)
            for copy in self._copies_by_job_dir.pop(job_dir, ()):
                if copy.source not in self._idle_copies and _is_reusable(copy):
                    with contextlib.suppress(OSError):  # The copy is then deleted with the job directory.
                        self._add_idle_copy(copy)

    def _add_idle_copy(self, copy: _Copy) -> None:
        for alias in copy.aliases:
            alias.unlink()
        self._own_dir.mkdir(parents=True, exist_ok=True)
        idle_path = self._own_dir / uuid.uuid4().hex
        copy.path.rename(idle_path)
        self._idle_copies[copy.source] = _Copy(copy.source, copy.source_inode, idle_path, _read_file_state(idle_path))
        self.idle_bytes += copy.state.size_bytes

    def _pop_idle_copy(self, source: Path) -> _Copy | None:
        with self._lock:
            copy = self._idle_copies.pop(source, None)
            if copy is not None:
                self.idle_bytes -= copy.state.size_bytes
            return copy

    def announce_copies(self, job_dir: Path, sources: Collection[Path]) -> int:
        """Record that a job is about to copy `sources`. Return the total size of other jobs' copies of these files."""
        sizes = {source: source.stat().st_size for source in sources}
        with self._lock:
            self._sources_by_job_dir.setdefault(job_dir, set()).update(sources)
            other_jobs = (copied for other_dir, copied in self._sources_by_job_dir.items() if other_dir != job_dir)
            return sum(sizes[source] for copied in other_jobs for source in copied.intersection(sizes))

    def reserve_room(
        self, job_dir: Path, target: Path, size_bytes: int, *, spare_bytes: int, may_cross_threshold: bool
    ) -> bool:
        """Replace a job's reservation with `size_bytes` for `target` and the next files. Return whether they fit.

        A further `spare_bytes` must fit too, but are not reserved.
        """
        with self._reservation_lock:
            self.release_room(job_dir)
            has_room = self.make_room(size_bytes + spare_bytes, may_cross_threshold=may_cross_threshold)
            if has_room:
                self._reservations[job_dir] = (target, size_bytes)
            return has_room

    def release_room(self, job_dir: Path) -> None:
        self._reservations.pop(job_dir, None)

    def measure_reserved_bytes(self) -> int:
        """Return the reserved bytes that have not been written yet."""
        reserved_bytes = 0
        for target, size_bytes in self._reservations.copy().values():
            reserved_bytes += size_bytes
            with contextlib.suppress(FileNotFoundError):
                reserved_bytes -= target.stat().st_size
        return reserved_bytes

    def make_room(self, size_bytes: int, *, may_cross_threshold: bool = False) -> bool:
        """Delete idle copies until new copies of `size_bytes` fit. Return whether they fit."""
        if size_bytes <= self._measure_unreserved_bytes():
            return True
        self._delete_copies_of_earlier_processes()
        if size_bytes <= self._measure_unreserved_bytes(may_cross_threshold) + self.idle_bytes:
            self.delete_while(lambda: size_bytes > self._measure_unreserved_bytes())
        return size_bytes <= self._measure_unreserved_bytes(may_cross_threshold)

    def _measure_unreserved_bytes(self, may_cross_threshold: bool = False) -> int:
        # Measure the reservations first, so that bytes written in between count twice instead of not at all.
        reserved_bytes = self.measure_reserved_bytes()
        room_bytes = self._measure_max_room_bytes()
        if not may_cross_threshold:
            room_bytes = min(room_bytes, self.measure_room_bytes())
        return room_bytes - reserved_bytes

    def delete_while(self, is_space_needed: Callable[[], bool]) -> None:
        """Delete idle copies, least recently used first, for as long as `is_space_needed` returns True."""
        self._delete_copies_of_earlier_processes()
        for source in self._idle_copies.copy():
            if not is_space_needed():
                return
            self._delete_idle_copy(source)

    def shrink_to_limit(self, max_bytes: int) -> None:
        """Delete idle copies, least recently used first, until the others fit in `max_bytes`."""
        self.delete_while(lambda: self.idle_bytes > max_bytes)

    def delete_expired_copies(self, retention_s: float = RETENTION_S) -> None:
        """Delete the idle copies that are older than `retention_s`, or whose source has been deleted."""
        self._delete_copies_of_earlier_processes()
        cutoff_ns = time.time_ns() - retention_s * 1e9
        for source, copy in self._idle_copies.copy().items():
            if copy.state.changed_ns <= cutoff_ns or not _is_reusable(copy):
                self._delete_idle_copy(source)

    def delete_copies_of_files(self, sources: Collection[Path]) -> None:
        """Delete the idle copies of `sources`, and of every file that has been deleted."""
        for source in self._idle_copies.copy():
            if source in sources or not source.exists():
                self._delete_idle_copy(source)

    def _delete_idle_copy(self, source: Path) -> None:
        if copy := self._pop_idle_copy(source):
            _delete_copy(copy)

    def _delete_copies_of_earlier_processes(self) -> None:
        for directory in self._own_dir.parent.glob("*"):
            if directory != self._own_dir:
                remove_tree(directory)


def _delete_copy(copy: _Copy) -> None:
    with contextlib.suppress(OSError):
        copy.path.unlink()

"""Places a job's inputs in its `inputs/` directory.

A file's mode does not stop root or the file's owner, so every program gets its own copies: a reflink where the file
system has them, or else an idle copy of `working_copies`, or else a new copy. Only inputs that do not fit on the disk
twice, or take too long to copy, are hard links to the stored files. The shim then protects them; see `linked_inputs`.

This file is also sent to SSH hosts, so it must run on Python 3.8 with only the standard library.
"""

from __future__ import annotations

import contextlib
import errno
import json
import os
import stat
import time
from collections.abc import Mapping
from pathlib import Path

from executors.process.linked_inputs import LINKED_INPUTS_FILE
from executors.storage import directory_archive, verified_marks
from executors.storage.file_copies import clone_file, is_sqlite_database, link_or_copy, remove_tree
from executors.storage.paced_writes import copy_scratch_file
from executors.storage.tar_extraction import TreeArchiveError
from executors.storage.working_copies import COARSEST_TIME_NS, WorkingCopies

#: The directory that `{state}` names, relative to the job directory. The job changes it in place.
STATE_DIR = "inputs/state"
#: A window or another input of up to this size is copied even if the copy crosses the low-disk threshold.
SMALL_INPUT_BYTES = 256 << 20
#: Once other jobs' copies of an input exceed this size, a further copy may not cross the threshold.
MAX_DUPLICATE_BYTES = 16 << 20
#: The model from which a trainer starts. Many trainers save over it.
_INIT_NAME = "init"
#: After this time, the remaining large inputs are linked, so that the job starts within the default `start_within_ms`.
MAX_COPYING_S = 120.0
#: Prefix of the inputs that form a training window. Their names sort by age.
_WINDOW_PREFIX = "games-"
_STEP_NS = 10_000_000


def place_inputs_in_job_dir(
    job_dir: Path, files: Mapping[str, Path], *, state: bool, stored: bool, copies: WorkingCopies | None = None
) -> None:
    """Copy each file, and unpack each directory, under its name. Raises OSError, and ValueError for a corrupt archive.

    `state` creates the state directory if no input provides it. `stored` means that the files are artifacts instead of
    a user's files, so that their modification times mean nothing. `copies` belongs to the store that has the files.
    """
    try:
        _place_inputs(job_dir, files, state, stored, copies)
    except (OSError, ValueError):
        # The inputs may have filled the disk, which other jobs and the node itself need.
        remove_tree(job_dir / "inputs")
        if copies is not None:
            copies.reclaim_job_copies(job_dir)
        raise


def _place_inputs(
    job_dir: Path, files: Mapping[str, Path], state: bool, stored: bool, copies: WorkingCopies | None
) -> None:
    inputs_dir = job_dir / "inputs"
    placement = _FilePlacement(job_dir, copies)
    window: dict[Path, Path] = {}
    for name, source in files.items():
        target = inputs_dir / name
        target.parent.mkdir(parents=True, exist_ok=True)
        try:
            if directory_archive.copy_or_unpack_directory(source, target):
                continue
        except TreeArchiveError as error:
            raise ValueError(f"cannot unpack the input {name!r}: {error}") from error
        if original_name := _find_original_of_alias(name, files):
            placement.aliases.setdefault(inputs_dir / original_name, []).append(target)
        elif name.startswith(_WINDOW_PREFIX):
            window[target] = source
        else:
            placement.groups.append({target: source})
    placement.groups.append(window)  # The window is the last to get disk space, because programs rarely write to it.
    placement.place_files()
    if state:
        (job_dir / STATE_DIR).mkdir(exist_ok=True)
    if stored:
        _set_modification_times(inputs_dir, sorted(files))
    if copies is not None:
        copies.record_job_copies(job_dir, placement.sources_by_copy, placement.aliases)


def _find_original_of_alias(name: str, files: Mapping[str, Path]) -> str:
    """Return the input that `name` repeats with an extension, or an empty string."""
    stems = (name[:position] for position, character in enumerate(name) if character == ".")
    return next((stem for stem in stems if files.get(stem) == files[name]), "")


class _FilePlacement:
    """Creates the inputs of one job that are single files."""

    def __init__(self, job_dir: Path, copies: WorkingCopies | None) -> None:
        self._job_dir = job_dir
        self._copies = copies
        self._deadline_s = time.monotonic() + MAX_COPYING_S
        #: Sources by target. A group that does not fit as a whole is linked, so that its copies do not fill the disk.
        self.groups: list[dict[Path, Path]] = []
        self.aliases: dict[Path, list[Path]] = {}
        #: The copies that take disk space, and are therefore worth keeping for the next job.
        self.sources_by_copy: dict[Path, Path] = {}
        self._links: list[Path] = []

    def place_files(self) -> None:
        # Take all idle copies first, because making room deletes idle copies.
        missing_groups = [self._reuse_or_clone_files(group) for group in self.groups]
        for group in missing_groups:
            self._copy_or_link_files(group)
        for original, aliases in self.aliases.items():
            for alias in aliases:
                link_or_copy(original, alias)
        if self._links:
            paths = [path for link in self._links for path in (link, *self.aliases.get(link, ()))]
            names = [str(path.relative_to(self._job_dir)) for path in paths]
            (self._job_dir / LINKED_INPUTS_FILE).write_text(json.dumps(names))

    def _reuse_or_clone_files(self, group: Mapping[Path, Path]) -> dict[Path, Path]:
        """Create the files that need no further disk space, and return the others."""
        missing = {}
        for target, source in group.items():
            if self._copies is not None and self._copies.take_idle_copy(source, target):
                self.sources_by_copy[target] = source
            elif clone_file(source, target):
                _copy_times_and_writable_mode(source, target)
            else:
                missing[target] = source
        return missing

    def _copy_or_link_files(self, group: Mapping[Path, Path]) -> None:
        if self._copies is None:
            for target, source in group.items():
                self._copy_file(source, target)
            return
        try:
            self._copy_files_that_fit(group, self._copies)
        except OSError as error:
            if error.errno not in (errno.ENOSPC, errno.EDQUOT):
                raise
            for target in group:  # The finished copies go too, so that the disk does not stay full.
                target.unlink(missing_ok=True)
                self.sources_by_copy.pop(target, None)
        finally:
            self._copies.release_room(self._job_dir)
        for target, source in group.items():
            if target not in self.sources_by_copy:
                source.chmod(0o444)
                link_or_copy(source, target)
                self._links.append(target)

    def _copy_files_that_fit(self, group: Mapping[Path, Path], copies: WorkingCopies) -> None:
        remaining_bytes = sum(source.stat().st_size for source in group.values())
        duplicate_bytes = copies.announce_copies(self._job_dir, group.values())
        is_small = remaining_bytes <= SMALL_INPUT_BYTES
        is_init = any(target.name == _INIT_NAME for target in group)
        may_cross_threshold = (is_small or is_init) and duplicate_bytes <= MAX_DUPLICATE_BYTES
        # The copies of one input take about half of the room at most, which leaves room for outputs and downloads.
        spare_bytes = 0 if is_init else duplicate_bytes
        can_copy = True
        for target, source in group.items():
            size_bytes = source.stat().st_size
            if can_copy:
                has_time = is_small or is_init or time.monotonic() < self._deadline_s
                # The reservation is confirmed for every file, because running programs use the disk too.
                can_copy = has_time and copies.reserve_room(
                    self._job_dir,
                    target,
                    remaining_bytes,
                    spare_bytes=spare_bytes,
                    may_cross_threshold=may_cross_threshold,
                )
            remaining_bytes -= size_bytes
            has_room = can_copy
            if not has_room and is_sqlite_database(source):
                # A program that only queries a database may still write to it, for example to change the journal mode.
                has_room = copies.reserve_room(
                    self._job_dir, target, size_bytes, spare_bytes=0, may_cross_threshold=True
                )
            if has_room:
                self._copy_file(source, target)

    def _copy_file(self, source: Path, target: Path) -> None:
        copy_scratch_file(source, target)
        _copy_times_and_writable_mode(source, target)
        self.sources_by_copy[target] = source


def _copy_times_and_writable_mode(source: Path, target: Path) -> None:
    status = source.stat()
    with contextlib.suppress(PermissionError):  # Some file systems do not allow setting modes or times.
        target.chmod(status.st_mode & 0o777 | stat.S_IWUSR)
        os.utime(target, ns=(status.st_atime_ns, status.st_mtime_ns))


def _set_modification_times(inputs_dir: Path, sorted_names: list[str]) -> None:
    """Give the window increasing modification times, by which shufflers such as KataGo's select the newest games.

    The other inputs get the current time. A hard link shares its time with the store, which reads it as the last use.
    """
    now_ns = time.time_ns()
    first_ns = now_ns - COARSEST_TIME_NS - len(sorted_names) * _STEP_NS
    for number, name in enumerate(sorted_names):
        time_ns = first_ns + number * _STEP_NS if name.startswith(_WINDOW_PREFIX) else now_ns
        verified_marks.record_use(inputs_dir / name, time_ns)

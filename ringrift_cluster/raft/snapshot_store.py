"""A voter's snapshot files, named `<index>-<term>.snap`.

A file is written with periodic syncs, gets its final name only when it is complete, and is verified when it is loaded.
The same file is used to catch up other voters, for dumps and backups, and, without its secret values, to initialize
followers.
"""

from __future__ import annotations

import contextlib
import logging
import re
from dataclasses import dataclass
from pathlib import Path

from executors.storage.disk_errors import diagnose_error
from executors.storage.durable_files import sha256_of, sync_descriptor, sync_directory
from executors.storage.paced_writes import open_paced
from ringrift_cluster.raft.errors import REPAIR_INSTRUCTIONS, JournalDamaged, raise_disk_failure
from statemachine.machine import StateMachine
from statemachine.snapshot_format import FrozenState, SnapshotDamaged, SnapshotHeader, read_snapshot_stream, write
from statemachine.state import State

log = logging.getLogger(__name__)

_NAME = re.compile(r"^(\d{1,20})-(\d{1,20})\.snap$")
#: Number of snapshots retained on disk, so that a transfer survives the next compaction.
RETAINED_SNAPSHOTS = 2
#: A snapshot is retained for this long after it was last read.
FETCH_GRACE_S = 60.0


def write_snapshot(path: Path, frozen: FrozenState, header: SnapshotHeader) -> None:
    """Write and sync a snapshot under a temporary name. Call `rename_snapshot` afterwards. Raises OSError."""
    with open_paced(path) as out:
        write(frozen, header, out)
        out.flush()
        sync_descriptor(out.fileno())


def rename_snapshot(temporary: Path, final: Path) -> None:
    """Rename a synced file atomically and durably, so a crash leaves the old file or the new one. Raises OSError."""
    temporary.replace(final)
    sync_directory(final.parent)


def load_snapshot(path: Path, previous: State | None = None) -> tuple[SnapshotHeader, StateMachine]:
    """Read and verify a snapshot file. Raises SnapshotDamaged or OSError."""
    with path.open("rb") as source:
        return read_snapshot_stream(source, previous)


def load_voter_snapshot(path: Path, previous: State | None = None) -> tuple[SnapshotHeader, StateMachine]:
    """Read and verify one snapshot file. Raises JournalDamaged with the reason."""
    try:
        return load_snapshot(path, previous)
    except SnapshotDamaged as error:
        raise JournalDamaged(f"the snapshot {path} is corrupt: {error}; {REPAIR_INSTRUCTIONS}") from error


@dataclass(frozen=True, slots=True)
class SnapshotFile:
    """A complete snapshot file. `sha256` is the digest of the whole file."""

    path: Path
    index: int
    term: int
    size_bytes: int
    sha256: str


class SnapshotDir:
    """The snapshot directory of a voter.

    Only the consensus thread calls `rename_into_place` and `list_deletable_old_snapshots`.
    """

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.latest: SnapshotFile | None = None
        self._fetched_at: dict[tuple[int, int], float] = {}

    def path(self, index: int, term: int) -> Path:
        return self.directory / f"{index}-{term}.snap"

    def list_indexes_and_terms(self) -> list[tuple[int, int]]:
        """Return the (index, term) of each snapshot on disk, oldest first."""
        matches = (_NAME.match(p.name) for p in self.directory.iterdir())
        return sorted((int(m[1]), int(m[2])) for m in matches if m)

    def load_latest(self) -> tuple[SnapshotHeader, StateMachine] | None:
        """Load the newest snapshot, or return None if there is none. Raises JournalDamaged if it is corrupt."""
        for stray in (*self.directory.glob("*.part"), *self.directory.glob("*.tmp")):
            stray.unlink()
        positions = self.list_indexes_and_terms()
        if not positions:
            return None
        index, term = positions[-1]
        path = self.path(index, term)
        header, machine = load_voter_snapshot(path)
        if (header.index, header.term) != (index, term):
            raise JournalDamaged(
                f"the header of the snapshot {path} has position {header.index}-{header.term}, "
                f"which does not match the file name; {REPAIR_INSTRUCTIONS}"
            )
        self.latest = SnapshotFile(path, index, term, path.stat().st_size, sha256_of(path))
        return header, machine

    def write(self, frozen: FrozenState, header: SnapshotHeader) -> SnapshotFile:
        """Write and sync a temporary snapshot file for `rename_into_place` to rename. This may run in any thread."""
        path = self.directory / f"{header.index}-{header.term}.tmp"
        try:
            write_snapshot(path, frozen, header)
        except OSError as error:
            with contextlib.suppress(OSError):
                path.unlink(missing_ok=True)
            raise_disk_failure(f"writing the snapshot {path}", path, error)
        return SnapshotFile(path, header.index, header.term, path.stat().st_size, sha256_of(path))

    def rename_into_place(self, file: SnapshotFile) -> SnapshotFile:
        """Durably rename a synced file to its final name, and make it the latest snapshot if it is the newest."""
        final = self.path(file.index, file.term)
        try:
            rename_snapshot(file.path, final)
        except OSError as error:
            raise_disk_failure(f"renaming the snapshot to {final}", final, error)
        adopted = SnapshotFile(final, file.index, file.term, file.size_bytes, file.sha256)
        if self.latest is None or adopted.index > self.latest.index:
            self.latest = adopted
        return adopted

    def list_deletable_old_snapshots(self, now: float) -> list[Path]:
        """Return the old snapshots that are not in use. Another thread deletes them, which is slow for large files."""
        paths = []
        for index, term in self.list_indexes_and_terms()[:-RETAINED_SNAPSHOTS]:
            if now - self._fetched_at.get((index, term), -FETCH_GRACE_S) >= FETCH_GRACE_S:
                self._fetched_at.pop((index, term), None)
                paths.append(self.path(index, term))
        return paths

    def read_chunk(self, index: int, term: int, offset: int, length: int, now: float) -> bytes:
        """Return a chunk of a snapshot, or empty bytes if the file is missing or currently unreadable."""
        try:
            with self.path(index, term).open("rb") as source:
                source.seek(offset)
                data = source.read(length)
        except FileNotFoundError:
            return b""
        except OSError as error:
            log.warning("event=snapshot_not_sent reason=%s", diagnose_error(self.directory, error))
            return b""
        self._fetched_at[(index, term)] = now
        return data

    def protect_from_deletion(self, file: SnapshotFile, now: float) -> None:
        """Protect a snapshot from deletion for `FETCH_GRACE_S`, because its path was just given to a reader."""
        self._fetched_at[(file.index, file.term)] = now

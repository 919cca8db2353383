"""Snapshot file I/O: files are written with periodic syncs, renamed atomically, and verified when loaded."""

from __future__ import annotations

import io
from pathlib import Path
from typing import TYPE_CHECKING

from executors.storage.durable_files import sync_descriptor, sync_directory
from statemachine.machine import StateMachine
from statemachine.snapshot_format import FrozenState, SnapshotHeader, read_snapshot_stream, write

if TYPE_CHECKING:
    from _typeshed import ReadableBuffer

#: Number of bytes written between two syncs.
SYNC_INTERVAL_BYTES = 8 << 20


class _PeriodicallySyncingWriter(io.BufferedWriter):
    """A writer that syncs every `SYNC_INTERVAL_BYTES`, because one large sync would delay the Raft log on the same
    disk.
    """

    def __init__(self, path: Path) -> None:
        super().__init__(io.FileIO(path, "wb"))
        self._unsynced = 0

    def write(self, data: ReadableBuffer) -> int:
        written = super().write(data)
        self._unsynced += written
        if self._unsynced >= SYNC_INTERVAL_BYTES:
            self.sync()
        return written

    def sync(self) -> None:
        self.flush()
        sync_descriptor(self.fileno())
        self._unsynced = 0


def write_snapshot(path: Path, frozen: FrozenState, header: SnapshotHeader) -> None:
    """Write and sync a snapshot under a temporary name. Call `rename_snapshot` afterwards. Raises OSError."""
    with _PeriodicallySyncingWriter(path) as out:
        write(frozen, header, out)
        out.sync()


def rename_snapshot(temporary: Path, final: Path) -> None:
    """Rename a synced file atomically and durably, so a crash leaves the old file or the new one. Raises OSError."""
    temporary.replace(final)
    sync_directory(final.parent)


def load_snapshot(path: Path) -> tuple[SnapshotHeader, StateMachine]:
    """Read and verify a snapshot file. Raises SnapshotDamaged or OSError."""
    with path.open("rb") as source:
        return read_snapshot_stream(source)

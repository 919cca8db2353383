"""Snapshot file I/O: files are written with periodic syncs, renamed atomically, and verified when loaded."""

from __future__ import annotations

from pathlib import Path

from executors.storage.durable_files import sync_descriptor, sync_directory
from executors.storage.paced_writes import open_paced
from statemachine.machine import StateMachine
from statemachine.snapshot_format import FrozenState, SnapshotHeader, read_snapshot_stream, write
from statemachine.state import State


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

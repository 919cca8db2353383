"""A follower's local snapshot file, which it loads after a restart and serves to downstream followers."""

from __future__ import annotations

import asyncio
import logging
from dataclasses import dataclass
from pathlib import Path

from executors.storage.disk_errors import diagnose_error
from ringrift_cluster.raft.snapshot_store import load_snapshot, rename_snapshot, write_snapshot
from ringrift_cluster.replication.compressed_snapshots import decompress_download
from statemachine.machine import StateMachine
from statemachine.snapshot_format import FrozenState, SnapshotDamaged, SnapshotHeader, build_header, freeze_state
from statemachine.state import State

log = logging.getLogger(__name__)


@dataclass(frozen=True, slots=True)
class StoredSnapshot:
    """A complete snapshot file and the index of the last log entry that it includes."""

    path: Path
    index: int
    cluster_id: str


class FollowerSnapshot:
    """Manages `<data>/feed/follower.snap`, which is rewritten every `every_entries` applied entries.

    Runs on the follower's event loop.
    """

    def __init__(self, data_dir: Path, every_entries: int) -> None:
        self.path = data_dir / "feed" / "follower.snap"
        #: Temporary path of a downloaded snapshot until it is verified.
        self.download = self.path.with_suffix(".part")
        #: The error message from the most recent failed write.
        self.error = ""
        self._every_entries = every_entries
        self._latest: StoredSnapshot | None = None
        self._saving: asyncio.Task[None] | None = None
        #: Incremented when the file is replaced or deleted, so that a save already in progress discards its result.
        self._generation = 0

    @property
    def latest(self) -> StoredSnapshot | None:
        return self._latest if self._latest is not None and self._latest.path.exists() else None

    async def load(self) -> tuple[StoredSnapshot, StateMachine] | None:
        """Load the snapshot from disk. A corrupt file is deleted so that it cannot prevent the node from starting."""
        try:
            head, machine = await asyncio.to_thread(load_snapshot, self.path)
        except FileNotFoundError:
            return None
        except OSError as error:
            # The follower can fetch a snapshot from a voter instead.
            log.warning("event=own_snapshot_unread file=%s reason=%s", self.path, diagnose_error(self.path, error))
            return None
        except SnapshotDamaged as error:
            log.warning("event=own_snapshot_damaged file=%s reason=%s", self.path, error)
            self.discard()
            return None
        self._latest = StoredSnapshot(self.path, head.index, head.cluster_id)
        return self._latest, machine

    async def verify_and_install_download(self, previous: State | None) -> tuple[StoredSnapshot, StateMachine]:
        """Verify a completed download and install it as the local snapshot. Raises SnapshotDamaged or OSError."""
        await asyncio.to_thread(decompress_download, self.download)
        head, machine = await asyncio.to_thread(load_snapshot, self.download, previous)
        await self._wait_for_save()
        rename_snapshot(self.download, self.path)
        self._generation += 1
        self._latest = StoredSnapshot(self.path, head.index, head.cluster_id)
        return self._latest, machine

    def discard(self) -> None:
        """Delete the snapshot file because its state does not match the Raft log."""
        self._generation += 1
        self._latest = None
        self._delete_file()

    def _delete_file(self) -> None:
        """Delete the file, and only log a failure: the voters reject a leftover snapshot again after a restart."""
        try:
            self.path.unlink(missing_ok=True)
        except OSError as error:
            log.warning("event=own_snapshot_kept file=%s reason=%s", self.path, diagnose_error(self.path, error))

    def save_when_due(self, machine: StateMachine, cluster_id: str, voters: tuple[str, ...]) -> None:
        """Start writing a new snapshot if enough entries have been applied since the previous snapshot."""
        new_entries = machine.index - (self._latest.index if self._latest else 0)
        if new_entries >= self._every_entries and (self._saving is None or self._saving.done()):
            self._start_background_save(machine, cluster_id, voters)

    async def save(self, machine: StateMachine, cluster_id: str, voters: tuple[str, ...]) -> None:
        """Write a snapshot of the current state unless one already exists. On failure, `error` holds the reason."""
        await self._wait_for_save()
        if self.latest is None or self.latest.index < machine.index:
            self._start_background_save(machine, cluster_id, voters)
            await self._wait_for_save()

    async def _wait_for_save(self) -> None:
        if self._saving is not None:
            await asyncio.shield(self._saving)

    def _start_background_save(self, machine: StateMachine, cluster_id: str, voters: tuple[str, ...]) -> None:
        frozen = freeze_state(machine)
        head = build_header(frozen, cluster_id, voters)
        self._saving = asyncio.create_task(
            self._write_in_background(frozen, head, self._generation), name="feed-snapshot"
        )

    async def _write_in_background(self, frozen: FrozenState, head: SnapshotHeader, generation: int) -> None:
        try:
            await asyncio.to_thread(self._write_file, frozen, head)
        except OSError as error:
            disk_error = diagnose_error(self.path, error)
            self.error = f"cannot write the snapshot {self.path}: {disk_error}"
            log.warning("event=own_snapshot_failed file=%s reason=%s", self.path, disk_error)
            return
        finally:
            frozen.release()
        if generation == self._generation:
            self._latest = StoredSnapshot(self.path, head.index, head.cluster_id)
        else:
            self._delete_file()  # The state was discarded while the file was being written.

    def _write_file(self, frozen: FrozenState, head: SnapshotHeader) -> None:
        self.path.parent.mkdir(parents=True, exist_ok=True)
        temporary = self.path.with_suffix(".tmp")
        write_snapshot(temporary, frozen, head)
        rename_snapshot(temporary, self.path)

"""A voter's snapshot files, named `<index>-<term>.snap`, and log compaction.

A file gets its final name only when it is complete. The same file is used to catch up other voters, for dumps and
backups, and, without its secret values, to initialize followers.
"""

from __future__ import annotations

import contextlib
import logging
import re
from collections.abc import Callable
from dataclasses import dataclass, field
from pathlib import Path
from typing import TYPE_CHECKING

from executors.storage.disk_errors import diagnose_error, find_underlying_disk_error
from executors.storage.durable_files import sha256_of
from ringrift_cluster.raft.errors import REPAIR_INSTRUCTIONS, DiskFailed, JournalDamaged
from ringrift_cluster.raft.pysyncobj_adapter import LEADER
from ringrift_cluster.raft.snapshot_store import load_snapshot, rename_snapshot, write_snapshot
from ringrift_cluster.raft.voter_list import get_voter_configuration_from_state
from statemachine.machine import StateMachine
from statemachine.replica import Stale
from statemachine.snapshot_format import FrozenState, SnapshotDamaged, SnapshotHeader, build_header, freeze_state
from statemachine.state import State

if TYPE_CHECKING:
    from ringrift_cluster.raft.voter import Voter

log = logging.getLogger(__name__)

_NAME = re.compile(r"^(\d{1,20})-(\d{1,20})\.snap$")
#: Number of snapshots retained on disk, so that a transfer survives the next compaction.
RETAINED_SNAPSHOTS = 2
#: A snapshot is retained for this long after it was last read.
FETCH_GRACE_S = 60.0
#: Interval between scans for superseded snapshots.
PRUNE_INTERVAL_S = 10.0
#: Delay before the next attempt after a snapshot failed for lack of disk space.
DISK_FULL_RETRY_S = 30.0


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
        self._latest: SnapshotFile | None = None
        self._fetched_at: dict[tuple[int, int], float] = {}

    @property
    def latest(self) -> SnapshotFile | None:
        return self._latest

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
        self._latest = SnapshotFile(path, index, term, path.stat().st_size, sha256_of(path))
        return header, machine

    def write(self, frozen: FrozenState, header: SnapshotHeader) -> SnapshotFile:
        """Write and sync a temporary snapshot file for `rename_into_place` to rename. This may run in any thread."""
        path = self.directory / f"{header.index}-{header.term}.tmp"
        try:
            write_snapshot(path, frozen, header)
        except OSError as error:
            with contextlib.suppress(OSError):
                path.unlink(missing_ok=True)
            disk_error = diagnose_error(path, error)
            raise DiskFailed(f"writing the snapshot {path} failed: {disk_error}") from disk_error
        return SnapshotFile(path, header.index, header.term, path.stat().st_size, sha256_of(path))

    def rename_into_place(self, file: SnapshotFile) -> SnapshotFile:
        """Durably rename a synced file to its final name, and make it the latest snapshot if it is the newest."""
        final = self.path(file.index, file.term)
        try:
            rename_snapshot(file.path, final)
        except OSError as error:
            disk_error = diagnose_error(final, error)
            raise DiskFailed(f"renaming the snapshot to {final} failed: {disk_error}") from disk_error
        adopted = SnapshotFile(final, file.index, file.term, file.size_bytes, file.sha256)
        if self._latest is None or adopted.index > self._latest.index:
            self._latest = adopted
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


def load_voter_snapshot(path: Path, previous: State | None = None) -> tuple[SnapshotHeader, StateMachine]:
    """Read and verify one snapshot file. Raises JournalDamaged with the reason."""
    try:
        return load_snapshot(path, previous)
    except SnapshotDamaged as error:
        raise JournalDamaged(f"the snapshot {path} is corrupt: {error}; {REPAIR_INSTRUCTIONS}") from error


@dataclass(slots=True)
class BackgroundTask:
    """A task for a worker thread. `run` executes there, and then `finish` executes on the consensus thread."""

    run: Callable[[], None]
    finish: Callable[[], None] = lambda: None


@dataclass(slots=True)
class CompactionState:
    """A voter's log compaction state, including pending snapshot requests and active downloads."""

    #: The index of the last snapshot that was started, and the number of bytes applied since then.
    base: int
    applied_bytes: int = 0
    running: bool = False
    #: Pending snapshot requests, as (minimum acceptable index, callback).
    snapshot_requests: list[tuple[int, Callable[[SnapshotFile | Stale], None]]] = field(default_factory=list)
    #: The error from the last failed snapshot. It is cleared when a snapshot succeeds.
    last_error: str = ""
    #: No snapshot is started before this time.
    deferred_until: float = 0.0
    pruned_at: float = 0.0
    #: The (index, term) of the snapshot that each voter most recently started to download.
    fetched: dict[str, tuple[int, int]] = field(default_factory=dict)
    #: The index of the snapshot that each voter last read from, and the time of that read.
    reading: dict[str, tuple[int, float]] = field(default_factory=dict)

    def reset_counters(self, index: int) -> None:
        """Reset the compaction counters because a snapshot at `index` was started or installed."""
        self.base = index
        self.applied_bytes = 0


def request_snapshot(voter: Voter, max_behind: int, done: Callable[[SnapshotFile | Stale], None]) -> None:
    """Call `done` with a snapshot that is at most `max_behind` entries old, creating one if necessary.

    The entries after the snapshot are still buffered, so a reader can continue from it. If the disk has no space for a
    snapshot, `done` receives Stale.
    """
    latest = voter.snapshots.latest
    min_index = max(voter.machine.index - max_behind, voter.buffer.start_index)
    if latest is not None and latest.index >= min_index:
        voter.snapshots.protect_from_deletion(latest, voter.clock())
        done(latest)
    elif voter.clock() < voter.compaction.deferred_until:
        done(Stale(voter.compaction.last_error))
    else:
        voter.compaction.snapshot_requests.append((min_index, done))


def start_snapshot_if_due(voter: Voter, now: float) -> None:
    """Start a snapshot if one is due or has been requested. Call this at the end of each turn."""
    compaction, limits, index = voter.compaction, voter.config.limits, voter.machine.index
    new_entry_count = index - compaction.base
    # Stagger the voters' snapshots by their position in the configuration. The leader waits longest.
    position = sum(1 for name in voter.membership.voters if name < voter.node_id)
    threshold_factor = 1.0 + 0.15 * position + (0.75 if voter.raft.role == LEADER else 0.0)
    is_due = (
        new_entry_count >= limits.snapshot_entries * threshold_factor
        or compaction.applied_bytes >= limits.snapshot_bytes * threshold_factor
    )
    # An empty state has no index for the file name, so the request waits for the first entry.
    is_requested = bool(compaction.snapshot_requests) and index > 0
    is_needed = (is_due and new_entry_count > 0) or is_requested
    if is_needed and not compaction.running and now >= compaction.deferred_until:
        _start_snapshot(voter)
    if now - compaction.pruned_at > PRUNE_INTERVAL_S:
        compaction.pruned_at = now
        _prune_snapshots(voter, now)


def _start_snapshot(voter: Voter) -> None:
    """Freeze the state, write it in a background thread, and then compact the log."""
    compaction, machine, snapshots = voter.compaction, voter.machine, voter.snapshots
    compaction.running = True
    previous_counters = (compaction.base, compaction.applied_bytes)
    compaction.reset_counters(machine.index)
    frozen = freeze_state(machine)
    voters = tuple(sorted(get_voter_configuration_from_state(machine.state).names)) or voter.membership.voters
    head = build_header(frozen, voter.membership.cluster_id, voters)
    written: list[SnapshotFile] = []

    def run() -> None:
        try:
            written.append(snapshots.write(frozen, head))
        except DiskFailed as error:
            disk_error = find_underlying_disk_error(error, snapshots.directory)
            if disk_error is None or not disk_error.is_transient:
                raise
            compaction.last_error = str(error)

    def finish() -> None:
        compaction.running = False
        frozen.release()
        if not written:
            # No data is lost, because the log still has every entry. The log grows until a snapshot succeeds.
            log.error("event=snapshot_put_off voter=%s detail=%s", voter.node_id, compaction.last_error)
            compaction.base = previous_counters[0]
            compaction.applied_bytes += previous_counters[1]
            compaction.deferred_until = voter.clock() + DISK_FULL_RETRY_S
            failed_requests, compaction.snapshot_requests = compaction.snapshot_requests, []
            for _, done in failed_requests:
                done(Stale(compaction.last_error))
            return
        compaction.last_error = ""
        voter.counters.snapshots_written += 1
        file = _finalize_snapshot_and_compact_log(voter, written[0])
        snapshots.protect_from_deletion(file, voter.clock())
        # A snapshot that was started before a request may be too old for it. The next turn then starts a new one.
        callbacks = [done for min_index, done in compaction.snapshot_requests if file.index >= min_index]
        compaction.snapshot_requests = [
            (min_index, done) for min_index, done in compaction.snapshot_requests if file.index < min_index
        ]
        for done in callbacks:
            done(file)

    voter.background.append(BackgroundTask(run, finish))


def _finalize_snapshot_and_compact_log(voter: Voter, written: SnapshotFile) -> SnapshotFile:
    latest = voter.snapshots.latest
    if latest is not None and latest.index >= written.index:
        # This snapshot already exists, or a newer one was installed in the meantime.
        _delete_in_background(voter, [written.path])
        return latest
    file = voter.snapshots.rename_into_place(written)
    _prune_snapshots(voter, voter.clock())
    _drop_compacted_entries(voter, file.index)
    return file


def _prune_snapshots(voter: Voter, now: float) -> None:
    try:
        _delete_in_background(voter, voter.snapshots.list_deletable_old_snapshots(now))
    except OSError as error:
        log.warning("event=snapshots_not_listed reason=%s", diagnose_error(voter.snapshots.directory, error))


def _delete_in_background(voter: Voter, files: list[Path]) -> None:
    """Delete files in a background thread, because 300 MB take 80 ms. The next scan retries failed deletions."""

    def run() -> None:
        for file in files:
            try:
                file.unlink(missing_ok=True)
            except OSError as error:
                log.warning("event=snapshot_not_removed reason=%s", diagnose_error(file, error))

    if files:
        voter.background.append(BackgroundTask(run))


def _drop_compacted_entries(voter: Voter, snapshot_index: int) -> None:
    """Discard the entries before the snapshot, except for a tail that lets a briefly disconnected voter catch up."""
    journal, limits = voter.journal, voter.config.limits
    keep_from = max(journal.first_index, snapshot_index - limits.tail_entries)
    size = 0
    for index in range(snapshot_index, keep_from, -1):
        size += len(journal.entry_at(index)[0])
        if size > limits.tail_bytes:
            keep_from = index
            break
    if journal.size_bytes <= limits.fetched_tail_bytes:
        # A voter that is downloading a snapshot also needs the entries that follow that snapshot.
        cutoff = voter.clock() - FETCH_GRACE_S
        for index, read_at in voter.compaction.reading.values():
            if read_at > cutoff:
                keep_from = min(keep_from, index)
    if keep_from > journal.first_index:
        journal.drop_entries_before(keep_from)


def verify_snapshot_if_downloaded_again(voter: Voter, peer: str, index: int, term: int) -> None:
    """Verify the latest snapshot if a voter downloads it a second time, which suggests that the first copy was bad.

    The file may have become corrupt since it was last verified. In that case, request a new snapshot.
    """
    latest, compaction = voter.snapshots.latest, voter.compaction
    if compaction.fetched.get(peer) != (index, term):
        compaction.fetched[peer] = (index, term)
        return
    if latest is None or (latest.index, latest.term) != (index, term):
        return
    digests: list[str] = []

    def run() -> None:
        try:
            digests.append(sha256_of(latest.path) if latest.path.exists() else "")
        except OSError as error:
            log.warning("event=snapshot_not_checked reason=%s", diagnose_error(latest.path, error))

    def finish() -> None:
        if digests and digests[0] != latest.sha256:
            log.error('event=snapshot_rotten file=%s detail="the file is corrupt; writing a new snapshot"', latest.path)
            compaction.snapshot_requests.append((voter.machine.index, lambda file: None))

    voter.background.append(BackgroundTask(run, finish))

"""Decides when a voter writes a snapshot, and compacts the log afterwards."""

from __future__ import annotations

import logging
from collections.abc import Callable
from pathlib import Path

from executors.storage.disk_errors import diagnose_error, find_underlying_disk_error
from executors.storage.durable_files import sha256_of
from ringrift_cluster.raft.algorithm_state import BackgroundTask
from ringrift_cluster.raft.errors import DiskFailed
from ringrift_cluster.raft.pysyncobj_adapter import LEADER
from ringrift_cluster.raft.snapshot_store import (
    FETCH_GRACE_S,
    SnapshotFile,
)
from ringrift_cluster.raft.voter_core import VoterCore
from ringrift_cluster.raft.voter_list import get_voter_configuration_from_state
from statemachine.replica import Stale
from statemachine.snapshot_format import build_header, freeze_state

log = logging.getLogger(__name__)

#: Interval between scans for superseded snapshots.
PRUNE_INTERVAL_S = 10.0
#: Delay before the next attempt after a snapshot failed for lack of disk space.
DISK_FULL_RETRY_S = 30.0


def request_snapshot(voter: VoterCore, max_behind: int, done: Callable[[SnapshotFile | Stale], None]) -> None:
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


def start_snapshot_if_due(voter: VoterCore, now: float) -> None:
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


def _start_snapshot(voter: VoterCore) -> None:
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


def _finalize_snapshot_and_compact_log(voter: VoterCore, written: SnapshotFile) -> SnapshotFile:
    latest = voter.snapshots.latest
    if latest is not None and latest.index >= written.index:
        # This snapshot already exists, or a newer one was installed in the meantime.
        _delete_in_background(voter, [written.path])
        return latest
    file = voter.snapshots.rename_into_place(written)
    _prune_snapshots(voter, voter.clock())
    _drop_compacted_entries(voter, file.index)
    return file


def _prune_snapshots(voter: VoterCore, now: float) -> None:
    try:
        _delete_in_background(voter, voter.snapshots.list_deletable_old_snapshots(now))
    except OSError as error:
        log.warning("event=snapshots_not_listed reason=%s", diagnose_error(voter.snapshots.directory, error))


def _delete_in_background(voter: VoterCore, files: list[Path]) -> None:
    """Delete files in a background thread, because 300 MB take 80 ms. The next scan retries failed deletions."""

    def run() -> None:
        for file in files:
            try:
                file.unlink(missing_ok=True)
            except OSError as error:
                log.warning("event=snapshot_not_removed reason=%s", diagnose_error(file, error))

    if files:
        voter.background.append(BackgroundTask(run))


def _drop_compacted_entries(voter: VoterCore, snapshot_index: int) -> None:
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


def verify_snapshot_if_downloaded_again(voter: VoterCore, peer: str, index: int, term: int) -> None:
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

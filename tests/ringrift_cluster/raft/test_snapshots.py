"""G5 and G6 on the wire: a snapshot is offered, fetched as a file, verified and installed in one step."""

from __future__ import annotations

import errno
import io
import os
from pathlib import Path
from typing import Any

import pytest

from executors.storage import paced_writes
from executors.storage.disk_errors import DiskError
from ringrift_cluster.raft import snapshot_store, snapshots
from ringrift_cluster.raft.errors import DiskFailed
from ringrift_cluster.raft.messages import AppendEntries, AppendReply, FetchSnapshotPart, OfferSnapshot, SnapshotPart
from ringrift_cluster.raft.options import RaftLimits
from ringrift_cluster.raft.snapshot_store import FETCH_GRACE_S, SnapshotFile
from ringrift_cluster.raft.snapshots import PRUNE_INTERVAL_S
from statemachine import table_copies
from statemachine.entries import encode_entry
from statemachine.replica import Stale
from statemachine.snapshot_format import read_header
from tests.ringrift_cluster.raft.loopback import encode_add_work
from tests.ringrift_cluster.raft.single_voter import SingleVoter, UnpatchedSyncObj, entries, entry

SMALL = RaftLimits(part_bytes=100)


def run_jobs(voter: SingleVoter) -> None:
    while (job := voter.node.pop_background_task()) is not None:
        job.run()
        job.finish()
    voter.run_turn()


def source(directory: Path) -> tuple[SingleVoter, SnapshotFile]:
    """Return a voter with a snapshot at index 20, and the snapshot file."""
    voter = SingleVoter(directory, limits=SMALL)
    voter.follow_leader(term=1, last=20, commit=20)
    files: list[SnapshotFile] = []
    snapshots.request_snapshot(voter.node, 0, files.append)
    voter.run_turn()
    run_jobs(voter)
    return voter, files[0]


def offer(file: SnapshotFile, term: int = 1) -> OfferSnapshot:
    return OfferSnapshot(term, file.index, file.term, file.size_bytes, file.sha256)


def fetch(voter: SingleVoter, other: SingleVoter, peer: str = "b", most: int = 1000) -> int:
    """Deliver snapshot parts from `other` until no more are requested. Return the number of parts."""
    for count in range(most):
        asked = voter.take_sent(FetchSnapshotPart)
        if not asked:
            return count
        other.receive_from("b", asked[0][1])
        ((_, part),) = other.take_sent(SnapshotPart)
        voter.receive_from(peer, part)
    return most


class TestStock:
    def test_the_commit_index_runs_over_entries_nobody_verified(self):
        stock = UnpatchedSyncObj()
        stock.append(1, 1, 0, entries(2, 9, 1))
        piece = {"type": "append_entries", "term": 2, "commit_index": 9, "serialized": (b"x", True, False)}
        stock.receive_from("b", piece)
        assert stock.raft.commit == 9


class TestAnOfferedSnapshot:
    def test_an_offer_moves_no_commit_index(self, tmp_path):
        _, file = source(tmp_path / "a")
        voter = SingleVoter(tmp_path / "b", node_id="c")
        voter.receive_from("b", AppendEntries(1, 1, 1, 0, entries(2, 9, 1)), offer(file))
        assert voter.raft.commit == 1

    def test_it_is_fetched_in_parts_and_installed(self, tmp_path):
        other, file = source(tmp_path / "a")
        voter = SingleVoter(tmp_path / "c", node_id="c")
        voter.receive_from("b", offer(file))
        assert fetch(voter, other) == -(-file.size_bytes // SMALL.part_bytes)
        run_jobs(voter)
        assert (voter.raft.applied, voter.raft.commit) == (20, 20)
        assert voter.node.machine.chain == other.node.machine.chain
        assert voter.take_sent(AppendReply)[-1] == ("b", AppendReply(1, 21, True, 20))
        assert voter.disk.entries.keys() == {20}
        voter.receive_from("b", AppendEntries(1, 21, 20, 1, [entry(21, 1)]))
        assert voter.raft.applied == 21

    def test_a_lost_part_is_asked_for_again_where_it_stopped(self, tmp_path):
        other, file = source(tmp_path / "a")
        voter = SingleVoter(tmp_path / "c", node_id="c")
        voter.receive_from("b", offer(file))
        fetch(voter, other, most=2)
        assert voter.take_sent(FetchSnapshotPart)
        voter.node.on_peer_disconnected("b")
        voter.node.on_peer_connected("b")
        voter.time.now += 1.5
        voter.receive_from("b", offer(file))
        ((_, asked),) = voter.take_sent(FetchSnapshotPart)
        assert asked.offset == 200

    def test_another_leader_can_finish_the_transfer(self, tmp_path):
        other, file = source(tmp_path / "a")
        voter = SingleVoter(tmp_path / "c", node_id="c", voters=("a", "b", "c"))
        voter.receive_from("b", offer(file))
        fetch(voter, other, most=2)
        voter.take_sent(FetchSnapshotPart)
        voter.receive_from("a", offer(file, term=2))
        ((peer, asked),) = voter.take_sent(FetchSnapshotPart)
        assert (peer, asked.offset) == ("a", 200)

    def test_a_newer_file_of_the_same_leader_does_not_end_a_transfer(self, tmp_path):
        other, file = source(tmp_path / "a")
        voter = SingleVoter(tmp_path / "c", node_id="c")
        voter.receive_from("b", offer(file))
        fetch(voter, other, most=2)
        newer = OfferSnapshot(1, file.index + 20, file.term, file.size_bytes, "0" * 64)
        voter.receive_from("b", newer)
        ((_, asked),) = voter.take_sent(FetchSnapshotPart)
        assert (asked.index, asked.offset) == (file.index, 200)
        # A lost part is requested again from the same file.
        voter.time.now += 1.5
        voter.receive_from("b", newer)
        ((_, asked),) = voter.take_sent(FetchSnapshotPart)
        assert (asked.index, asked.offset) == (file.index, 200)
        # The source has deleted that file, so the voter switches to the newer snapshot.
        voter.receive_from("b", SnapshotPart(file.index, file.term, 200, b""))
        voter.receive_from("b", newer)
        ((_, asked),) = voter.take_sent(FetchSnapshotPart)
        assert (asked.index, asked.offset) == (newer.index, 0)

    def test_another_leaders_file_takes_its_place_once_the_first_leader_is_silent(self, tmp_path):
        other, file = source(tmp_path / "a")
        voter = SingleVoter(tmp_path / "c", node_id="c")
        voter.receive_from("b", offer(file))
        fetch(voter, other, most=2)
        voter.take_sent(FetchSnapshotPart)
        newer = OfferSnapshot(2, file.index + 20, file.term, file.size_bytes, "0" * 64)
        voter.receive_from("a", newer)
        assert not voter.take_sent(FetchSnapshotPart)
        voter.time.now += 1.5
        voter.receive_from("a", newer)
        ((peer, asked),) = voter.take_sent(FetchSnapshotPart)
        assert (peer, asked.index, asked.offset) == ("a", newer.index, 0)

    def test_a_bad_transfer_is_thrown_away_and_tried_again(self, tmp_path):
        other, file = source(tmp_path / "a")
        voter = SingleVoter(tmp_path / "c", node_id="c")
        voter.receive_from("b", offer(file))
        ((_, asked),) = voter.take_sent(FetchSnapshotPart)
        voter.receive_from("b", SnapshotPart(asked.index, asked.snapshot_term, 0, bytes(100)))
        fetch(voter, other)
        run_jobs(voter)
        assert voter.raft.applied == 1
        voter.receive_from("b", offer(file))
        fetch(voter, other)
        run_jobs(voter)
        assert voter.raft.applied == 20

    def test_snapshot_corrupted_at_its_source_is_detected_and_rewritten(self, tmp_path):
        other, file = source(tmp_path / "a")
        data = file.path.read_bytes()
        file.path.write_bytes(data[:-1] + bytes((data[-1] ^ 1,)))
        other.receive_from("b", AppendEntries(1, 21, 20, 1, [entry(21, 1)]))
        voter = SingleVoter(tmp_path / "c", node_id="c")
        for _ in range(2):
            voter.receive_from("b", offer(file))
            fetch(voter, other)
            run_jobs(voter)
            assert voter.raft.applied == 1
        run_jobs(other)
        run_jobs(other)
        newer = other.node.snapshots.latest
        assert newer is not None
        assert newer.index == 21
        voter.receive_from("b", offer(newer))
        fetch(voter, other)
        run_jobs(voter)
        assert voter.node.machine.chain == other.node.machine.chain

    def test_snapshot_at_or_below_the_commit_index_is_not_fetched(self, tmp_path):
        _, file = source(tmp_path / "a")
        voter = SingleVoter(tmp_path / "c", node_id="c")
        voter.receive_from("b", AppendEntries(1, 25, 1, 0, entries(2, 25, 1)))
        voter.take_sent(AppendReply)
        voter.receive_from("b", offer(file))
        assert not voter.take_sent(FetchSnapshotPart)
        assert voter.take_sent(AppendReply) == [("b", AppendReply(1, 21, True, 25))]
        assert voter.node.journal.last_index == 25

    def test_snapshot_that_matches_the_journal_keeps_the_suffix(self, tmp_path):
        _, file = source(tmp_path / "a")
        voter = SingleVoter(tmp_path / "c", node_id="c")
        voter.receive_from("b", AppendEntries(1, 3, 1, 0, entries(2, 25, 1)))
        voter.take_sent(AppendReply)
        voter.receive_from("b", offer(file))
        assert not voter.take_sent(FetchSnapshotPart)
        assert voter.node.journal.last_index == 25

    def test_snapshot_that_became_obsolete_during_transfer_is_dropped(self, tmp_path):
        other, file = source(tmp_path / "a")
        voter = SingleVoter(tmp_path / "c", node_id="c")
        voter.receive_from("b", offer(file))
        fetch(voter, other)
        voter.receive_from("b", AppendEntries(1, 25, 1, 0, entries(2, 25, 1)))
        run_jobs(voter)
        assert voter.raft.applied == 25
        assert voter.node.counters.snapshots_installed == 0


class TestAnEmptyMachine:
    def test_snapshot_request_waits_for_the_first_entry(self, tmp_path):
        voter = SingleVoter(tmp_path)
        files: list[SnapshotFile] = []
        snapshots.request_snapshot(voter.node, 0, files.append)
        voter.run_turn()
        assert voter.node.pop_background_task() is None
        voter.follow_leader(term=1, last=3, commit=3)
        run_jobs(voter)
        assert files[0].index == 3


class TestALeaderWithACompactedLog:
    def _leader(self, directory: Path, **limits: Any) -> SingleVoter:
        voter = SingleVoter(directory, limits=RaftLimits(snapshot_entries=20, tail_entries=5, **limits))
        voter.win_election()
        for _ in range(60):
            voter.node.submit([], 5.0, lambda outcome: None)
            voter.run_turn()
            voter.acknowledge("b", voter.node.journal.last_index)
            run_jobs(voter)
        voter.sent.clear()
        return voter

    def test_it_keeps_a_tail_behind_its_snapshot(self, tmp_path):
        voter = self._leader(tmp_path)
        latest = voter.node.snapshots.latest
        assert latest is not None
        assert voter.node.journal.first_index == latest.index - 5

    def test_it_offers_the_file_once_a_heartbeat_and_goes_on_after_it(self, tmp_path):
        voter = self._leader(tmp_path)
        term, last = voter.raft.term, voter.node.journal.last_index
        for _ in range(3):
            voter.receive_from("c", AppendReply(term, 2, False, 1))
        offers = voter.take_sent(OfferSnapshot)
        assert len(offers) == 1
        voter.receive_from("c", AppendReply(term, offers[0][1].index + 1, True, offers[0][1].index))
        assert voter.raft.match_index["c"] == offers[0][1].index
        voter.receive_from("c", AppendReply(term, offers[0][1].index + 1, False, offers[0][1].index))
        resent = [m for p, m in voter.take_sent(AppendEntries) if p == "c" and m.entries]
        assert resent[0].prev_index == offers[0][1].index
        assert resent[0].entries[-1][1] == last

    def test_the_file_of_a_running_transfer_survives_the_next_snapshots(self, tmp_path):
        voter = self._leader(tmp_path, part_bytes=100)
        voter.receive_from("c", AppendReply(voter.raft.term, 2, False, 1))
        given = voter.take_sent(OfferSnapshot)[0][1]
        voter.receive_from("c", FetchSnapshotPart(given.index, given.snapshot_term, 0))
        for _ in range(90):
            voter.node.submit([], 5.0, lambda outcome: None)
            voter.run_turn()
            voter.acknowledge("b", voter.node.journal.last_index)
            run_jobs(voter)
        voter.take_sent(SnapshotPart)
        voter.receive_from("c", FetchSnapshotPart(given.index, given.snapshot_term, 100))
        assert voter.take_sent(SnapshotPart)[0][1].data

    def _compacts_while_c_fetches(self, voter: SingleVoter) -> int:
        """Return the index of the snapshot that c started to fetch."""
        voter.receive_from("c", AppendReply(voter.raft.term, 2, False, 1))
        given = voter.take_sent(OfferSnapshot)[0][1]
        voter.receive_from("c", FetchSnapshotPart(given.index, given.snapshot_term, 0))
        for _ in range(90):
            voter.node.submit([], 5.0, lambda outcome: None)
            voter.run_turn()
            voter.acknowledge("b", voter.node.journal.last_index)
            run_jobs(voter)
        latest = voter.node.snapshots.latest
        assert latest is not None
        assert latest.index - 5 > given.index
        return given.index

    def test_what_follows_the_file_of_a_running_transfer_stays_in_the_log(self, tmp_path):
        voter = self._leader(tmp_path, part_bytes=100)
        fetched = self._compacts_while_c_fetches(voter)
        assert voter.node.journal.first_index <= fetched
        voter.sent.clear()
        voter.receive_from("c", AppendReply(voter.raft.term, fetched + 1, True, fetched))
        voter.time.now += 0.2
        voter.receive_from("c", AppendReply(voter.raft.term, fetched + 1, False, fetched))
        assert not voter.take_sent(OfferSnapshot)
        assert next(m.prev_index for p, m in voter.take_sent(AppendEntries) if p == "c" and m.entries) == fetched

    def test_log_retained_for_a_transfer_is_bounded(self, tmp_path):
        voter = self._leader(tmp_path, part_bytes=100, fetched_tail_bytes=100)
        fetched = self._compacts_while_c_fetches(voter)
        assert voter.node.journal.first_index > fetched


class TestASnapshotForFollowers:
    def test_snapshot_older_than_the_feed_window_is_rewritten(self, tmp_path):
        # Large entries reach the window's byte limit long before the entry count makes a snapshot outdated.
        voter = SingleVoter(tmp_path / "a", limits=RaftLimits(window_entries=10))
        voter.follow_leader(term=1, last=20, commit=20)
        files: list[SnapshotFile] = []
        snapshots.request_snapshot(voter.node, 0, files.append)
        voter.run_turn()
        run_jobs(voter)
        voter.receive_from("b", AppendEntries(1, 60, 20, 1, entries(21, 60, 1)))
        assert voter.node.buffer.entries_after(20, 1) is None
        snapshots.request_snapshot(voter.node, 5_000, files.append)
        voter.run_turn()
        run_jobs(voter)
        assert [file.index for file in files] == [20, 60]
        assert voter.node.buffer.entries_after(60, 1) == []


class TestWhatATurnDoesNotWaitFor:
    """A snapshot can be hundreds of megabytes, and the consensus thread must keep sending heartbeats."""

    def _written(self, voter: SingleVoter) -> None:
        snapshots.request_snapshot(voter.node, 0, lambda file: None)
        voter.run_turn()

    def test_old_files_are_removed_by_another_thread(self, tmp_path):
        voter = SingleVoter(tmp_path)
        for last in (20, 40, 60):
            voter.follow_leader(term=1, last=last, commit=last)
            self._written(voter)
            job = voter.node.pop_background_task()
            assert job is not None
            job.run()
            job.finish()
            voter.run_turn()
        voter.time.now += FETCH_GRACE_S + PRUNE_INTERVAL_S
        voter.run_turn()
        assert [index for index, _ in voter.node.snapshots.list_indexes_and_terms()] == [20, 40, 60]
        run_jobs(voter)
        assert [index for index, _ in voter.node.snapshots.list_indexes_and_terms()] == [40, 60]

    def test_large_tables_can_change_while_the_snapshot_is_written(self, tmp_path, monkeypatch):
        monkeypatch.setattr(table_copies, "LARGE_TABLE_ROWS", 1)
        voter = SingleVoter(tmp_path)

        def follow(last: int) -> None:
            at = voter.node.journal.last_index
            new = [(b"\x00" + encode_entry(1, 0, [encode_add_work(f"w{i}")]), i, 1) for i in range(at + 1, last + 1)]
            voter.receive_from("b", AppendEntries(1, last, at, 1 if at > 1 else 0, new))

        follow(20)
        for last in (30, 40, 50):
            self._written(voter)
            follow(last)
            run_jobs(voter)
            latest = voter.node.snapshots.latest
            assert latest is not None
            assert read_header(io.BytesIO(latest.path.read_bytes())).index == latest.index == last - 10
        state = voter.node.machine.state
        state.copies.apply_delayed_writes()
        assert list(state.copies.tables["work"]) == list(state.work) == [f"w{i}" for i in range(2, 51)]

    def test_a_file_is_synced_in_portions(self, tmp_path, monkeypatch):
        synced: list[int] = []
        sync = os.fsync
        monkeypatch.setattr(os, "fsync", lambda fd: (synced.append(os.fstat(fd).st_size), sync(fd))[1])
        monkeypatch.setattr(paced_writes, "STEP_BYTES", 100)
        _, file = source(tmp_path)
        portions = [size for size in synced if size <= file.size_bytes]
        assert portions == [*range(100, file.size_bytes + 1, 100), file.size_bytes]

    def test_a_fetched_file_is_synced_by_the_thread_that_verifies_it(self, tmp_path, monkeypatch):
        other, file = source(tmp_path / "a")
        voter = SingleVoter(tmp_path / "c", node_id="c")
        synced: list[int] = []
        sync = os.fsync
        monkeypatch.setattr(os, "fsync", lambda fd: (synced.append(os.fstat(fd).st_size), sync(fd))[1])
        voter.receive_from("b", offer(file))
        fetch(voter, other)
        assert file.size_bytes not in synced
        job = voter.node.pop_background_task()
        assert job is not None
        job.run()
        assert file.size_bytes in synced
        job.finish()
        assert voter.raft.applied == 20


class TestDisksWithoutRoom:
    def test_snapshot_is_deferred_when_the_disk_is_full(self, tmp_path, monkeypatch):
        voter = SingleVoter(tmp_path, limits=SMALL)
        voter.follow_leader(term=1, last=20, commit=20)
        answers: list[Any] = []

        def full(path: Path, *_: Any) -> None:
            path.write_bytes(b"half of it")
            raise OSError(errno.ENOSPC, "No space left on device")

        with monkeypatch.context() as patch:
            patch.setattr(snapshot_store, "write_snapshot", full)
            snapshots.request_snapshot(voter.node, 0, answers.append)
            voter.run_turn()
            run_jobs(voter)
            refusal = answers.pop()
            assert isinstance(refusal, Stale)
            assert str(DiskError(errno.ENOSPC, tmp_path, "")) in str(refusal)
            assert list(tmp_path.iterdir()) == [], "half a file takes room"
            # The snapshot is not retried in every turn.
            snapshots.request_snapshot(voter.node, 0, answers.append)
            assert isinstance(answers.pop(), Stale)
            assert voter.node.pop_background_task() is None
        voter.time.now += snapshots.DISK_FULL_RETRY_S
        snapshots.request_snapshot(voter.node, 0, answers.append)
        voter.run_turn()
        run_jobs(voter)
        assert answers.pop().index == 20
        assert voter.node.compaction.last_error == ""

    def test_a_failing_disk_ends_the_voter(self, tmp_path, monkeypatch):
        voter = SingleVoter(tmp_path, limits=SMALL)
        voter.follow_leader(term=1, last=20, commit=20)

        def fails(*_: Any) -> None:
            raise OSError(errno.EIO, "Input/output error")

        monkeypatch.setattr(snapshot_store, "write_snapshot", fails)
        snapshots.request_snapshot(voter.node, 0, lambda file: None)
        voter.run_turn()
        with pytest.raises(DiskFailed, match="dmesg"):
            run_jobs(voter)

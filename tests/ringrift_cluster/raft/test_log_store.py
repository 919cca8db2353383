"""The on-disk journal returns the data that was written and reports corruption."""

from __future__ import annotations

import os
import sqlite3
from contextlib import closing
from pathlib import Path

import pytest

from executors.storage.disk_errors import find_underlying_disk_error
from ringrift_cluster.raft.data_dir import DataDir
from ringrift_cluster.raft.errors import (
    REPAIR_INSTRUCTIONS,
    DataDirLocked,
    DiskFailed,
    JournalDamaged,
    JournalNeverWritten,
)
from ringrift_cluster.raft.log import Journal, JournalWriteBatch
from ringrift_cluster.raft.log_store import WAL_BYTES, SqliteJournalStore
from ringrift_cluster.raft.recovery import read_state_offline
from ringrift_cluster.raft.snapshot_store import SnapshotDir
from ringrift_cluster.raft.verify import verify_data_dir
from statemachine.commands import encode_command
from statemachine.commands.work import AddWork
from statemachine.entries import encode_entry
from statemachine.machine import StateMachine
from statemachine.snapshot_format import build_header, freeze_state
from tests.ringrift_cluster.raft.single_voter import entries
from tests.support.messages import build_mention_pattern, mentions


@pytest.fixture
def path(tmp_path: Path) -> Path:
    DataDir(tmp_path).create()
    return DataDir(tmp_path).journal_file


def write(path: Path, *batches: JournalWriteBatch) -> None:
    store = SqliteJournalStore(path)
    for batch in batches:
        store.write(batch)
    store.close()


def indexes(path: Path) -> list[int]:
    with closing(SqliteJournalStore(path)) as store:
        return [e[1] for e in store.load().entries]


def test_entries_and_metadata_round_trip(path):
    write(path, JournalWriteBatch(entries=entries(1, 5, 2), metadata={"term": "2", "vote": "a"}))
    store = SqliteJournalStore(path)
    stored = store.load()
    store.close()
    assert list(stored.entries) == entries(1, 5, 2)
    assert (stored.metadata["term"], stored.metadata["vote"]) == ("2", "a")


def test_write_ahead_log_is_preallocated_and_keeps_its_size(path, tmp_path):
    store = SqliteJournalStore(path)
    log = path.with_name(f"{path.name}-wal")
    assert log.stat().st_size == WAL_BYTES
    for number in range(1, 50):
        store.write(JournalWriteBatch(entries=[(b"x" * 1000, number, 1)]))
    assert log.stat().st_size == WAL_BYTES
    # Copy the files as kill -9 leaves them, including the bytes after the last frame.
    copies = DataDir(tmp_path / "copy")
    copies.create()
    for file in path.parent.iterdir():
        if file.is_file():
            (copies.journal_file.parent / file.name).write_bytes(file.read_bytes())
    store.close()
    assert indexes(copies.journal_file) == list(range(1, 50))


def test_suffix_and_prefix_can_be_truncated(path):
    write(
        path,
        JournalWriteBatch(entries=entries(1, 9, 1)),
        JournalWriteBatch(truncate_from=7, entries=entries(7, 7, 2)),
        JournalWriteBatch(compact_before=4),
    )
    assert indexes(path) == [4, 5, 6, 7]


def test_a_snapshot_takes_the_place_of_everything(path):
    write(path, JournalWriteBatch(entries=entries(1, 9, 1)), JournalWriteBatch(clear=True, entries=entries(40, 40, 3)))
    assert indexes(path) == [40]


def test_a_journal_hands_out_each_change_once(path):
    store = SqliteJournalStore(path)
    journal = Journal(store.load())
    for one in entries(1, 6, 1):
        journal.add(*one)
    journal.deleteEntriesFrom(4)
    journal.add(*entries(5, 5, 2)[0])
    journal.drop_entries_before(3)
    assert journal.has_unwritten_changes
    batch = journal.pop_unwritten_changes()
    assert batch is not None
    store.write(batch)
    assert journal.pop_unwritten_changes() is None
    assert not journal.has_unwritten_changes
    store.close()
    assert indexes(path) == [3, 4, 5]


def test_flipped_bit_is_reported(path):
    write(path, JournalWriteBatch(entries=entries(1, 5, 1)))
    with sqlite3.connect(path) as db:
        db.execute("UPDATE entries SET data = x'00ff' WHERE idx = 3")
    db.close()
    with pytest.raises(JournalDamaged, match=build_mention_pattern(path, 3, "raft recover")):
        indexes(path)
    assert any(mentions(d, path, 3) for d in verify_data_dir(path.parent.parent).damages)


def test_gap_is_reported(path):
    write(path, JournalWriteBatch(entries=entries(1, 5, 1)))
    with sqlite3.connect(path) as db:
        db.execute("DELETE FROM entries WHERE idx IN (3, 4)")
    db.close()
    with pytest.raises(JournalDamaged, match=build_mention_pattern(path, 3, 4)):
        indexes(path)


def test_non_journal_file_is_reported(path):
    path.write_bytes(b"not a database" * 100)
    with pytest.raises(JournalDamaged, match=build_mention_pattern(path)):
        SqliteJournalStore(path)


def test_unknown_schema_is_reported(path):
    write(path, JournalWriteBatch(metadata={"schema": "99"}))
    with pytest.raises(JournalDamaged, match=build_mention_pattern(path, 99)):
        indexes(path)


def test_a_failed_write_is_final(path):
    store = SqliteJournalStore(path)
    store.close()
    with pytest.raises(DiskFailed, match=build_mention_pattern(path)):
        store.write(JournalWriteBatch(entries=entries(1, 1, 1)))


def test_full_disk_is_not_corruption_and_keeps_earlier_writes(path):
    store = SqliteJournalStore(path)
    store.write(JournalWriteBatch(entries=entries(1, 5, 1)))
    store._db.execute("PRAGMA max_page_count = 1")  # simulates a full disk
    with pytest.raises(DiskFailed, match=build_mention_pattern(path)) as caught:
        store.write(JournalWriteBatch(entries=[(bytes(100_000), 6, 1)]))
    trouble = find_underlying_disk_error(caught.value, path)
    assert trouble.is_full
    assert trouble.is_transient
    store.close()
    assert indexes(path) == [1, 2, 3, 4, 5]


@pytest.mark.parametrize("code", [sqlite3.SQLITE_IOERR_SHMSIZE, sqlite3.SQLITE_CANTOPEN, sqlite3.SQLITE_READONLY])
def test_a_journal_that_cannot_be_opened_now_is_not_called_damaged(path, monkeypatch, code):
    write(path, JournalWriteBatch(entries=entries(1, 5, 1)))

    def refuse(*_, **__):
        error = sqlite3.OperationalError("disk I/O error")
        error.sqlite_errorcode = code
        raise error

    with monkeypatch.context() as patch:
        patch.setattr(SqliteJournalStore, "_initialize_database", refuse)
        for check in (lambda: SqliteJournalStore(path), lambda: verify_data_dir(path.parent.parent)):
            with pytest.raises(DiskFailed) as caught:
                check()
            assert REPAIR_INSTRUCTIONS not in str(caught.value)
    assert indexes(path) == [1, 2, 3, 4, 5]


def test_a_journal_whose_first_start_was_cut_short_is_not_called_damaged(path):
    path.touch()
    with pytest.raises(JournalNeverWritten, match=build_mention_pattern(path)):
        SqliteJournalStore(path, read_only=True)
    assert indexes(path) == []


def test_the_directory_belongs_to_one_process(tmp_path):
    held = DataDir(tmp_path).lock()
    with pytest.raises(DataDirLocked, match=build_mention_pattern(tmp_path, os.getpid())):
        DataDir(tmp_path).lock()
    held.close()
    DataDir(tmp_path).lock().close()


class TestOffline:
    """A log of ten items with a snapshot at the sixth item."""

    @pytest.fixture
    def data_dir(self, tmp_path, path):
        machine = StateMachine()
        log = [(b"\x01", 1, 0), (b"\x01id", 2, 1)]
        for i in range(3, 13):
            data = encode_entry(1, 0, [encode_command(AddWork(work=f"w{i}", work_type="t"))])
            log.append((b"\x00" + data, i, 1))
            machine.apply(i, 1, data)
            if i == 8:
                snapshots = SnapshotDir(DataDir(tmp_path).snapshots_dir)
                frozen = freeze_state(machine)
                snapshots.rename_into_place(snapshots.write(frozen, build_header(frozen, "id", ("a",))))
        self.chain = machine.chain
        write(path, JournalWriteBatch(entries=log, metadata={"commit": "11", "node_id": "a", "term": "1"}))
        return tmp_path

    def test_it_replays_to_the_commit_index(self, data_dir):
        assert list(read_state_offline(data_dir).state.work) == [f"w{i}" for i in range(3, 12)]

    def test_it_replays_to_an_index(self, data_dir):
        assert read_state_offline(data_dir, 5).index == 5
        assert list(read_state_offline(data_dir, 9).state.work) == [f"w{i}" for i in range(3, 10)]

    def test_possibly_uncommitted_entries_are_not_replayed(self, data_dir):
        with pytest.raises(LookupError, match=build_mention_pattern(11, 12)):
            read_state_offline(data_dir, 12)

    def test_from_a_compacted_journal_it_starts_at_the_snapshot(self, data_dir, path):
        whole = read_state_offline(data_dir).chain
        write(path, JournalWriteBatch(compact_before=7))
        assert read_state_offline(data_dir).chain == whole
        with pytest.raises(LookupError, match=build_mention_pattern(6, 8)):
            read_state_offline(data_dir, 6)

    def test_valid_directory_reports_no_corruption(self, data_dir):
        report = verify_data_dir(data_dir)
        assert not report.damages
        assert (report.entries, report.commit, report.snapshots) == (12, 11, ["8-1"])

    def test_corrupt_snapshot_is_reported(self, data_dir):
        (DataDir(data_dir).snapshots_dir / "8-1.snap").write_bytes(b"RRSNAP1\nxx")
        assert any("8-1.snap" in d for d in verify_data_dir(data_dir).damages)

    def test_directory_without_a_voter_is_reported(self, tmp_path):
        with pytest.raises(JournalDamaged, match=build_mention_pattern(tmp_path / "nothing")):
            read_state_offline(tmp_path / "nothing")

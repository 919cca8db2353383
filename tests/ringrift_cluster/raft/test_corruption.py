"""Corruption of a voter's files is either reported or harmless. Corrupt data is never served.

Each case damages a copy of a valid data directory and opens it as a voter does. Either opening fails with an error that
names the file, or the voter has exactly the same state as the undamaged voter.
"""

from __future__ import annotations

import shutil
import sqlite3
from collections.abc import Callable
from dataclasses import dataclass, replace
from pathlib import Path

import pytest

from ringrift_cluster.raft.data_dir import DataDir
from ringrift_cluster.raft.errors import JournalDamaged, NodeIdMismatch, RaftError
from ringrift_cluster.raft.log import REGULAR
from ringrift_cluster.raft.log_store import (
    HighWaterMark,
    SqliteJournalStore,
    encode_high_water_mark,
    high_water_mark_path,
)
from ringrift_cluster.raft.messages import AppendEntries, LogEntry
from ringrift_cluster.raft.options import RaftLimits
from ringrift_cluster.raft.recovery import read_state_offline, read_surviving_state
from ringrift_cluster.raft.verify import verify_data_dir
from statemachine.commands import encode_command
from statemachine.commands.work import AddWork
from statemachine.entries import encode_entry
from tests.ringrift_cluster.raft.single_voter import VOTERS, SingleVoter
from tests.support.messages import build_mention_pattern

LIMITS = RaftLimits(snapshot_entries=10, tail_entries=4)
LAST = 36
PAGE = 4096


def entry(index: int) -> LogEntry:
    work = AddWork(work=f"w{index}", work_type="t", params={"text": "x" * 300})
    return bytes((REGULAR,)) + encode_entry(1, 0, [encode_command(work)]), index, 1


def voter(root: Path, node_id: str = "a") -> tuple[SingleVoter, SqliteJournalStore]:
    paths = DataDir(root)
    paths.create()
    store = SqliteJournalStore(paths.journal_file)
    try:
        return SingleVoter(paths.snapshots_dir, node_id=node_id, disk=store, limits=LIMITS, join=False), store  # type: ignore[arg-type]
    except RaftError:
        store.close()
        raise


def live(root: Path, node_id: str, halfway: Path) -> tuple[SingleVoter, SqliteJournalStore]:
    """Run a voter that appends a few dozen entries and writes snapshots. Copy its files to `halfway` midway."""
    alone, store = voter(root, node_id)
    for peer in alone.node.membership.other_voters:
        alone.exchange_handshake(peer)
    leader = next(name for name in VOTERS if name != node_id)
    for at in range(2, LAST + 1, 2):
        alone.receive_from(leader, AppendEntries(1, at - 1, at - 1, 0 if at == 2 else 1, [entry(at), entry(at + 1)]))
        while (job := alone.node.pop_background_task()) is not None:
            job.run()
            job.finish()
            alone.run_turn()
        if at == LAST // 2:
            shutil.copytree(root, halfway)
    return alone, store


@dataclass(frozen=True)
class Content:
    """The state that a voter would serve and use for voting."""

    facts: dict[str, str]
    entries: list[LogEntry]
    applied: int
    chain: bytes


def content(root: Path) -> Content:
    """Open the data directory as a voter does, without peers. Raises RaftError."""
    alone, store = voter(root)
    journal = alone.node.journal
    names = ("node_id", "log_id", "cluster_id", "term", "vote", "commit", "admitted", "known_logs", "voters")
    facts = {name: journal.get_metadata(name) for name in names}
    found = Content(facts, journal[:], alone.node.machine.index, alone.node.machine.chain)
    store.close()
    return found


@dataclass(frozen=True)
class Samples:
    #: State after kill -9: all changes since the last checkpoint are in the -wal file.
    killed: Path
    #: State after a clean shutdown: a single file.
    stopped: Path
    #: An earlier state of the same voter.
    old: Path
    #: Another voter of the same cluster.
    other: Path
    sound: Content


@pytest.fixture(scope="module")
def samples(tmp_path_factory: pytest.TempPathFactory) -> Samples:
    return make_samples(tmp_path_factory.mktemp("samples"))


def make_samples(root: Path) -> Samples:
    _, store = live(root / "stopped", "a", root / "old")
    shutil.copytree(root / "stopped", root / "killed")
    store.close()
    # The WAL file is longer than its frames, and the damage must hit a frame. A frame's page may end in zeros.
    log = wal_of(root / "killed").read_bytes()
    frames = -(-(len(log.rstrip(b"\0")) - 32) // (24 + 4096))
    wal_of(root / "killed").write_bytes(log[: 32 + frames * (24 + 4096)])
    _, store = live(root / "other", "b", root / "other-old")
    store.close()
    shutil.copytree(root / "killed", root / "probe")
    return Samples(root / "killed", root / "stopped", root / "old", root / "other", content(root / "probe"))


Damage = Callable[[Path, Samples], None]


def journal_of(root: Path) -> Path:
    return DataDir(root).journal_file


def wal_of(root: Path) -> Path:
    return root / "raft" / "journal.db-wal"


def newest_snapshot(root: Path) -> Path:
    return max(DataDir(root).snapshots_dir.glob("*.snap"), key=lambda p: int(p.name.split("-")[0]))


def oldest_snapshot(root: Path) -> Path:
    return min(DataDir(root).snapshots_dir.glob("*.snap"), key=lambda p: int(p.name.split("-")[0]))


def cut(find: Callable[[Path], Path], keep: float) -> Damage:
    def damage(root: Path, _: Samples) -> None:
        path = find(root)
        data = path.read_bytes()
        path.write_bytes(data[: int(len(data) * keep)])

    return damage


def zeroed(find: Callable[[Path], Path], keep: float) -> Damage:
    def damage(root: Path, _: Samples) -> None:
        path = find(root)
        data = path.read_bytes()
        kept = int(len(data) * keep)
        path.write_bytes(data[:kept] + bytes(len(data) - kept))

    return damage


def garbage(find: Callable[[Path], Path]) -> Damage:
    def damage(root: Path, _: Samples) -> None:
        path = find(root)
        path.write_bytes(bytes((i * 7919) % 251 for i in range(path.stat().st_size)))

    return damage


def missing(find: Callable[[Path], Path]) -> Damage:
    return lambda root, _: find(root).unlink()


def replaced(find: Callable[[Path], Path], by: Callable[[Samples], Path]) -> Damage:
    return lambda root, samples: shutil.copy(find(by(samples)), find(root))  # type: ignore[return-value]


def flip(path: Path, at: int, bit: int = 1) -> None:
    data = bytearray(path.read_bytes())
    data[at] ^= bit
    path.write_bytes(data)


def flipped(find: Callable[[Path], Path], at: int) -> Damage:
    return lambda root, _: flip(find(root), at)


def flipped_at(find: Callable[[Path], Path], text: bytes) -> Damage:
    """Flip a bit in the middle of the last occurrence of `text` in the file."""
    return lambda root, _: flip(find(root), find(root).read_bytes().rindex(text) + len(text) // 2)


def sql(statement: str) -> Damage:
    """Simulate page corruption that leaves rows which SQLite considers valid."""

    def damage(root: Path, _: Samples) -> None:
        with sqlite3.connect(journal_of(root)) as db:
            db.execute(statement)
        db.close()

    return damage


def both_old(root: Path, samples: Samples) -> None:
    shutil.copy(journal_of(samples.old), journal_of(root))
    if wal_of(samples.old).exists():
        shutil.copy(wal_of(samples.old), wal_of(root))


def whole_raft_of(pick: Callable[[Samples], Path]) -> Damage:
    def damage(root: Path, samples: Samples) -> None:
        shutil.rmtree(root / "raft")
        shutil.copytree(pick(samples) / "raft", root / "raft")

    return damage


def snapshots_of(pick: Callable[[Samples], Path]) -> Damage:
    def damage(root: Path, samples: Samples) -> None:
        shutil.rmtree(DataDir(root).snapshots_dir)
        shutil.copytree(DataDir(pick(samples)).snapshots_dir, DataDir(root).snapshots_dir)

    return damage


def renamed_snapshot(root: Path, _: Samples) -> None:
    path = newest_snapshot(root)
    index, term = path.stem.split("-")
    path.rename(path.with_name(f"{int(index) + 1}-{term}.snap"))


def mark_of_another_log(root: Path, _: Samples) -> None:
    high_water_mark_path(journal_of(root)).write_bytes(encode_high_water_mark(HighWaterMark("f" * 32, 1)))


SAME = ()
JOURNAL = ("journal.db",)
SNAPSHOT = ("snap",)
#: Damage that is detected only by comparing files. The error recommends the repair command.
MISMATCH = ("raft recover",)

#: Case name -> (sample, damage, values that the error must mention, or SAME if nothing is lost). The full messages are
#: in tests/docs/snapshots.
CASES: dict[str, tuple[str, Damage, tuple[object, ...]]] = {
    # The journal after a clean shutdown
    "journal empty": ("stopped", cut(journal_of, 0), JOURNAL),
    "journal missing": ("stopped", missing(journal_of), JOURNAL),
    "journal of garbage": ("stopped", garbage(journal_of), JOURNAL),
    "journal without its last pages": ("stopped", cut(journal_of, 0.8), JOURNAL),
    "journal cut in half": ("stopped", cut(journal_of, 0.5), JOURNAL),
    "journal cut within its header": ("stopped", cut(journal_of, 0.002), JOURNAL),
    "journal with a zeroed tail": ("stopped", zeroed(journal_of, 0.6), JOURNAL),
    "journal all zero": ("stopped", zeroed(journal_of, 0), JOURNAL),
    "flipped bit in the file's magic": ("stopped", flipped(journal_of, 3), JOURNAL),
    "flipped bit in the page size": ("stopped", flipped(journal_of, 16), JOURNAL),
    "flipped bit in the type of a page": ("stopped", flipped(journal_of, PAGE), JOURNAL),
    "flipped bit in the cell count of a page": ("stopped", flipped(journal_of, PAGE + 4), JOURNAL),
    "flipped bit in an entry's bytes": (
        "stopped",
        flipped_at(journal_of, b"w33"),
        (*JOURNAL, 33),
    ),
    "older copy of the journal": ("stopped", both_old, JOURNAL),
    "journal of another voter": ("stopped", replaced(journal_of, lambda s: s.other), ("b",)),
    # Corrupt rows that SQLite considers valid
    "an entry's bytes": ("stopped", sql("UPDATE entries SET data = x'00ff' WHERE idx = 33"), (*JOURNAL, 33)),
    "an entry's checksum": ("stopped", sql("UPDATE entries SET crc = crc + 1 WHERE idx = 33"), (*JOURNAL, 33)),
    "an entry's term": ("stopped", sql("UPDATE entries SET term = 2 WHERE idx = 33"), (*JOURNAL, 33)),
    "an entry's index": ("stopped", sql("UPDATE entries SET idx = 99 WHERE idx = 33"), (*JOURNAL, 33)),
    "an entry's type": ("stopped", sql("UPDATE entries SET data = 'text' WHERE idx = 33"), (*JOURNAL, 33)),
    "the last entry's index": (
        "stopped",
        sql(f"UPDATE entries SET idx = 99 WHERE idx = {LAST + 1}"),
        (*JOURNAL, LAST + 1, 98),
    ),
    "a hole": ("stopped", sql("DELETE FROM entries WHERE idx IN (33, 34)"), (*JOURNAL, 33, 34)),
    "a lost end": ("stopped", sql("DELETE FROM entries WHERE idx > 34"), (*JOURNAL, 35, LAST + 1)),
    "a lost beginning": ("stopped", sql("DELETE FROM entries WHERE idx < 33"), (*JOURNAL, 32)),
    "all entries lost": ("stopped", sql("DELETE FROM entries"), (*JOURNAL, LAST + 1)),
    "one entry too many": (
        "stopped",
        sql(f"INSERT INTO entries VALUES ({LAST + 2}, 1, 0, x'00')"),
        (*JOURNAL, LAST + 2),
    ),
    **{
        f"fact {name}": (
            "stopped",
            sql(f"UPDATE facts SET value = '{value}' WHERE name = '{name}'"),
            JOURNAL,
        )
        for name, value in {
            "term": "0",
            "vote": "c",
            "commit": "999",
            "log_id": "0",
            "node_id": "b",
            "voters": '["a"]',
            "admitted": "0",
            "known_logs": "{}",
            "seal": "1 1 1 00000000 00000000 00000000",
        }.items()
    },
    "a lost fact": ("stopped", sql("DELETE FROM facts WHERE name = 'vote'"), JOURNAL),
    "no summary": (
        "stopped",
        sql("DELETE FROM facts WHERE name = 'seal'"),
        JOURNAL,
    ),
    "all facts gone": ("stopped", sql("DELETE FROM facts"), JOURNAL),
    "a fact of another type": (
        "stopped",
        sql("UPDATE facts SET value = x'00ff' WHERE name = 'term'"),
        JOURNAL,
    ),
    "the table of entries gone": ("stopped", sql("DROP TABLE entries"), JOURNAL),
    # the write-ahead log after kill -9
    "wal missing": ("killed", missing(wal_of), JOURNAL),
    "wal empty": ("killed", cut(wal_of, 0), JOURNAL),
    "wal cut in half": ("killed", cut(wal_of, 0.5), JOURNAL),
    "wal without its last bytes": ("killed", cut(wal_of, 0.999), JOURNAL),
    "wal with a zeroed tail": ("killed", zeroed(wal_of, 0.7), JOURNAL),
    "wal of garbage": ("killed", garbage(wal_of), JOURNAL),
    "flipped bit in the wal's header": ("killed", flipped(wal_of, 17), JOURNAL),
    "flipped bit in an entry in the wal": ("killed", flipped_at(wal_of, b"w33"), JOURNAL),
    "older copy of journal and wal": ("killed", both_old, JOURNAL),
    "older copy of the wal": ("killed", replaced(wal_of, lambda s: s.old), JOURNAL),
    "shm of garbage": ("killed", lambda r, s: (r / "raft" / "journal.db-shm").write_bytes(b"\x5a" * 32768), SAME),
    "shm missing": ("killed", lambda r, s: (r / "raft" / "journal.db-shm").unlink(missing_ok=True), SAME),
    # the mark
    "mark missing": ("stopped", missing(lambda r: high_water_mark_path(journal_of(r))), SAME),
    "mark empty": ("stopped", cut(lambda r: high_water_mark_path(journal_of(r)), 0), SAME),
    "mark of garbage": ("stopped", garbage(lambda r: high_water_mark_path(journal_of(r))), SAME),
    "older mark": ("stopped", replaced(lambda r: high_water_mark_path(journal_of(r)), lambda s: s.old), SAME),
    "mark of another log": ("stopped", mark_of_another_log, JOURNAL),
    # snapshots
    "snapshot empty": ("stopped", cut(newest_snapshot, 0), SNAPSHOT),
    "snapshot cut": ("stopped", cut(newest_snapshot, 0.7), SNAPSHOT),
    "snapshot without its last byte": ("stopped", cut(newest_snapshot, 0.9999), SNAPSHOT),
    "snapshot with a zeroed tail": ("stopped", zeroed(newest_snapshot, 0.7), SNAPSHOT),
    "snapshot of garbage": ("stopped", garbage(newest_snapshot), SNAPSHOT),
    "flipped bit in a snapshot's magic": ("stopped", flipped(newest_snapshot, 2), SNAPSHOT),
    "flipped bit in a snapshot's header": ("stopped", flipped(newest_snapshot, 20), SNAPSHOT),
    "flipped bit in a snapshot's section": ("stopped", flipped_at(newest_snapshot, b"w9"), SNAPSHOT),
    "flipped bit in a snapshot's digest": ("stopped", flipped(newest_snapshot, -1), SNAPSHOT),
    "snapshot missing, journal goes on": ("stopped", missing(newest_snapshot), MISMATCH),
    "all snapshots missing": (
        "stopped",
        lambda r, s: [p.unlink() for p in DataDir(r).snapshots_dir.glob("*.snap")],  # type: ignore[return-value]
        MISMATCH,
    ),
    "snapshot under another name": ("stopped", renamed_snapshot, SNAPSHOT),
    "old snapshots put back": ("stopped", snapshots_of(lambda s: s.old), MISMATCH),
    "older snapshot damaged, newest sound": ("stopped", cut(oldest_snapshot, 0.5), SAME),
    # more than one file
    "directory of another voter": (
        "stopped",
        whole_raft_of(lambda s: s.other),
        ("b",),
    ),
    "snapshots without a journal": (
        "stopped",
        lambda r, s: [p.unlink() for p in (r / "raft").glob("journal.*")],  # type: ignore[return-value]
        MISMATCH,
    ),
}


#: Cases that only a starting node can detect, because the files are valid but belong to another voter.
ELSEWHERE = {"journal of another voter", "directory of another voter"}


@pytest.mark.parametrize("name", CASES)
def test_corruption_is_reported_or_harmless(name: str, samples: Samples, tmp_path: Path) -> None:
    sample, damage, values = CASES[name]
    root = tmp_path / "a"
    shutil.copytree(getattr(samples, sample), root)
    damage(root, samples)
    if values:
        expected = NodeIdMismatch if name in ELSEWHERE else JournalDamaged
        with pytest.raises(expected, match=build_mention_pattern(*values)) as refused:
            content(root)
        assert "\n" not in str(refused.value)
    else:
        assert content(root) == samples.sound


@pytest.mark.parametrize("name", sorted(CASES.keys() - ELSEWHERE))
def test_verify_reports_the_corruption_that_prevents_startup(name: str, samples: Samples, tmp_path: Path) -> None:
    sample, damage, values = CASES[name]
    root = tmp_path / "a"
    shutil.copytree(getattr(samples, sample), root)
    damage(root, samples)
    report = verify_data_dir(root)
    assert not any("\n" in sentence for sentence in report.damages)
    if values or name == "older snapshot damaged, newest sound":
        assert report.damages
        assert all(str(root) in sentence for sentence in report.damages), report.damages
    else:
        assert not report.damages
        assert bool(report.notes) == (name in ("mark missing", "mark empty", "mark of garbage"))


@pytest.mark.system
@pytest.mark.parametrize(
    ("sample", "file", "step"),
    [("stopped", "journal.db", 97), ("killed", "journal.db-wal", 997), ("stopped", "journal.mark", 1)],
)
@pytest.mark.parametrize("stride", [5, pytest.param(1, marks=pytest.mark.long("test-fuzz"))])
def test_any_flipped_bit_is_reported_or_harmless(
    sample: str, file: str, step: int, stride: int, samples: Samples, tmp_path: Path
) -> None:
    source = getattr(samples, sample)
    size = (source / "raft" / file).stat().st_size
    root = tmp_path / "a"
    named = 0
    for number, at in enumerate(range(0, size, step * stride)):
        shutil.rmtree(root, ignore_errors=True)
        shutil.copytree(source, root)
        flip(root / "raft" / file, at, 1 << number % 8)
        try:
            found, said = content(root), ""
        except RaftError as refused:
            found, said = None, str(refused)
            named += 1
        assert str(root) in said or found == samples.sound, f"byte {at} of {file}: {said}"
    if file != "journal.mark":
        assert named > 10 // stride


@pytest.mark.parametrize(
    "name", ["run#2", "what?", "a%41b", "100%", "a b&c=d;e", "ü\udcff", "file:x", "\\", "?mode=rwc"]
)
def test_a_voter_is_read_the_same_whatever_its_directory_is_called(name: str, samples: Samples, tmp_path: Path) -> None:
    found = []
    for folder in (tmp_path / "plain", tmp_path / name):
        root = folder / "data"
        shutil.copytree(samples.killed, root)
        report, kept = verify_data_dir(root), read_surviving_state(root, "a")
        found.append((report, kept.lost, kept.machine.index, kept.machine.chain, read_state_offline(root).chain))
        assert not report.damages
    assert found[0] == found[1]
    assert sorted(p.name for p in tmp_path.iterdir()) == sorted(["plain", name])


def test_undamaged_samples_have_the_same_content(samples: Samples, tmp_path: Path) -> None:
    for sample in (samples.stopped, samples.killed):
        shutil.copytree(sample, tmp_path / sample.name)
        assert content(tmp_path / sample.name) == samples.sound
    assert samples.sound.entries[-1][1] == LAST + 1
    assert replace(samples.sound, applied=0) != samples.sound
    assert samples.sound.applied > 20

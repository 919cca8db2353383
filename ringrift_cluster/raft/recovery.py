"""A new cluster of one voter from an old one's state, and the state of a stopped voter at any index.

This is the way back from lost quorum and from a backup. The new cluster has an id of its own, so nothing of the old one
is ever mixed into it. It begins with one voter and grows from there; its log goes on at the index and in the term of
the state that it begins with.
"""

from __future__ import annotations

import secrets
import shutil
from collections.abc import Callable
from dataclasses import dataclass, field, replace
from pathlib import Path

import msgspec

from executors.storage.durable_files import sync_directory
from ringrift_cluster.raft.data_dir import DataDir
from ringrift_cluster.raft.errors import REPAIR, JournalDamaged, RaftError
from ringrift_cluster.raft.log import NO_OP, Journal
from ringrift_cluster.raft.log_store import SqliteStore
from ringrift_cluster.raft.snapshots import SnapshotDir, load
from ringrift_cluster.raft.verify import VerifyReport, verify
from statemachine.errors import Halt
from statemachine.machine import StateMachine
from statemachine.snapshot_format import Header, freeze, header
from statemachine.types import VoterInfo


class RecoveryRefused(RaftError):  # noqa: N818
    """It would destroy something, or there is nothing to begin with."""


@dataclass(frozen=True, slots=True)
class NewCluster:
    """The new cluster. `kept` is where the old files are now, if there were any."""

    cluster_id: str
    old_cluster_id: str
    node_id: str
    index: int
    term: int
    rows: int
    kept: str = ""


@dataclass(slots=True)
class Survivor:
    """What the files of a voter still give: its state after the last entry that can be read."""

    report: VerifyReport
    machine: StateMachine
    #: what could not be used, as sentences
    lost: list[str] = field(default_factory=list)


def survivor(data_dir: Path, node: str) -> Survivor:
    """Read as much as there is, every entry that this voter has, known to be committed or not.

    Raises RecoveryRefused when there is no voter or another one than `node`, DataDirLocked while its node runs.
    """
    paths = DataDir(data_dir)
    if not paths.raft.is_dir():
        raise RecoveryRefused(f"{data_dir} holds no voter's files ({paths.raft} is missing)")
    report = verify(data_dir)
    if report.node_id not in ("", node):
        raise RecoveryRefused(f"{data_dir} belongs to voter {report.node_id}, not {node}; name it in --keep")
    # The usual way out, by the other voters, is none here.
    found = Survivor(report, _newest_snapshot(paths), [_without_way_out(damage) for damage in report.damages])
    try:
        _replay(paths, found)
    except JournalDamaged as damage:
        if (sentence := _without_way_out(str(damage))) not in found.lost:
            found.lost.append(sentence)
    if found.machine.index == 0:
        raise RecoveryRefused(
            f"{data_dir} has no snapshot and no entry that can be read; there is nothing to begin with"
        )
    return found


def _without_way_out(damage: str) -> str:
    return damage.removesuffix(REPAIR).rstrip(";: ")


def _newest_snapshot(paths: DataDir) -> StateMachine:
    positions = SnapshotDir(paths.snapshots).positions() if paths.snapshots.is_dir() else []
    for index, term in reversed(positions):
        try:
            return load(paths.snapshots / f"{index}-{term}.snap")[1]
        except JournalDamaged:
            continue
    return StateMachine()


def _replay(paths: DataDir, found: Survivor) -> None:
    """Apply what follows in the journal, up to the first entry that is not sound."""
    machine = found.machine
    expected = machine.index + 1
    store = SqliteStore(paths.journal, read_only=True, behind_is_fine=True)
    try:
        for entry, problem in store.walk():
            if problem or entry is None:
                return
            data, index, term = entry
            if index < expected:
                continue
            if index > expected:
                found.lost.append(f"entries {expected} to {index - 1} are in no file of {paths.root}")
                return
            expected += 1
            if data[0] != NO_OP:
                machine.apply(index, term, data[1:])
    except Halt as halt:
        found.lost.append(f"an entry in {paths.journal} cannot be applied: {halt}")
    finally:
        store.close()


def recover(data_dir: Path, voter: VoterInfo, found: Survivor) -> NewCluster:
    """Begin a new cluster from a survivor's state; its old files stay beside the new ones.

    Raises RecoveryRefused, DataDirLocked, OSError, DiskFailed.
    """
    paths = DataDir(data_dir)
    report = found.report
    with paths.exclusive():
        term = max(report.term, found.machine.term)
        begun = _begin(paths, voter, found.machine, term, report.cluster_id, "quorum was lost")
        kept = data_dir / f"raft.before-{begun.cluster_id[:8]}"
        _put_in_place(paths, kept)
    return replace(begun, kept=str(kept))


def restore(
    data_dir: Path, voter: VoterInfo, head: Header, machine: StateMachine, add_files: Callable[[], None] = lambda: None
) -> NewCluster:
    """Begin a new cluster from a backup in a directory without a voter's files.

    `add_files` stores the artifacts of the backup. It runs first, so an interrupted restore leaves no voter that could
    start without them, and can be repeated.

    Raises RecoveryRefused, DataDirLocked, OSError, DiskFailed.
    """
    paths = DataDir(data_dir)
    if paths.raft.exists() and any(paths.raft.iterdir()):
        raise RecoveryRefused(
            f"{paths.raft} holds a voter's files already; give another --data-dir, or move them away if they may go"
        )
    if machine.index == 0:
        raise RecoveryRefused("the backup is of an empty cluster; start a new one instead")
    data_dir.mkdir(mode=0o700, parents=True, exist_ok=True)
    with paths.exclusive():
        add_files()
        begun = _begin(paths, voter, machine, head.term, head.cluster_id, f"restored from a backup at {head.index}")
        _put_in_place(paths)
    return begun


def _staging(paths: DataDir) -> DataDir:
    return DataDir(paths.root / "raft.new")


def _complete(paths: DataDir) -> DataDir:
    return DataDir(paths.root / "raft.complete")


def _put_in_place(paths: DataDir, kept: Path | None = None) -> None:
    """Replace the voter's files by the new ones; the old ones go to `kept`, or away."""
    new = _complete(paths)
    shutil.rmtree(new.root, ignore_errors=True)
    _staging(paths).root.rename(new.root)
    sync_directory(paths.root)
    if kept is not None:
        paths.raft.rename(kept)
    else:
        shutil.rmtree(paths.raft, ignore_errors=True)
    finish(paths.root)


def finish(data_dir: Path) -> None:
    """Put new files in place where a crash has kept `recover` or `restore` from it. Raises OSError.

    A voter that started without any would begin with an empty log.
    """
    paths = DataDir(data_dir)
    new = _complete(paths)
    if new.raft.exists() and not paths.raft.exists():
        new.raft.rename(paths.raft)
        new.root.rmdir()
        sync_directory(paths.root)


def _begin(
    paths: DataDir, voter: VoterInfo, machine: StateMachine, term: int, old_cluster_id: str, why: str
) -> NewCluster:
    """Write the new voter's files to a temporary directory, of which nothing stays when that fails."""
    new = _staging(paths)
    shutil.rmtree(new.root, ignore_errors=True)
    try:
        return _write_files(new, voter, machine, term, old_cluster_id, why)
    except (RaftError, OSError):
        shutil.rmtree(new.root, ignore_errors=True)
        raise


def _write_files(
    new: DataDir, voter: VoterInfo, machine: StateMachine, term: int, old_cluster_id: str, why: str
) -> NewCluster:
    new.create()
    cluster_id = secrets.token_hex(12)
    voter = msgspec.structs.replace(voter, log_id=secrets.token_hex(16))
    machine.begin_new_cluster(cluster_id, voter, why)
    frozen = freeze(machine)
    snapshots = SnapshotDir(new.snapshots)
    snapshots.adopt(snapshots.write(frozen, header(frozen, cluster_id, (voter.node,))))
    store = SqliteStore(new.journal)
    try:
        journal = Journal(store.load())
        journal.reset(machine.index, machine.term)
        journal.setCurrentTerm(term, None)
        facts = {"node_id": voter.node, "log_id": voter.log_id, "cluster_id": cluster_id, "admitted": "1"}
        for name, value in facts.items():
            journal.set_fact(name, value)
        batch = journal.take()
        if batch is not None:
            store.write(batch)
    finally:
        store.close()
    sync_directory(new.raft)
    rows = sum(len(rows) for rows in frozen.tables.values())
    return NewCluster(cluster_id, old_cluster_id, voter.node, machine.index, machine.term, rows)


def facts_of(data_dir: Path) -> dict[str, str]:
    """Term, vote, ids and the other facts in the journal of a stopped voter. Raises JournalDamaged."""
    store = _store(DataDir(data_dir))
    try:
        return store.facts()
    finally:
        store.close()


def read_offline(data_dir: Path, index: int | None = None) -> StateMachine:
    """The state at `index` (None: as far as is known to be committed) from snapshot and journal.

    The journal's commit index may be a second old. Raises JournalDamaged, and LookupError when the state
    at `index` cannot be had from what is here.
    """
    paths = DataDir(data_dir)
    store = _store(paths)
    try:
        stored = store.load()
    finally:
        store.close()
    commit = int(stored.facts.get("commit", 1))
    goal = commit if index is None else index
    if goal > commit:
        raise LookupError(f"{data_dir} knows entries as committed up to {commit}, not {goal}")
    positions = SnapshotDir(paths.snapshots).positions() if paths.snapshots.is_dir() else []
    usable = [p for p in positions if p[0] <= goal]
    machine = StateMachine()
    if usable:
        machine = load(paths.snapshots / f"{usable[-1][0]}-{usable[-1][1]}.snap")[1]
    first = stored.entries[0][1] if stored.entries else 1
    if first > machine.index + 1:
        oldest = positions[0][0] if positions else first
        raise LookupError(f"{data_dir} begins at entry {oldest}; the state at {goal} is no longer here")
    for data, at, term in stored.entries:
        if machine.index < at <= goal and data[0] != NO_OP:
            try:
                machine.apply(at, term, data[1:])
            except Halt as halt:
                raise JournalDamaged(f"entry {at} in {paths.journal} cannot be applied: {halt}") from halt
    return machine


def _store(paths: DataDir) -> SqliteStore:
    if not paths.journal.is_file():
        raise JournalDamaged(f"{paths.root} holds no voter's journal ({paths.journal} is missing)")
    return SqliteStore(paths.journal, read_only=True)

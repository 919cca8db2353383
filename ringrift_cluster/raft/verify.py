"""Checks the files of a stopped node and reports all problems, without writing anything."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path

from executors.storage.disk_errors import exists_or_raise
from ringrift_cluster.raft.data_dir import DataDir
from ringrift_cluster.raft.errors import REPAIR_INSTRUCTIONS, JournalDamaged
from ringrift_cluster.raft.log import NO_OP
from ringrift_cluster.raft.log_store import SqliteJournalStore, high_water_mark_path
from ringrift_cluster.raft.messages import LogEntry
from ringrift_cluster.raft.snapshot_store import SnapshotDir, load_snapshot, load_voter_snapshot
from statemachine.errors import Halt
from statemachine.machine import StateMachine
from statemachine.snapshot_format import SnapshotDamaged, SnapshotHeader

#: Maximum number of problems reported for individual entries. One lost page can corrupt many entries.
MAX_ENTRY_PROBLEMS = 20


@dataclass(slots=True)
class DataDirIntegrityReport:
    """A summary of a data directory. `damages` describes each problem and is empty if the files are intact."""

    node_id: str = ""
    cluster_id: str = ""
    term: int = 0
    commit: int = 0
    first_index: int = 0
    last_index: int = 0
    last_term: int = 0
    entries: int = 0
    snapshots: list[str] = field(default_factory=list)
    #: The index of the follower snapshot, or 0 if there is none.
    follower_index: int = 0
    damages: list[str] = field(default_factory=list)
    #: Unusual but harmless findings.
    notes: list[str] = field(default_factory=list)


def verify_data_dir(data_dir: Path) -> DataDirIntegrityReport:
    """Verify every checksum, the order of the log, every snapshot, and that the files are consistent with each other.

    Raises LookupError if there is nothing to verify, DataDirLocked if the node is running, or OSError.
    """
    paths = DataDir(data_dir)
    follower = data_dir / "feed" / "follower.snap"
    if not exists_or_raise(paths.raft_dir) and not follower.exists():
        raise LookupError(
            f"{data_dir} contains neither voter files ({paths.raft_dir}) nor a follower snapshot ({follower})"
        )
    with paths.shared_lock():
        report = DataDirIntegrityReport()
        if paths.raft_dir.is_dir():
            _verify_voter_journal_and_snapshots(paths, report)
        if follower.exists():
            _verify_follower_snapshot(follower, report)
        return report


def _verify_follower_snapshot(path: Path, report: DataDirIntegrityReport) -> None:
    try:
        report.follower_index = load_snapshot(path)[0].index
    except SnapshotDamaged as damage:
        report.damages.append(
            f"the follower's snapshot {path} is corrupt: {damage}; start the node to download a new one from a voter"
        )


def _verify_voter_journal_and_snapshots(paths: DataDir, report: DataDirIntegrityReport) -> None:
    log = _verify_journal(paths, report)
    if log is None:
        return
    cluster_id = report.cluster_id
    is_log_uncompacted = not log or 1 in log
    machine: StateMachine | None = StateMachine() if is_log_uncompacted else None
    positions = SnapshotDir(paths.snapshots_dir).list_indexes_and_terms() if paths.snapshots_dir.is_dir() else []
    for index, term in positions:
        path = paths.snapshots_dir / f"{index}-{term}.snap"
        report.snapshots.append(f"{index}-{term}")
        try:
            head, loaded = load_voter_snapshot(path)
        except JournalDamaged as damage:
            report.damages.append(str(damage))
            machine = None
            continue
        report.damages += _find_snapshot_header_errors(path, head, index, term, cluster_id, log)
        if machine is not None:
            report.damages += _replay_journal(machine, log, index, paths)
            if machine.index == index and machine.chain != head.chain:
                report.damages.append(
                    f"the state digest of the snapshot {path} differs from that of the journal at entry {index}, so "
                    f"they come from different histories: {REPAIR_INSTRUCTIONS}"
                )
        machine = loaded
    newest_snapshot_index = positions[-1][0] if positions else 0
    if log and min(log) > max(newest_snapshot_index, 1):
        report.damages.append(
            f"the journal {paths.journal_file} starts at entry {min(log)}, but no snapshot covers the earlier entries; "
            f"{REPAIR_INSTRUCTIONS}"
        )
    if machine is not None:
        report.damages += _replay_journal(machine, log, report.commit, paths)


def _verify_journal(paths: DataDir, report: DataDirIntegrityReport) -> dict[int, LogEntry] | None:
    """Verify the journal and return its entries by index, or None if it cannot be read."""
    if not exists_or_raise(paths.journal_file):
        report.damages.append(f"the journal {paths.journal_file} is missing; {REPAIR_INSTRUCTIONS}")
        return None
    log: dict[int, LogEntry] = {}
    try:
        store = SqliteJournalStore(paths.journal_file, read_only=True, allow_lost_writes=True)
    except JournalDamaged as damage:
        report.damages.append(str(damage))
        return None
    try:
        if store.mark_problem:
            report.notes.append(store.mark_problem)
        elif store.mark is None:
            report.notes.append(
                f"the high-water mark file {high_water_mark_path(paths.journal_file)} is missing; this does not "
                "affect the journal, "
                "but truncation of the journal cannot be detected without the file"
            )
        if store.lost_writes_problem:
            report.damages.append(f"{store.lost_writes_problem}; {REPAIR_INSTRUCTIONS}")
        metadata = store.read_metadata()
        problems = []
        for entry, problem in store.scan_entries_and_problems():
            if problem:
                problems.append(f"{problem}; {REPAIR_INSTRUCTIONS}")
            if entry is not None:
                log[entry[1]] = entry
        report.damages += problems[:MAX_ENTRY_PROBLEMS]
        if len(problems) > MAX_ENTRY_PROBLEMS:
            report.damages.append(
                f"additional corrupt entries in {paths.journal_file}: {len(problems) - MAX_ENTRY_PROBLEMS}"
            )
    except JournalDamaged as damage:
        report.damages.append(str(damage))
        return None
    finally:
        store.close()
    report.node_id, report.cluster_id = metadata.get("node_id", ""), metadata.get("cluster_id", "")
    report.term, report.commit = int(metadata.get("term") or 0), int(metadata.get("commit") or 1)
    report.entries = len(log)
    if log:
        report.first_index, report.last_index = min(log), max(log)
        report.last_term = log[report.last_index][2]
    report.damages += [
        f"in the journal {paths.journal_file}, {problem}; {REPAIR_INSTRUCTIONS}"
        for problem in _find_term_and_commit_index_errors(report, log)
    ]
    return log


def _find_term_and_commit_index_errors(report: DataDirIntegrityReport, log: dict[int, LogEntry]) -> Iterator[str]:
    previous_term = 0
    for index, (_, _, term) in sorted(log.items()):
        if term < previous_term:
            yield f"entry {index} has term {term}, but the previous entry has the later term {previous_term}"
        previous_term = term
    if previous_term > report.term:
        yield f"the last entry has term {previous_term}, but the voter's current term is only {report.term}"
    if log and report.commit > report.last_index:
        yield f"the commit index is {report.commit}, but the last entry is {report.last_index}"


def _find_snapshot_header_errors(
    path: Path, head: SnapshotHeader, index: int, term: int, cluster_id: str, log: dict[int, LogEntry]
) -> Iterator[str]:
    if (head.index, head.term) != (index, term):
        yield (
            f"the header of the snapshot {path} has position {head.index}-{head.term}, "
            f"which does not match the file name; {REPAIR_INSTRUCTIONS}"
        )
    if cluster_id and head.cluster_id != cluster_id:
        yield (
            f"the snapshot {path} belongs to cluster {head.cluster_id}, "
            f"but the journal belongs to {cluster_id}; {REPAIR_INSTRUCTIONS}"
        )
    entry = log.get(index)
    if entry is not None and entry[2] != term:
        yield (
            f"the snapshot {path} has term {term}, but entry {index} in the journal has term {entry[2]}; "
            f"{REPAIR_INSTRUCTIONS}"
        )


def _replay_journal(
    machine: StateMachine, log: dict[int, LogEntry], target_index: int, paths: DataDir
) -> Iterator[str]:
    """Apply journal entries to `machine` up to the target index or the first gap, and yield any error."""
    for index in range(machine.index + 1, target_index + 1):
        entry = log.get(index)
        if entry is None:
            return
        if entry[0][:1] == bytes((NO_OP,)):
            continue
        try:
            machine.apply(index, entry[2], entry[0][1:])
        except Halt as halt:
            yield f"entry {index} in the journal {paths.journal_file} cannot be applied: {halt}; {REPAIR_INSTRUCTIONS}"
            return

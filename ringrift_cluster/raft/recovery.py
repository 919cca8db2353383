"""Disaster recovery: create a single-voter cluster from an old cluster's state, or read a stopped voter's state.

This is used to recover from quorum loss and to restore a backup. The new cluster gets a new cluster ID, so data from
the old cluster is never mixed into it. More voters can be added afterwards. The new log continues from the index and
term of the recovered state.
"""

from __future__ import annotations

import secrets
import shutil
from collections.abc import Callable, Sequence
from contextlib import closing
from dataclasses import dataclass, field, replace
from pathlib import Path

import msgspec

from executors.storage.disk_errors import exists_or_raise
from executors.storage.durable_files import sync_directory
from executors.storage.publishing import publish_directory
from ringrift_cluster.raft.data_dir import DataDir
from ringrift_cluster.raft.errors import REPAIR_INSTRUCTIONS, JournalDamaged, RaftError
from ringrift_cluster.raft.log import NO_OP, Journal
from ringrift_cluster.raft.log_store import SqliteJournalStore
from ringrift_cluster.raft.snapshot_store import SnapshotDir, load_voter_snapshot
from ringrift_cluster.raft.verify import DataDirIntegrityReport, verify_data_dir
from statemachine.commands import Command, encode_command
from statemachine.commands.cluster import UpgradeOldCluster
from statemachine.entries import encode_entry
from statemachine.errors import Halt
from statemachine.feature_levels import SUPPORTED_FEATURE_LEVEL
from statemachine.machine import StateMachine
from statemachine.snapshot_format import SnapshotHeader, build_header, freeze_state
from statemachine.types import VoterInfo


class RecoveryRefused(RaftError):  # noqa: N818
    """Recovery would destroy data, or there is no state to recover from."""


@dataclass(frozen=True, slots=True)
class RecoveredClusterInfo:
    """A description of the new cluster. `kept` is the directory to which the old Raft files were moved, if any."""

    cluster_id: str
    old_cluster_id: str
    node_id: str
    index: int
    term: int
    rows: int
    kept: str = ""


@dataclass(slots=True)
class RecoveredState:
    """The state that can be recovered from a voter's files, as of the last readable entry."""

    report: DataDirIntegrityReport
    machine: StateMachine
    #: Descriptions of the data that could not be recovered.
    lost: list[str] = field(default_factory=list)


def read_surviving_state(data_dir: Path, node: str) -> RecoveredState:
    """Recover as much state as possible by applying every readable entry, including uncommitted entries.

    Raises RecoveryRefused if the directory does not contain the voter `node`, and DataDirLocked if the node is running.
    """
    paths = DataDir(data_dir)
    if not exists_or_raise(paths.raft_dir):
        raise RecoveryRefused(f"{data_dir} does not contain a voter's files ({paths.raft_dir} is missing)")
    report = verify_data_dir(data_dir)
    if report.node_id not in ("", node):
        raise RecoveryRefused(f"{data_dir} belongs to voter {report.node_id}, not {node}; pass that name to --keep")
    # Omit the usual repair instructions, because they rely on the other voters.
    recovered = RecoveredState(
        report, _load_newest_intact_snapshot(paths), [_strip_repair_instructions(damage) for damage in report.damages]
    )
    try:
        _replay_journal(paths, recovered)
    except JournalDamaged as damage:
        if (problem := _strip_repair_instructions(str(damage))) not in recovered.lost:
            recovered.lost.append(problem)
    if recovered.machine.index == 0:
        raise RecoveryRefused(f"{data_dir} has no readable snapshot or log entry, so there is nothing to recover")
    return recovered


def _strip_repair_instructions(damage: str) -> str:
    return damage.removesuffix(REPAIR_INSTRUCTIONS).rstrip(";: ")


def _load_newest_intact_snapshot(paths: DataDir) -> StateMachine:
    positions = SnapshotDir(paths.snapshots_dir).list_indexes_and_terms() if paths.snapshots_dir.is_dir() else []
    for index, term in reversed(positions):
        try:
            return load_voter_snapshot(paths.snapshots_dir / f"{index}-{term}.snap")[1]
        except JournalDamaged:
            continue
    return StateMachine()


def _replay_journal(paths: DataDir, recovered: RecoveredState) -> None:
    """Apply the journal entries after the snapshot, stopping at the first corrupt entry."""
    machine = recovered.machine
    expected_index = machine.index + 1
    store = SqliteJournalStore(paths.journal_file, read_only=True, allow_lost_writes=True)
    try:
        for entry, problem in store.scan_entries_and_problems():
            if problem or entry is None:
                return
            data, index, term = entry
            if index < expected_index:
                continue
            if index > expected_index:
                recovered.lost.append(f"entries {expected_index} to {index - 1} are missing from {paths.root}")
                return
            expected_index += 1
            if data[0] != NO_OP:
                machine.apply(index, term, data[1:])
    except Halt as halt:
        recovered.lost.append(f"an entry in {paths.journal_file} cannot be applied: {halt}")
    finally:
        store.close()


def recover_cluster(data_dir: Path, voter: VoterInfo, recovered: RecoveredState) -> RecoveredClusterInfo:
    """Create a new cluster from a surviving voter's state. The old files are kept in a sibling directory.

    Raises RecoveryRefused, DataDirLocked, OSError or DiskFailed.
    """
    paths = DataDir(data_dir)
    report = recovered.report
    with paths.exclusive_lock():
        term = max(report.term, recovered.machine.term)
        new_cluster = _stage_new_cluster(paths, voter, recovered.machine, term, report.cluster_id, "quorum was lost")
        old_files_dir = data_dir / f"raft.before-{new_cluster.cluster_id[:8]}"
        _move_staged_raft_files_into_place(paths, old_files_dir)
    return replace(new_cluster, kept=str(old_files_dir))


def restore_from_backup(
    data_dir: Path,
    voter: VoterInfo,
    head: SnapshotHeader,
    machine: StateMachine,
    add_files: Callable[[], None] = lambda: None,
    first_commands: Sequence[Command] = (),
) -> RecoveredClusterInfo:
    """Create a new cluster from a backup, in a directory that does not contain a voter's files.

    `add_files` stores the artifacts of the backup. It runs first, so an interrupted restore can be retried and leaves
    no voter that could start without the artifacts. `first_commands` are the new cluster's first log entry.

    Raises RecoveryRefused, DataDirLocked, OSError or DiskFailed.
    """
    paths = DataDir(data_dir)
    require_directory_without_voter(data_dir)
    if machine.index == 0:
        raise RecoveryRefused("the backup contains an empty cluster; start a new cluster instead")
    data_dir.mkdir(mode=0o700, parents=True, exist_ok=True)
    with paths.exclusive_lock():
        add_files()
        new_cluster = _stage_new_cluster(
            paths, voter, machine, head.term, head.cluster_id, f"restored from a backup at {head.index}", first_commands
        )
        _move_staged_raft_files_into_place(paths)
    return new_cluster


def require_directory_without_voter(data_dir: Path) -> None:
    """Raises RecoveryRefused or OSError."""
    raft_dir = DataDir(data_dir).raft_dir
    if exists_or_raise(raft_dir) and any(raft_dir.iterdir()):
        raise RecoveryRefused(
            f"{raft_dir} already contains a voter's files; use a different --data-dir, "
            "or move the files elsewhere if they are no longer needed"
        )


def _get_staging_dir(paths: DataDir) -> DataDir:
    return DataDir(paths.root / "raft.new")


def _get_completed_staging_dir(paths: DataDir) -> DataDir:
    return DataDir(paths.root / "raft.complete")


def _move_staged_raft_files_into_place(paths: DataDir, old_files_dir: Path | None = None) -> None:
    """Install the staged files. Move the old files to `old_files_dir`, or delete them if it is None."""
    new_paths = _get_completed_staging_dir(paths)
    shutil.rmtree(new_paths.root, ignore_errors=True)
    publish_directory(_get_staging_dir(paths).root, rename_to=new_paths.root)
    if old_files_dir is not None:
        paths.raft_dir.rename(old_files_dir)
    else:
        shutil.rmtree(paths.raft_dir, ignore_errors=True)
    finish_interrupted_recovery(paths.root)


def finish_interrupted_recovery(data_dir: Path) -> None:
    """Move the new files into place if a crash interrupted `recover_cluster` or `restore_from_backup`. Raises OSError.

    Without this step, the voter would start with an empty log.
    """
    paths = DataDir(data_dir)
    new_paths = _get_completed_staging_dir(paths)
    if exists_or_raise(new_paths.raft_dir) and not exists_or_raise(paths.raft_dir):
        new_paths.raft_dir.rename(paths.raft_dir)
        new_paths.root.rmdir()
        sync_directory(paths.root)


def _stage_new_cluster(
    paths: DataDir,
    voter: VoterInfo,
    machine: StateMachine,
    term: int,
    old_cluster_id: str,
    reason: str,
    first_commands: Sequence[Command] = (),
) -> RecoveredClusterInfo:
    """Write the new voter's files to a temporary directory, which is removed on failure."""
    staging = _get_staging_dir(paths)
    shutil.rmtree(staging.root, ignore_errors=True)
    try:
        return _write_new_cluster_files(staging, voter, machine, term, old_cluster_id, reason, first_commands)
    except RaftError, OSError:
        shutil.rmtree(staging.root, ignore_errors=True)
        raise


def _write_new_cluster_files(
    staging: DataDir,
    voter: VoterInfo,
    machine: StateMachine,
    term: int,
    old_cluster_id: str,
    reason: str,
    first_commands: Sequence[Command] = (),
) -> RecoveredClusterInfo:
    staging.create()
    cluster_id = secrets.token_hex(12)
    voter = msgspec.structs.replace(voter, log_id=secrets.token_hex(16))
    upgrade_and_begin_new_cluster(machine, cluster_id, voter, reason, old_cluster_id)
    if first_commands:
        _apply_commands(machine, first_commands)
    frozen = freeze_state(machine)
    snapshots = SnapshotDir(staging.snapshots_dir)
    snapshots.rename_into_place(snapshots.write(frozen, build_header(frozen, cluster_id, (voter.node,))))
    with closing(SqliteJournalStore(staging.journal_file)) as store:
        journal = Journal(store.load())
        journal.reset_to_snapshot(machine.index, machine.term)
        journal.setCurrentTerm(term, None)
        metadata = {"node_id": voter.node, "log_id": voter.log_id, "cluster_id": cluster_id, "admitted": "1"}
        for name, value in metadata.items():
            journal.set_durable_metadata(name, value)
        batch = journal.pop_unwritten_changes()
        if batch is not None:
            store.write(batch)
    rows = sum(len(rows) for rows in frozen.tables.values())
    return RecoveredClusterInfo(cluster_id, old_cluster_id, voter.node, machine.index, machine.term, rows)


def upgrade_and_begin_new_cluster(
    machine: StateMachine, cluster_id: str, voter: VoterInfo, reason: str, old_cluster_id: str
) -> None:
    """Convert a restored or recovered state into that of a new cluster, after the upgrade that an old state needs."""
    if machine.state.needs_upgrade:
        # An old level would not record the previous cluster's ID, nor which training states may be newer than its own.
        _apply_commands(machine, [UpgradeOldCluster(SUPPORTED_FEATURE_LEVEL)])
    machine.begin_new_cluster(cluster_id, voter, reason, old_cluster_id)


def _apply_commands(machine: StateMachine, commands: Sequence[Command]) -> None:
    # An entry without a clock term leaves the cluster clock as it is.
    machine.apply(machine.index + 1, machine.term, encode_entry(0, 0, list(map(encode_command, commands))))


def read_metadata(data_dir: Path) -> dict[str, str]:
    """Return the metadata (term, vote, IDs and so on) in a stopped voter's journal. Raises JournalDamaged."""
    with closing(_open_read_only_store(DataDir(data_dir))) as store:
        return store.read_metadata()


def read_state_offline(data_dir: Path, index: int | None = None) -> StateMachine:
    """Rebuild the state at `index` from the snapshot and the journal. Default: the stored commit index.

    The stored commit index may be up to a second old. Raises JournalDamaged, or LookupError if the files cannot
    reproduce the state at `index`.
    """
    paths = DataDir(data_dir)
    with closing(_open_read_only_store(paths)) as store:
        stored = store.load()
    commit = int(stored.metadata.get("commit", 1))
    target_index = commit if index is None else index
    if target_index > commit:
        raise LookupError(
            f"entry {target_index} is not known to be committed; the commit index in {data_dir} is {commit}"
        )
    positions = SnapshotDir(paths.snapshots_dir).list_indexes_and_terms() if paths.snapshots_dir.is_dir() else []
    usable_snapshots = [p for p in positions if p[0] <= target_index]
    machine = StateMachine()
    if usable_snapshots:
        snapshot_index, snapshot_term = usable_snapshots[-1]
        _, machine = load_voter_snapshot(paths.snapshots_dir / f"{snapshot_index}-{snapshot_term}.snap")
    first = stored.entries[0][1] if stored.entries else 1
    if first > machine.index + 1:
        oldest = positions[0][0] if positions else first
        raise LookupError(
            f"the state at entry {target_index} has been compacted; the data in {data_dir} starts at entry {oldest}"
        )
    for data, entry_index, term in stored.entries:
        if machine.index < entry_index <= target_index and data[0] != NO_OP:
            try:
                machine.apply(entry_index, term, data[1:])
            except Halt as halt:
                raise JournalDamaged(f"entry {entry_index} in {paths.journal_file} cannot be applied: {halt}") from halt
    return machine


def _open_read_only_store(paths: DataDir) -> SqliteJournalStore:
    if not exists_or_raise(paths.journal_file):
        raise JournalDamaged(f"{paths.root} does not contain a voter's journal ({paths.journal_file} is missing)")
    return SqliteJournalStore(paths.journal_file, read_only=True)

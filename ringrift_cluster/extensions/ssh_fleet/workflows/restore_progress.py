"""The record of an unfinished `fleet restore`, with which a repeated command continues instead of starting again."""

from __future__ import annotations

import msgspec

from ringrift_cluster.client.defaults import SavedClusterDirectory
from ringrift_cluster.extensions.ssh_fleet.workflows.records import read_record, save_record
from statemachine.settings import Machine
from statemachine.snapshot_format import SnapshotHeader


class RestoreProgress(msgspec.Struct, frozen=True):
    """Everything that a repeated restore can no longer derive, because the restore changes the operator's files."""

    #: Also stored with the restored Raft log, which distinguishes that log from the logs of the old cluster.
    restore_id: str
    #: See `identify_backup`.
    backup: str
    #: The new and the old voters, in the format of `--cluster`. The backup is restored on the first new voter.
    voters: list[str]
    old_voters: list[str]
    machines: dict[str, Machine]
    #: The old voters on machines that were unreachable.
    unchecked_voters: list[str]
    #: Whether the operator's CA was lost, so that the old nodes do not have the CA that the restore creates.
    has_new_ca: bool
    #: The machines that no longer have a Raft log of the old cluster. Saved before the first voter starts.
    cleared_names: list[str] = []

    @property
    def may_have_new_writes(self) -> bool:
        """Whether the restored cluster may have run. From then on, the restore never moves a Raft log."""
        return bool(self.cleared_names)


def identify_backup(header: SnapshotHeader) -> str:
    """Identify the state in a backup, regardless of the file's name and compression."""
    return f"{header.cluster_id}/{header.index}/{header.chain.hex()}"


def read_restore_progress(cluster_files: SavedClusterDirectory, backup: str) -> RestoreProgress | None:
    """Return the unfinished restore of a backup, or None. Raises InvalidFleetInputError if the record is unreadable."""
    progress = read_record(
        cluster_files.restore_progress_path,
        RestoreProgress,
        "an unfinished restore",
        "to start a new restore, delete it",
    )
    return progress if progress and progress.backup == backup else None


def save_restore_progress(cluster_files: SavedClusterDirectory, progress: RestoreProgress) -> None:
    save_record(cluster_files.restore_progress_path, progress)

"""The record of an unfinished offline upgrade, with which `fleet update` continues while the cluster is stopped."""

from __future__ import annotations

import msgspec

from ringrift_cluster.client.defaults import SavedClusterDirectory
from ringrift_cluster.extensions.ssh_fleet.workflows.records import read_record, save_record
from ringrift_cluster.protocol.fleet import Fleet


class UpgradeProgress(msgspec.Struct, frozen=True):
    """The cluster as it was before the upgrade."""

    #: The value of `--api`, which identifies the cluster while no node responds.
    api: str
    cluster_id: str
    level: int
    fleet: Fleet
    voter_ids: tuple[str, ...]
    #: Whether the operator had paused the cluster, in which case the upgrade does not resume it.
    was_paused: bool
    #: Whether the jobs have ended, after which the upgrade stops the nodes.
    has_stopped_jobs: bool = False


def read_upgrade_progress() -> UpgradeProgress | None:
    """Return the unfinished upgrade, or None. Raises InvalidFleetInputError if the record is unreadable."""
    return read_record(
        SavedClusterDirectory.for_current_user().upgrade_progress_path,
        UpgradeProgress,
        "an unfinished upgrade",
        "delete the file, run `ringrift-node fleet start` and this command, and finally run `ringrift-node resume`",
    )


def save_upgrade_progress(progress: UpgradeProgress) -> None:
    save_record(SavedClusterDirectory.for_current_user().upgrade_progress_path, progress)


def delete_upgrade_progress() -> None:
    SavedClusterDirectory.for_current_user().upgrade_progress_path.unlink(missing_ok=True)

"""The record of an unfinished offline upgrade, with which `fleet update` continues while the cluster is stopped."""

from __future__ import annotations

import msgspec

from ringrift_cluster.client.defaults import SavedClusterDirectory
from ringrift_cluster.fleet.certificate_files import write_files
from ringrift_cluster.fleet.errors import InvalidFleetInputError
from ringrift_cluster.protocol.fleet import Fleet
from statemachine.errors import UNDECODABLE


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
    path = SavedClusterDirectory.for_current_user().upgrade_progress_path
    try:
        return msgspec.json.decode(path.read_bytes(), type=UpgradeProgress)
    except FileNotFoundError, NotADirectoryError:
        return None
    except (OSError, *UNDECODABLE) as error:
        raise InvalidFleetInputError(
            f"cannot read {path}, the record of an unfinished upgrade ({error}); delete the file, run "
            "`ringrift-node fleet start` and this command, and finally run `ringrift-node resume`."
        ) from error


def save_upgrade_progress(progress: UpgradeProgress) -> None:
    """Save the record durably. Raises InvalidFleetInputError."""
    cluster_files = SavedClusterDirectory.for_current_user()
    cluster_files.folder.mkdir(parents=True, exist_ok=True, mode=0o700)
    write_files((cluster_files.upgrade_progress_path, msgspec.json.encode(progress), 0o600))


def delete_upgrade_progress() -> None:
    SavedClusterDirectory.for_current_user().upgrade_progress_path.unlink(missing_ok=True)

"""The operator's copy of the inventory, which lists the machines while the cluster is down."""

from __future__ import annotations

from contextlib import suppress

import msgspec

from executors.storage.durable_files import write_atomically
from ringrift_cluster.client import Client, Unavailable, Unreachable
from ringrift_cluster.client.defaults import SavedClusterDirectory
from ringrift_cluster.fleet.cluster_access import ClusterAccess
from ringrift_cluster.fleet.errors import VotersUnreachableError
from ringrift_cluster.protocol.fleet import Fleet
from statemachine.errors import UNDECODABLE

#: How long a command that also works without the cluster waits for a response.
OPTIONAL_RETRY_S = 3.0


def save_inventory(cluster_files: SavedClusterDirectory | None, fleet: Fleet) -> None:
    """Save a copy of the inventory if the operator has a directory for the cluster.

    A read-only directory must not prevent commands, so errors are ignored.
    """
    if cluster_files is None:
        return
    with suppress(OSError):
        write_atomically(cluster_files.inventory_path, msgspec.json.encode(fleet))


def read_saved_inventory(cluster_files: SavedClusterDirectory | None) -> Fleet:
    """Return the saved inventory, which is empty if there is no readable copy."""
    if cluster_files is None:
        return Fleet([], [])
    try:
        return msgspec.json.decode(cluster_files.inventory_path.read_bytes(), type=Fleet)
    except (OSError, *UNDECODABLE):
        return Fleet([], [])


def fetch_inventory(cluster: ClusterAccess, client: Client) -> Fleet:
    """Return the cluster's inventory and save a copy. Raises VotersUnreachableError if the cluster is down."""
    try:
        fleet = client.fleet()
    except Unreachable as error:
        advice = "; to start the voters, run `ringrift-node fleet start`" if cluster.saved_cluster else ""
        raise VotersUnreachableError(f"{cluster.describe_client_error(error)}{advice}") from error
    save_inventory(cluster.saved_cluster, fleet)
    return fleet


def fetch_inventory_or_saved_copy(cluster: ClusterAccess) -> tuple[Fleet, bool]:
    """Return the cluster's inventory and True, or the saved copy and False if the cluster is down."""
    with cluster.connect(retry_s=OPTIONAL_RETRY_S) as client:
        try:
            fleet = client.fleet()
        except Unreachable, Unavailable:
            return read_saved_inventory(cluster.saved_cluster), False
    save_inventory(cluster.saved_cluster, fleet)
    return fleet, True

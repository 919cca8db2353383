"""The operator's copy of the inventory, which lists the machines while the cluster is down."""

from __future__ import annotations

from contextlib import suppress

import msgspec

from executors.storage.durable_files import write_atomically
from ringrift_cluster.cli.core.context import EXIT_UNAVAILABLE, CliContext, error_hint, fail
from ringrift_cluster.client import Client, Unavailable, Unreachable
from ringrift_cluster.client.defaults import OwnCluster
from ringrift_cluster.protocol.fleet import Fleet
from statemachine.errors import UNDECODABLE

#: How long a command that also works without the cluster waits for a response.
OPTIONAL_RETRY_S = 3.0


def write_inventory(cluster_files: OwnCluster, fleet: Fleet) -> None:
    """Save a copy of the inventory. A read-only directory must not prevent commands, so errors are ignored."""
    with suppress(OSError):
        write_atomically(cluster_files.machines, msgspec.json.encode(fleet))


def read_inventory(cluster_files: OwnCluster | None) -> Fleet:
    """Return the saved inventory, which is empty if there is no readable copy."""
    try:
        return msgspec.json.decode(cluster_files.machines.read_bytes(), type=Fleet) if cluster_files else Fleet([], [])
    except (OSError, *UNDECODABLE):
        return Fleet([], [])


def save_inventory(call: CliContext, fleet: Fleet) -> None:
    """Save a copy of the inventory if the command is connected to the operator's own cluster."""
    if call.saved_cluster is not None:
        write_inventory(call.saved_cluster, fleet)


def fetch_inventory(call: CliContext, client: Client) -> Fleet:
    """Return the cluster's inventory and save a copy. Exit with an error if the cluster is down."""
    try:
        fleet = client.fleet()
    except Unreachable as error:
        raise fail(
            f"{error}{error_hint(error, call.api, call.ca)}; to start the voters, run `ringrift-node fleet start`",
            EXIT_UNAVAILABLE,
        ) from error
    save_inventory(call, fleet)
    return fleet


def latest_inventory(call: CliContext) -> Fleet:
    """Return the cluster's inventory, or the saved copy if the cluster is down."""
    with call.connect(retry_s=OPTIONAL_RETRY_S) as client:
        try:
            fleet = client.fleet()
        except (Unreachable, Unavailable):
            return read_inventory(call.saved_cluster)
    save_inventory(call, fleet)
    return fleet

"""Lets the commands that use a trained model work after `train` has stopped its node."""

from __future__ import annotations

from ringrift_cluster.cli.core.context import CliContext
from ringrift_cluster.client.defaults import DEFAULT_API


def use_local_run(call: CliContext) -> CliContext:
    """Return the context that a command should use. See `connect_to_local_run`."""
    if call.api != DEFAULT_API:
        return call
    # Imported here because the node's settings and its Raft log load slowly.
    from ringrift_cluster.cli.commands.train.cluster import connect_to_local_run

    return connect_to_local_run(call)

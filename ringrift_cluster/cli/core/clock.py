"""Fetches the cluster clock, from which the command line computes ages in real time."""

from __future__ import annotations

from ringrift_cluster.client import Client
from statemachine.clock import ClusterClock


def fetch_clock(client: Client) -> ClusterClock:
    """Return the responding node's cluster clock."""
    status = client.raft_state()
    return ClusterClock(status.clock_ms, status.clock_gaps)

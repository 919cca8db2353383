"""Decides whether the cluster can rely on a node now, to start a job or to serve a file.

State machine transitions ask too, so a change to the answer needs a new feature level.
"""

from __future__ import annotations

from statemachine.schema.peers import Peer, PeerStatus


def is_node_reliable(peer: Peer) -> bool:
    """Return whether a node sends heartbeats, and the leader has not lost its connection to the node."""
    return peer.status is PeerStatus.ALIVE and not peer.disconnected


def describe_node_status(peer: Peer) -> str:
    """Return the status that people see. `PeerStatus` has no value for a disconnected node."""
    return "disconnected" if peer.disconnected and peer.status is PeerStatus.ALIVE else peer.status

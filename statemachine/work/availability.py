"""Determines which nodes can deliver an artifact, and therefore whether the inputs of a work item are available."""

from __future__ import annotations

from statemachine.schema.artifacts import STORE, Artifact
from statemachine.schema.peers import Peer, PeerStatus
from statemachine.state import State

REACHABLE = frozenset((PeerStatus.ALIVE, PeerStatus.SUSPECT))


def unserved(state: State, digest: str) -> bool:
    """Whether a file is known and no reachable node can deliver it."""
    row = state.artifacts.get(digest)
    if row is None:
        return False
    there = any((peer := state.peers.get(h)) is not None and peer.status in REACHABLE for h in row.holders)
    return not there and not store_nodes_of(state, row)


def store_nodes_of(state: State, artifact: Artifact | None) -> tuple[tuple[str, str], ...]:
    """(peer, address) of nodes that fetch a file from an object store on request."""
    if artifact is None:
        return ()
    stores = [h for h in artifact.holders if h.startswith(STORE)]
    return tuple((p.peer, p.address) for store in stores for p in nodes_with_store(state, store) if p.address)


def nodes_with_store(state: State, store: str) -> list[Peer]:
    """The reachable nodes with access to an object store: they have its name as a label."""
    known = (state.peers[p] for p in sorted(state.index.store_nodes.get(store, ())))
    return [p for p in known if p.status in REACHABLE]


def holders_of(state: State, artifact: Artifact | None) -> tuple[tuple[str, str], ...]:
    """(peer, address) of holders, those alive first, those in doubt last; the dead are left out."""
    if artifact is None:
        return ()
    peers = [state.peers[p] for p in artifact.holders if p in state.peers]
    rank = {PeerStatus.ALIVE: 0, PeerStatus.SUSPECT: 1}
    known = [p for p in peers if p.status in rank and p.address]
    order = sorted(known, key=lambda p: (p.peer in artifact.doubted, rank[p.status], p.peer))
    return tuple((p.peer, p.address) for p in order)

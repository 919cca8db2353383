"""Determines which nodes can serve an artifact, and therefore whether a work item's inputs are available.

The pipeline avoids a file that it can replace as soon as the file lacks a reliable copy. A decision that cannot be
undone waits until the file is unavailable, which means that its holders are dead.
"""

from __future__ import annotations

from statemachine.cluster.reliability import is_node_reliable
from statemachine.feature_levels import JOB_REPLACEMENT, REACHABLE_CHAMPIONS
from statemachine.schema.artifacts import STORE, Artifact
from statemachine.schema.peers import Peer, PeerStatus
from statemachine.state import State

REACHABLE = frozenset((PeerStatus.ALIVE, PeerStatus.SUSPECT))


def is_artifact_unavailable(state: State, digest: str) -> bool:
    """Return whether an artifact is registered but no reachable node can serve it."""
    artifact = state.artifacts.get(digest)
    if artifact is None:
        return False
    for holder in artifact.holders:
        peer = state.peers.get(holder)
        if peer is not None and peer.status in REACHABLE:
            return False
    return not find_object_store_proxy_nodes(state, artifact)


def lacks_reliable_copy(state: State, digest: str) -> bool:
    """Return whether an artifact is registered but no reliable node can serve it."""
    artifact = state.artifacts.get(digest)
    if artifact is None or not state.cluster.supports(JOB_REPLACEMENT):
        return is_artifact_unavailable(state, digest)
    if any(_can_serve_files(state, name) for name in artifact.holders if name in state.peers):
        return False
    return not any(_can_serve_files(state, name) for name, _ in find_object_store_proxy_nodes(state, artifact))


def _can_serve_files(state: State, node: str) -> bool:
    """A suspect node that answers probes never becomes dead, so a wait for its files would never end."""
    peer = state.peers[node]
    if peer.status is not PeerStatus.SUSPECT or peer.vouched_at_ms <= peer.heard_at_ms:
        return is_node_reliable(peer)
    # The leader repeats its probe within `suspect_after_ms`.
    return state.now_ms < peer.vouched_at_ms + state.timing.suspect_after_ms + state.timing.heartbeat_ms


def lacks_copy_for_promotion(state: State, digest: str) -> bool:
    """Return whether a model may not become the champion, because self-play could not get its file.

    A holder that is not a node, such as an object store, has no status and counts as reachable.
    """
    if not state.cluster.supports(REACHABLE_CHAMPIONS):
        return False
    artifact = state.artifacts.get(digest)
    holders = map(state.peers.get, artifact.holders) if artifact is not None else ()
    return not any(peer is None or peer.status in REACHABLE for peer in holders)


def describe_node_retirement(state: State, node: str) -> str:
    """Return the instruction that ends all waits for a dead node and its files."""
    is_voter = any(voter.node == node for voter in state.voters.voters)
    first_step = f"`ringrift-node cluster voters remove {node}`, then " if is_voter else ""
    return f"if {node} is gone for good, run {first_step}`ringrift-node nodes retire {node}`"


def find_object_store_proxy_nodes(state: State, artifact: Artifact | None) -> tuple[tuple[str, str], ...]:
    """Return the (node ID, address) of each node that can fetch an artifact from an object store on request."""
    if artifact is None:
        return ()
    proxies: list[tuple[str, str]] = []
    for holder in artifact.holders:
        if holder.startswith(STORE):
            proxies += [
                (peer.peer, peer.address) for peer in nodes_with_object_store_access(state, holder) if peer.address
            ]
    return tuple(proxies)


def nodes_with_object_store_access(state: State, store: str) -> list[Peer]:
    """Return the reachable nodes that can access an object store. These nodes have the store's name as a label."""
    nodes = (state.peers[p] for p in sorted(state.index.store_nodes.get(store, ())))
    return [p for p in nodes if p.status in REACHABLE]


def reachable_holders(state: State, artifact: Artifact | None) -> tuple[tuple[str, str], ...]:
    """Return the (node ID, address) of each reachable node that holds an artifact.

    Reliable nodes come first, and nodes whose copy may be corrupt come last.
    """
    if artifact is None:
        return ()
    peers = [state.peers[p] for p in artifact.holders if p in state.peers]
    reachable = [p for p in peers if p.status in REACHABLE and p.address]
    ordered = sorted(reachable, key=lambda p: (p.peer in artifact.doubted, not is_node_reliable(p), p.peer))
    return tuple((p.peer, p.address) for p in ordered)

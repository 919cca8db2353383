"""Spare copies of games: second copies on storage nodes, which exist only while there is room for them.

A spare copy is never required. A storage node may therefore release it, and its absence blocks nothing.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from statemachine.artifacts.durability import Durability, count_copies, storage_nodes
from statemachine.artifacts.placement import compute_rendezvous_hash, compute_spare_room_bytes
from statemachine.feature_levels import SPARE_GAMES
from statemachine.schema.artifacts import Artifact
from statemachine.schema.peers import Peer, PeerStatus
from statemachine.state import State


def keeps_spare_games(state: State) -> bool:
    """Return whether the cluster was created with spare copies, and no operator has chosen the copies of games."""
    rules = state.artifact_rules
    return state.cluster.was_created_with(SPARE_GAMES) and "games" not in rules.copies and rules.wanted("games") == 1


def choose_nodes_for_spare_games(state: State, rows: Iterable[Artifact]) -> Iterator[tuple[Artifact, Peer]]:
    """Yield each game file that has one copy on storage, with the storage node that is to fetch a second copy.

    The spare copy follows the first copy, so that it needs no upload from a node behind NAT. A cluster with a bucket
    makes no spare copies, because the bucket receives every file.
    """
    nodes = storage_nodes(state)
    if not keeps_spare_games(state) or state.index.store_nodes or len(nodes) < 2:
        return
    ready_nodes = [peer for peer in nodes.values() if peer.status is PeerStatus.ALIVE and not peer.facts.not_ready]
    room_bytes = {peer.peer: compute_spare_room_bytes(state, peer) for peer in ready_nodes}
    for row in rows:
        if row.kind != "games" or count_copies(row, nodes.keys()) != 1:
            continue
        candidates = [name for name, room in room_bytes.items() if room >= row.size_bytes and name not in row.holders]
        if candidates:
            yield row, nodes[min(candidates, key=lambda name: compute_rendezvous_hash(row.digest, name))]


def find_spare_games_on_node(state: State, node: str) -> set[str]:
    """Return the game files of a storage node that another storage node or a bucket also has."""
    if not keeps_spare_games(state) or node not in storage_nodes(state):
        return set()
    durability = Durability(state)
    other_holders = (durability.storage & durability.remaining) - {node}
    held = state.index.digests_by_holder.get(node, set())
    shared = held - durability.find_files_lacking_copies(held, other_holders, 1)
    return {digest for digest in sorted(shared) if state.artifacts[digest].kind == "games"}

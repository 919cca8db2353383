"""Decides whether the storage nodes have room for the results of further lines.

Results never expire, so a sweep could take the space of the games. Lines therefore wait well before a storage node
would give up old games. Old games fill a node up to that point by design, so results can always use as much space as
remains free: a small sweep must not wait because training has a long history.

No transition uses this module. The scheduler holds the lines back, so a change needs no feature level.
"""

from __future__ import annotations

from statemachine.artifacts.durability import configured_copies, storage_nodes
from statemachine.artifacts.placement import (
    SPARE_QUOTA_PERCENT,
    compute_disk_margin_bytes,
    compute_free_storage_bytes,
)
from statemachine.feature_levels import KEPT_RESULTS
from statemachine.schema.artifacts import SWEEP_RESULTS
from statemachine.schema.peers import Peer
from statemachine.state import State

#: Results fill a quota to this percentage. The rest up to `SPARE_QUOTA_PERCENT` is for the lines that are running.
RESULT_QUOTA_PERCENT = SPARE_QUOTA_PERCENT - 10
#: Results leave this many margins of a disk free. A node gives up old files when less than one margin is free.
RESULT_DISK_MARGINS = 2


def measure_held_result_bytes(state: State, node: str) -> int:
    _, size_bytes = state.index.held.get(node, {}).get((SWEEP_RESULTS, ""), (0, 0))
    return size_bytes


def is_full_of_results(state: State, peer: Peer, arriving_bytes: int = 0) -> bool:
    """Return whether further results would take space that a node needs for training."""
    facts = peer.facts
    result_bytes = measure_held_result_bytes(state, peer.peer) + arriving_bytes
    if not result_bytes or result_bytes < compute_free_storage_bytes(state, peer) - arriving_bytes:
        return False
    used_bytes = state.index.held_bytes(peer.peer) + arriving_bytes
    if facts.store_bytes and used_bytes > facts.store_bytes * RESULT_QUOTA_PERCENT // 100:
        return True
    reserved_bytes = RESULT_DISK_MARGINS * compute_disk_margin_bytes(facts.disk_bytes)
    return bool(facts.disk_bytes) and facts.disk_free_bytes - arriving_bytes < reserved_bytes


def list_nodes_that_hold_back_lines(state: State) -> list[Peer]:
    """Return the full storage nodes if the others cannot take all copies of further results, or else no nodes."""
    stored_bytes = state.index.stored_bytes_by_kind.get(SWEEP_RESULTS, 0)
    # At an earlier level, no command can delete a sweep.
    if not stored_bytes or not state.cluster.supports(KEPT_RESULTS):
        return []
    nodes = list(storage_nodes(state).values())
    copies = min(configured_copies(state, SWEEP_RESULTS) - len(state.index.store_nodes), len(nodes))
    if copies <= 0:
        return []
    # An archive that fits on no storage node stays on its worker, and must count too.
    missing_bytes = copies * stored_bytes - sum(measure_held_result_bytes(state, peer.peer) for peer in nodes)
    arriving_bytes = max(missing_bytes, 0) // len(nodes)
    full_nodes = [peer for peer in nodes if is_full_of_results(state, peer, arriving_bytes)]
    return full_nodes if len(nodes) - len(full_nodes) < copies else []

"""The criteria by which every node chooses the same target for a copy."""

from __future__ import annotations

from hashlib import blake2b

from statemachine.schema.peers import Peer
from statemachine.state import State

#: Optional copies fill a quota to this percentage. A node refuses them only at a higher usage, so it accepts the plan.
SPARE_QUOTA_PERCENT = 80
#: Optional copies leave this percentage of a disk free above its low-disk threshold, up to a maximum.
DISK_MARGIN_PERCENT = 5
MAX_DISK_MARGIN_BYTES = 10 << 30


def compute_free_storage_bytes(state: State, peer: Peer) -> int:
    """Return the number of bytes that a node can store within its quota and free disk space, if it reports them."""
    facts, unlimited = peer.facts, 2**62
    within_quota = facts.store_bytes - state.index.held_bytes(peer.peer) if facts.store_bytes else unlimited
    return min(within_quota, facts.disk_free_bytes if facts.disk_bytes else unlimited)


def compute_spare_room_bytes(state: State, peer: Peer) -> int:
    """Return the room for optional copies, which ends well before the node would start to evict files."""
    facts = peer.facts
    room_bytes = 2**62
    if facts.store_bytes:
        room_bytes = facts.store_bytes * SPARE_QUOTA_PERCENT // 100 - state.index.held_bytes(peer.peer)
    if facts.disk_bytes:
        room_bytes = min(room_bytes, facts.disk_free_bytes - compute_disk_margin_bytes(facts.disk_bytes))
    return room_bytes


def compute_disk_margin_bytes(disk_bytes: int) -> int:
    return min(disk_bytes * DISK_MARGIN_PERCENT // 100, MAX_DISK_MARGIN_BYTES)


def compute_rendezvous_hash(digest: str, peer: str) -> bytes:
    return blake2b(f"{digest} {peer}".encode(), digest_size=8).digest()

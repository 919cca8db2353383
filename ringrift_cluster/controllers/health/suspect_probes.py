"""Selects the suspect nodes to probe before they are declared dead.

The state machine moves a node that sends no heartbeats from alive to suspect to dead. A node that responds to a probe
is not declared dead, but its job leases are not extended either. If the leader cannot reach a node, a few other nodes,
chosen differently each time, also probe it, so that one broken connection does not get a node declared dead.
"""

from __future__ import annotations

from dataclasses import dataclass
from hashlib import blake2b
from heapq import nsmallest

from statemachine.schema.peers import SSH, PeerStatus
from statemachine.state import State

#: Maximum number of suspects probed per round, and number of other nodes that probe a suspect for the leader.
MAX_PROBES = 64
INDIRECT_PROBERS = 3


@dataclass(frozen=True, slots=True)
class SuspectNode:
    peer: str
    incarnation: int
    address: str
    #: The (name, address) of each node that probes the suspect if the leader cannot reach it.
    helpers: tuple[tuple[str, str], ...]


def select_suspects_to_probe(state: State, leader: str) -> list[SuspectNode]:
    """Return the suspect nodes that are due for a probe and have an address.

    A probe is due once `suspect_after_ms` or half of `dead_after_ms`, whichever is shorter, has passed since the node's
    last heartbeat or successful probe. SSH hosts are excluded, because their address is that of the node that manages
    them.
    """
    probe_after_ms = min(state.timing.dead_after_ms // 2, state.timing.suspect_after_ms)
    overdue = []
    for peer in state.peers.values():
        if peer.status is not PeerStatus.SUSPECT or not peer.address or peer.role == SSH:
            continue
        last_contact_ms = max(peer.heard_at_ms, peer.vouched_at_ms)
        if state.now_ms - last_contact_ms >= probe_after_ms:
            overdue.append(peer)
    if not overdue:
        return []
    alive = [peer for peer in state.peers.values() if peer.status is PeerStatus.ALIVE and peer.role != SSH]
    probers = [(peer.peer, peer.address) for peer in alive if peer.address and peer.peer != leader]

    def choose_helpers(suspect: str) -> tuple[tuple[str, str], ...]:
        def hash_prober(prober: tuple[str, str]) -> bytes:
            return blake2b(f"{suspect} {prober[0]} {state.now_ms}".encode(), digest_size=8).digest()

        return tuple(nsmallest(INDIRECT_PROBERS, probers, key=hash_prober))

    return [
        SuspectNode(peer.peer, peer.incarnation, peer.address, choose_helpers(peer.peer))
        for peer in overdue[:MAX_PROBES]
    ]

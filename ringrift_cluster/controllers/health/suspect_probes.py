"""Suspect probes: before a suspect node is declared dead, test whether it answers the leader or another node.

The state machine turns a silent node from alive to suspect to dead. A node that answers a probe is vouched for and is
not declared dead, although its heartbeats do not arrive; its leases are not extended by that. If the leader cannot
reach it, a few other nodes try, different ones each time, so that one broken connection kills no node.
"""

from __future__ import annotations

from dataclasses import dataclass
from hashlib import blake2b
from heapq import nsmallest

from statemachine.schema.peers import SSH, PeerStatus
from statemachine.state import State

#: suspects probed in one round, and nodes that probe one that does not answer the leader
PROBES = 64
HELPERS = 3


@dataclass(frozen=True, slots=True)
class Suspect:
    peer: str
    incarnation: int
    address: str
    #: (peer, address) of the nodes that probe it if it does not answer the leader
    helpers: tuple[tuple[str, str], ...]


def suspects(state: State, leader: str) -> list[Suspect]:
    """Nodes that have been suspect for half of the time after which they are dead, with an address to probe.

    SSH hosts are left out: at their address answers the node that manages them.
    """
    half = state.timing.dead_after_ms // 2
    late = [
        p
        for p in state.peers.values()
        if p.status is PeerStatus.SUSPECT
        and p.address
        and p.role != SSH
        and state.now_ms - max(p.heard_at_ms, p.vouched_at_ms) >= min(half, state.timing.suspect_after_ms)
    ][:PROBES]
    if not late:
        return []
    alive = [p for p in state.peers.values() if p.status is PeerStatus.ALIVE and p.role != SSH]
    able = [(p.peer, p.address) for p in alive if p.address and p.peer != leader]

    def helpers(suspect: str) -> tuple[tuple[str, str], ...]:
        def rank(one: tuple[str, str]) -> bytes:
            return blake2b(f"{suspect} {one[0]} {state.now_ms}".encode(), digest_size=8).digest()

        return tuple(nsmallest(HELPERS, able, key=rank))

    return [Suspect(p.peer, p.incarnation, p.address, helpers(p.peer)) for p in late]

"""Plans the copies of files that are missing on storage nodes and in object stores. Each node carries out its part."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from hashlib import blake2b
from itertools import islice

from msgspec import Struct

from statemachine.artifacts import last_copies
from statemachine.schema.artifacts import STORE, Artifact
from statemachine.schema.peers import Peer, PeerStatus
from statemachine.state import State
from statemachine.work.availability import REACHABLE, holders_of, nodes_with_store, store_nodes_of
from statemachine.work.project_versions import PROJECT

#: rows that one plan looks at, so that it stays short on the thread that applies
PLAN_ROWS = 2_000
#: a last copy that is still not saved after this many intervals of `collect_ms` is offered to a fallback node too
FALLBACK_AFTER = 2
#: each fallback node is tried for this many intervals
FALLBACK_FOR = 5


class Copy(Struct, frozen=True):
    """One file that a target should get, with the (peer, address) pairs that have it."""

    digest: str
    size_bytes: int
    kind: str
    #: a node that fetches it, or an object store
    target: str
    #: empty for an object store
    address: str
    sources: tuple[tuple[str, str], ...]
    #: nodes that can get it from an object store, when no source delivers it
    store_nodes: tuple[tuple[str, str], ...] = ()
    #: the node that puts it into the object store
    via: str = ""


class CopyPlan(Struct, frozen=True):
    """What is missing among the rows that were looked at."""

    copies: tuple[Copy, ...]
    #: files that nobody can serve now
    lost: tuple[str, ...]
    #: where the next plan goes on; 0 when this one reached the end
    next: int
    #: other targets for last copies, used only if the copy in `copies` does not arrive
    fallbacks: tuple[Copy, ...] = ()


def designated_storage(state: State) -> list[Peer]:
    """Return the nodes with the storage label, or the voters if there are none, whatever their status."""
    names = state.index.labelled.get(state.artifact_rules.storage_label) or state.index.voter_peers
    return [state.peers[name] for name in sorted(names)]


def storage_nodes(state: State) -> dict[str, Peer]:
    """Return the storage nodes that files are copied to: those that are reachable and not draining."""
    return {p.peer: p for p in designated_storage(state) if p.status in REACHABLE and not p.draining}


def good_holders(state: State, row: Artifact) -> list[Peer]:
    """Holders that are alive, not drained, and whose copy is not doubted. Suspects do not count: they may be gone."""
    known = [state.peers[h] for h in row.holders if h in state.peers and h not in row.doubted]
    return [p for p in known if p.status is PeerStatus.ALIVE and not p.draining]


def stores_with(row: Artifact) -> list[str]:
    """The object stores with a copy of a file that is not doubted."""
    return [h for h in row.holders if h.startswith(STORE) and h not in row.doubted]


def wanted_copies(state: State, kind: str) -> int:
    """How many storage nodes should hold a file of a kind. Versions of projects are needed like models."""
    rules = state.artifact_rules
    like_model = kind == PROJECT and kind not in rules.copies and state.cluster.feature_level >= 3
    return rules.wanted("model" if like_model else kind)


def plan_copies(state: State, skip: int = 0, rows: int = PLAN_ROWS) -> CopyPlan:
    """The copies that are missing on storage nodes and in object stores, among `rows` artifacts after the first `skip`.

    The target follows from the digest and the names of the nodes (rendezvous hashing). So all nodes make the same plan,
    and few files move when a node comes or goes. Nodes with a used-up quota come last. A copy in an object store counts
    like one on a storage node. The last copies on leaving nodes come first, and go to any node that has space.
    """
    targets = storage_nodes(state)
    free_bytes = {
        name: peer.facts.store_bytes - state.index.held_bytes(name)
        for name, peer in targets.items()
        if peer.facts.store_bytes
    }
    stores = sorted(state.index.store_nodes)
    near = {store: [p for p in nodes_with_store(state, store) if not p.draining] for store in stores}
    evacuation = _Evacuation(state)
    found: list[Copy] = []
    lost: list[str] = []
    looked = 0
    for row in islice(state.artifacts.values(), skip, skip + rows):
        looked += 1
        copies = wanted_copies(state, row.kind)
        kept = stores_with(row)
        missing = copies - len(kept) - sum(h in targets for h in row.holders if h not in row.doubted)
        unstored = [store for store in stores if near[store] and store not in kept] if copies else []
        endangered = evacuation.concerns(row)
        if missing <= 0 and not unstored and not endangered:
            continue
        sources, store_nodes = holders_of(state, row), store_nodes_of(state, row)
        if not sources and not store_nodes:
            lost.append(row.digest)
            continue
        copy = partial(Copy, row.digest, row.size_bytes, row.kind, sources=sources, store_nodes=store_nodes)
        free = [p for p in targets.values() if p.peer not in row.holders and not p.facts.not_ready]
        full = {p.peer for p in free if free_bytes.get(p.peer, row.size_bytes) < row.size_bytes}
        free.sort(key=lambda p: (p.peer in full, _rank(row.digest, p.peer)))
        planned = [copy(p.peer, p.address) for p in islice(free, max(missing, 0))]
        planned += [copy(store, "", via=_uploader(row, near[store])) for store in unstored]
        if endangered:
            evacuation.add(row, planned, copy)
        else:
            found += planned
    urgent = sorted(evacuation.copies, key=lambda copy: last_copies.urgency(copy.kind))
    return CopyPlan((*urgent, *found), tuple(lost), skip + looked if looked == rows else 0, (*evacuation.fallbacks,))


class _Evacuation:
    """Plans one copy on a remaining node for each file that only leaving nodes hold, whatever its kind."""

    def __init__(self, state: State) -> None:
        self.copies: list[Copy] = []
        self.fallbacks: list[Copy] = []
        self._leaving = last_copies.leaving_nodes(state)
        self._remaining = last_copies.remaining_holders(state) if self._leaving else set()
        storage, machines = storage_nodes(state), state.machines()

        def preference(peer: Peer) -> tuple[bool, bool, bool, str]:
            # Every node can reach the voters, and a rented machine may be the next to leave.
            rented = peer.peer in machines and machines[peer.peer].rented is not None
            return peer.peer not in storage, peer.role != "voter", rented, peer.peer

        nodes = last_copies.remaining_nodes(state) if self._leaving else []
        self._targets = sorted((peer for peer in nodes if not peer.facts.not_ready), key=preference)
        self._free_bytes = {peer.peer: _free_bytes(state, peer) for peer in self._targets}
        self._round = state.now_ms // (FALLBACK_FOR * state.artifact_rules.collect_ms)

    def concerns(self, row: Artifact) -> bool:
        """Check whether a file would be lost with the leaving nodes."""
        return not self._leaving.isdisjoint(row.holders) and not last_copies.is_protected(row, self._remaining)

    def add(self, row: Artifact, planned: list[Copy], copy_to: Callable[[str, str], Copy]) -> None:
        """Take over the regular copies of a file, and add one if none of them goes to a target with space."""
        candidates = [peer for peer in self._targets if peer.peer not in row.holders]
        spacious = [peer for peer in candidates if self._free_bytes[peer.peer] >= row.size_bytes]
        chosen = {copy.target for copy in planned}
        self.copies += planned
        # If every quota is used up, the least preferred node is the most likely to hold cached files that it can evict.
        target = next((peer for peer in spacious if peer.peer in chosen), None) or next(
            iter(spacious or reversed(candidates)), None
        )
        if target is None:
            return
        self._free_bytes[target.peer] -= row.size_bytes
        if target.peer not in chosen and not any(copy.via for copy in planned):
            chosen.add(target.peer)
            self.copies.append(copy_to(target.peer, target.address))
        # The log does not show why a copy fails (NAT, a broken disk), so the other nodes are tried in turn.
        if others := [peer for peer in candidates if peer.peer not in chosen]:
            fallback = others[self._round % len(others)]
            self.fallbacks.append(copy_to(fallback.peer, fallback.address))


def _free_bytes(state: State, peer: Peer) -> int:
    """Return how much a node can store within its quota and its disk, as far as it reports them."""
    facts, unlimited = peer.facts, 2**62
    within_quota = facts.store_bytes - state.index.held_bytes(peer.peer) if facts.store_bytes else unlimited
    return min(within_quota, facts.disk_free_bytes if facts.disk_bytes else unlimited)


def _uploader(row: Artifact, near: list[Peer]) -> str:
    """The node that puts a file into a store: one that has it, where there is one."""

    def order(peer: Peer) -> tuple[bool, bytes]:
        return peer.peer not in row.holders or peer.peer in row.doubted, _rank(row.digest, peer.peer)

    return min(near, key=order).peer


def _rank(digest: str, peer: str) -> bytes:
    return blake2b(f"{digest} {peer}".encode(), digest_size=8).digest()

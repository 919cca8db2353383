"""Plans the copies of files that are missing on storage nodes and in object stores. Each node carries out its part."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from functools import partial
from itertools import islice

from msgspec import Struct

from statemachine.artifacts import last_copies
from statemachine.artifacts.durability import Durability, configured_copies, count_copies, storage_nodes
from statemachine.artifacts.placement import compute_free_storage_bytes, compute_rendezvous_hash
from statemachine.artifacts.result_space import is_full_of_results
from statemachine.artifacts.second_copies import SecondCopies
from statemachine.artifacts.spare_games import choose_nodes_for_spare_games
from statemachine.feature_levels import VOTER_BUCKET_UPLOADS
from statemachine.schema.artifacts import SWEEP_RESULTS, Artifact
from statemachine.schema.peers import Peer, PeerStatus
from statemachine.state import State
from statemachine.work.availability import (
    find_object_store_proxy_nodes,
    nodes_with_object_store_access,
    reachable_holders,
)

#: Maximum number of artifacts examined per plan, so that planning does not block the thread that applies entries.
PLAN_ROWS = 2_000
#: Number of `collect_ms` intervals after which an uncopied last copy is also offered to a fallback node.
FALLBACK_AFTER = 2
#: Number of `collect_ms` intervals for which each fallback node is tried.
FALLBACK_FOR = 5


class PlannedCopy(Struct, frozen=True):
    """A planned transfer of one file to a target, with the (node, address) pairs that can serve the file."""

    digest: str
    size_bytes: int
    kind: str
    #: The node that fetches the file, or an object store.
    target: str
    #: The target's address, or empty if no holder pushes the file: to an object store, or to a node that fetches it.
    address: str
    sources: tuple[tuple[str, str], ...]
    #: Nodes that can fetch the file from an object store if no source serves it.
    store_nodes: tuple[tuple[str, str], ...] = ()
    #: The node that uploads the file to the object store.
    via: str = ""
    #: Whether the file already has a durable copy. Files without one are transferred first.
    has_durable_copy: bool = False


class CopyPlan(Struct, frozen=True):
    """The missing copies of the artifacts that were examined."""

    copies: tuple[PlannedCopy, ...]
    #: Files that no node can currently serve.
    lost: tuple[str, ...]
    #: The offset at which the next plan continues, or 0 if this plan reached the last artifact.
    next: int
    #: Alternative targets for last and second copies, used only if the transfer in `copies` does not complete.
    fallbacks: tuple[PlannedCopy, ...] = ()


def plan_copies(state: State, skip: int = 0, rows: int = PLAN_ROWS) -> CopyPlan:
    """Plan the missing copies on storage nodes and in object stores, for `rows` artifacts starting at offset `skip`.

    Targets are chosen by rendezvous hashing of the digest and the node names, so all nodes compute the same plan and
    few files move when a node joins or leaves. Nodes without space for a file are chosen last, and if no storage node
    has space, a voter holds the file meanwhile. A copy in an object store counts like a copy on a storage node. Last
    copies on leaving nodes are planned first and may go to any node that has free space. Drained nodes are the last
    choice. A model, state or code version that the storage nodes cannot hold twice goes to another permanent node.
    """
    page = list(islice(state.artifacts.values(), skip, skip + rows))
    return _plan_copies_of_rows(state, page, next_offset=skip + rows if len(page) == rows else 0)


def plan_copies_of_files(state: State, digests: Iterable[str]) -> CopyPlan:
    """Like `plan_copies`, but only for the given files. Files that are no longer listed are skipped."""
    return _plan_copies_of_rows(state, filter(None, map(state.artifacts.get, digests)), next_offset=0)


def plan_spare_copies(state: State, digests: Iterable[str]) -> list[PlannedCopy]:
    """Return the spare copies that these files lack. They are not in a `CopyPlan`, because they may evict nothing."""
    copies = []
    for row, target in choose_nodes_for_spare_games(state, filter(None, map(state.artifacts.get, digests))):
        sources = reachable_holders(state, row)
        copies.append(
            PlannedCopy(row.digest, row.size_bytes, row.kind, target.peer, "", sources, has_durable_copy=True)
        )
    return copies


def plan_relay_copies(state: State, digests: Iterable[str], holder: str) -> list[PlannedCopy]:
    """Return the copies through which a holder can deliver files that jobs cannot get, with the best voter first.

    Every node can reach the voters. A file needs no relay if a live voter or storage node has it.
    """
    durability = Durability(state)
    live_nodes = {name for name, peer in state.peers.items() if peer.status is PeerStatus.ALIVE}
    serving_nodes = live_nodes & (durability.storage | set(state.index.voter_peers))
    receivers = durability.remaining_nodes + durability.drained_nodes
    voters = [peer for peer in receivers if peer.role == "voter" and peer.address]
    free_bytes = {voter.peer: compute_free_storage_bytes(state, voter) for voter in voters}
    copies = []
    for row in filter(None, map(state.artifacts.get, digests)):
        if count_copies(row, {holder}) and not count_copies(row, serving_nodes):
            sources = reachable_holders(state, row)
            targets = _list_voters_with_space(row, voters, free_bytes)
            copies += [PlannedCopy(row.digest, row.size_bytes, row.kind, p.peer, p.address, sources) for p in targets]
    return copies


def _plan_copies_of_rows(state: State, rows: Iterable[Artifact], next_offset: int) -> CopyPlan:
    targets = storage_nodes(state)
    durability = Durability(state)
    voters = [peer for peer in durability.remaining_nodes if peer.role == "voter" and peer.peer not in targets]
    serving_nodes = durability.permanent_storage | state.index.voter_peers
    voters += [peer for peer in durability.drained_nodes if peer.peer in serving_nodes]
    free_bytes = {peer.peer: compute_free_storage_bytes(state, peer) for peer in (*targets.values(), *voters)}
    full_of_results = {name for name, peer in targets.items() if is_full_of_results(state, peer)}
    stores = sorted(state.index.store_nodes)
    nodes_by_store = {store: nodes_with_object_store_access(state, store) for store in stores}
    evacuation = _EvacuationPlanner(state, durability)
    second_copies = _SecondCopyPlanner(state, serving_nodes)
    regular_copies: list[PlannedCopy] = []
    lost: list[str] = []
    for row in rows:
        copies = configured_copies(state, row.kind)
        missing = copies - count_copies(row, durability.storage)
        missing_stores = []
        if copies:
            missing_stores = [store for store in stores if nodes_by_store[store] and not count_copies(row, {store})]
        endangered = evacuation.is_only_on_leaving_nodes(row)
        lacks_second_copy = second_copies.rules.lacks_second_copy(row)
        if missing <= 0 and not missing_stores and not endangered and not lacks_second_copy:
            continue
        sources, store_nodes = reachable_holders(state, row), find_object_store_proxy_nodes(state, row)
        if not sources and not store_nodes:
            lost.append(row.digest)
            continue
        copy = partial(PlannedCopy, row.digest, row.size_bytes, row.kind, sources=sources, store_nodes=store_nodes)
        copy = partial(copy, has_durable_copy=missing < copies)
        candidates = [p for p in targets.values() if p.peer not in row.holders and not p.facts.not_ready]
        full = {p.peer for p in candidates if free_bytes[p.peer] < row.size_bytes}
        spared = full_of_results if row.kind == SWEEP_RESULTS else ()
        candidates.sort(key=lambda p: (p.peer in full, p.peer in spared, compute_rendezvous_hash(row.digest, p.peer)))
        chosen = candidates[: max(missing, 0)]
        if missing == copies > 0 and len(full) == len(candidates) and not missing_stores:
            stand_ins = _choose_voter_for_stranded_file(row, voters, free_bytes)
            # An evacuation chooses among the remaining voters itself.
            chosen += [peer for peer in stand_ins if peer.draining or not endangered]
        planned = [copy(p.peer, p.address) for p in chosen]
        planned += [
            copy(store, "", via=_choose_node_to_upload_to_store(state, row, nodes_by_store[store]))
            for store in missing_stores
        ]
        if endangered:
            evacuation.plan_evacuation_copy(row, planned, copy)
        else:
            regular_copies += planned
            if lacks_second_copy:
                regular_copies += second_copies.plan_second_copy(row, planned, full, copy)
    urgent = sorted(evacuation.copies, key=lambda copy: last_copies.replication_priority_of_kind(copy.kind))
    fallbacks = (*evacuation.fallbacks, *second_copies.fallbacks)
    return CopyPlan((*urgent, *regular_copies), tuple(lost), next_offset, fallbacks)


def _choose_voter_for_stranded_file(row: Artifact, voters: list[Peer], free_bytes: Mapping[str, int]) -> list[Peer]:
    """Return one voter that can hold a file until a storage node accepts it, unless a voter already has the file."""
    for is_drained in (False, True):
        group = [voter for voter in voters if voter.draining == is_drained]
        if count_copies(row, {voter.peer for voter in group}):
            break
        if with_space := _list_voters_with_space(row, group, free_bytes):
            return with_space[:1]
    return []


def _list_voters_with_space(row: Artifact, voters: list[Peer], free_bytes: Mapping[str, int]) -> list[Peer]:
    ready_voters = [p for p in voters if not p.facts.not_ready and p.peer not in row.holders]
    with_space = [voter for voter in ready_voters if free_bytes[voter.peer] >= row.size_bytes]
    return sorted(with_space, key=lambda voter: (voter.draining, compute_rendezvous_hash(row.digest, voter.peer)))


def _compute_fallback_round(state: State) -> int:
    return state.now_ms // (FALLBACK_FOR * state.artifact_rules.collect_ms)


class _SecondCopyPlanner:
    """Plans a copy on another permanent node for each model, state or code version that depends on one machine."""

    def __init__(self, state: State, serving_nodes: set[str]) -> None:
        """`serving_nodes` are the nodes to which every node can connect."""
        self.rules = SecondCopies(state)
        self.fallbacks: list[PlannedCopy] = []
        self._state = state
        self._serving_nodes = serving_nodes

    def plan_second_copy(
        self, row: Artifact, planned: list[PlannedCopy], full: set[str], copy_to: Callable[[str, str], PlannedCopy]
    ) -> list[PlannedCopy]:
        """Return one more copy, unless a planned copy has a target that is not `full`. Also record a fallback."""
        planned_targets = {copy.target for copy in planned}
        targets = [peer for peer in self.rules.list_targets(row) if peer.peer not in planned_targets]
        chosen = [] if planned_targets - full else targets[:1]
        if not any(name in self._serving_nodes for name, _ in reachable_holders(self._state, row)):
            return [copy_to(peer.peer, peer.address) for peer in chosen]
        # The target can fetch the file. It may be behind NAT, where a push would only report errors.
        if unchosen := targets[len(chosen) :]:
            fallback = unchosen[_compute_fallback_round(self._state) % len(unchosen)]
            self.fallbacks.append(copy_to(fallback.peer, ""))
        return [copy_to(peer.peer, "") for peer in chosen]


class _EvacuationPlanner:
    """Plans one copy on a remaining node for each file that only leaving nodes hold, whatever its kind."""

    def __init__(self, state: State, durability: Durability) -> None:
        self.copies: list[PlannedCopy] = []
        self.fallbacks: list[PlannedCopy] = []
        self._durability = durability
        storage, machines = storage_nodes(state), state.machines()

        def target_sort_key(peer: Peer) -> tuple[bool, bool, bool, bool, str]:
            # Every node can reach the voters, and a rented machine may be the next to leave.
            rented = peer.peer in machines and machines[peer.peer].rented is not None
            return peer.draining, peer.peer not in storage, peer.role != "voter", rented, peer.peer

        nodes = durability.remaining_nodes + durability.drained_nodes if durability.leaving else []
        self._targets = sorted((peer for peer in nodes if not peer.facts.not_ready), key=target_sort_key)
        self._free_bytes = {peer.peer: compute_free_storage_bytes(state, peer) for peer in self._targets}
        self._round = _compute_fallback_round(state)

    def is_only_on_leaving_nodes(self, row: Artifact) -> bool:
        """Check whether a file would be lost with the leaving nodes."""
        return not self._durability.leaving.isdisjoint(row.holders) and not self._durability.has_remaining_copy(row)

    def plan_evacuation_copy(
        self, row: Artifact, planned: list[PlannedCopy], copy_to: Callable[[str, str], PlannedCopy]
    ) -> None:
        """Add the regular copies of a file to the evacuation, plus one more if none of their targets has free space."""
        self.copies += planned
        candidates = [peer for peer in self._targets if peer.peer not in row.holders]
        if count_copies(row, {peer.peer for peer in self._durability.drained_nodes}):
            # A second drained node would not let the first one be retired.
            candidates = [peer for peer in candidates if not peer.draining]
        if not candidates:
            return
        with_space = [peer for peer in candidates if self._free_bytes[peer.peer] >= row.size_bytes]
        chosen = {copy.target for copy in planned}
        if with_space:
            target = next((peer for peer in with_space if peer.peer in chosen), with_space[0])
        else:
            # Every quota is exhausted, and the least preferred node is the most likely to have cached files to evict.
            target = min(reversed(candidates), key=lambda peer: peer.draining)
        self._free_bytes[target.peer] -= row.size_bytes
        if target.peer not in chosen and not any(copy.via for copy in planned):
            chosen.add(target.peer)
            self.copies.append(copy_to(target.peer, target.address))
        # The cluster state does not show why a copy fails (NAT, a broken disk), so try the other nodes in turn.
        if unchosen := [peer for peer in candidates if peer.peer not in chosen]:
            fallback = unchosen[self._round % len(unchosen)]
            self.fallbacks.append(copy_to(fallback.peer, fallback.address))


def _choose_node_to_upload_to_store(state: State, row: Artifact, store_nodes: list[Peer]) -> str:
    """Choose the node that uploads a file to an object store, preferring an undrained node that has the file."""
    prefers_voters = state.cluster.supports(VOTER_BUCKET_UPLOADS)

    def uploader_sort_key(peer: Peer) -> tuple[bool, bool, bool, bytes]:
        lacks_valid_copy = peer.peer not in row.holders or peer.peer in row.doubted
        # A worker needs its uplink for the outputs of its next job.
        is_spared = prefers_voters and peer.role != "voter"
        return peer.draining, lacks_valid_copy, is_spared, compute_rendezvous_hash(row.digest, peer.peer)

    return min(store_nodes, key=uploader_sort_key).peer

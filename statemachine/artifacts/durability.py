"""Decides whether a file is durable: whether it has its copies on holders that will stay in the cluster.

Retention, eviction, draining, termination, the replication plan, the status and the alerts all ask `Durability`. State
machine transitions use `count_copies`, `has_remaining_copy`, `has_lasting_copy_outside` and `may_expire_for_space`, so
a change to them needs a new feature level.
"""

from __future__ import annotations

from collections.abc import Iterable, Set
from functools import cached_property

from statemachine.feature_levels import CODE_VERSIONS, KEPT_RESULTS, LOSS_CURVE_FILES, TRAINING_STATES
from statemachine.reasons import get_not_ready_code
from statemachine.schema.artifacts import LOSS_CURVES, STORE, SWEEP_RESULTS, TRAINING_STATE, Artifact
from statemachine.schema.peers import SSH, Peer, PeerStatus
from statemachine.state import State
from statemachine.types import NotReadyCode
from statemachine.work.availability import REACHABLE
from statemachine.work.project_versions import PROJECT

#: The kinds of files that have as many copies as models by default, each with the feature level rule that says so.
_REPLICATED_LIKE_MODELS = {
    PROJECT: CODE_VERSIONS,
    TRAINING_STATE: TRAINING_STATES,
    LOSS_CURVES: LOSS_CURVE_FILES,
    SWEEP_RESULTS: KEPT_RESULTS,
}


def leaving_nodes(state: State) -> set[str]:
    """Return the nodes that are ephemeral or draining, are being terminated, or have a preemption notice."""
    terminating = {name for name, machine in state.machines().items() if machine.rented and machine.rented.ending}
    return {
        name
        for name, peer in state.peers.items()
        if peer.ephemeral or peer.draining or name in terminating or get_not_ready_code(peer) is NotReadyCode.PREEMPTED
    }


def find_nodes_unheard_since_restore(state: State) -> set[str]:
    """Return the nodes that have not reported their files since a restore. A lost node counts as alive at first."""
    return {name for name, configs in (state.cluster.orphaned_states or {}).items() if not configs}


def is_permanent_node(state: State, peer: Peer) -> bool:
    """Return False for an SSH host, and for a node that is ephemeral, preempted or rented by the autoscaler."""
    if peer.ephemeral or peer.role == SSH or get_not_ready_code(peer) is NotReadyCode.PREEMPTED:
        return False
    machine = state.machines().get(peer.peer)
    if machine is None:
        # A rented machine has no inventory entry while the autoscaler believes it gone, or after a restore.
        return peer.peer not in state.rentals.machines
    return machine.rented is None


def designated_storage_nodes(state: State) -> list[Peer]:
    """Return the nodes with the storage label, or the voters if there are none, whatever their status."""
    names = state.index.labelled.get(state.artifact_rules.storage_label) or state.index.voter_peers
    return [state.peers[name] for name in sorted(names)]


def storage_nodes(state: State) -> dict[str, Peer]:
    """Return the storage nodes that files are copied to: those that are reachable and not draining."""
    return {p.peer: p for p in designated_storage_nodes(state) if p.status in REACHABLE and not p.draining}


def may_expire_for_space(state: State, row: Artifact, node: str) -> bool:
    """Return whether a node's lack of space can end a file. A worker's cannot while any other node has a copy."""
    is_store = any(peer.peer == node and is_permanent_node(state, peer) for peer in designated_storage_nodes(state))
    return node in row.holders and (is_store or len(row.holders) == 1)


def configured_copies(state: State, kind: str) -> int:
    """Return how many storage nodes should hold a file of this kind. Some kinds count as models."""
    rules = state.artifact_rules
    level_rule = _REPLICATED_LIKE_MODELS.get(kind)
    if level_rule is not None and kind not in rules.copies and state.cluster.supports(level_rule):
        return rules.wanted("model")
    return rules.wanted(kind)


def count_copies(row: Artifact, holders: Set[str]) -> int:
    """Return the number of a file's copies on these holders that are not suspected of corruption."""
    return sum([holder in holders and holder not in row.doubted for holder in row.holders])


class Durability:
    """The holders whose copies count in one state. A holder is a node or an object store."""

    def __init__(self, state: State) -> None:
        self._state = state
        self.object_stores = {holder for holder in state.index.held if holder.startswith(STORE)}
        #: The holders that count towards a file's copies. A suspect node counts, so that a short outage moves no files.
        self.storage = storage_nodes(state).keys() | self.object_stores
        designated = designated_storage_nodes(state)
        #: Also the storage nodes that are down or drained. Their disks are probably intact.
        self.permanent_storage = {peer.peer for peer in designated if not peer.ephemeral} | self.object_stores
        self._possible_copies = len(designated) + len(state.index.store_nodes)

    # These properties scan all nodes, which the alerts of a status request must not do.

    @cached_property
    def leaving(self) -> set[str]:
        return leaving_nodes(self._state)

    @cached_property
    def remaining_nodes(self) -> list[Peer]:
        """The live nodes that are not leaving. An SSH host is not among them, because its gateway stores its files."""
        live_nodes = (peer for peer in self._state.peers.values() if peer.status is PeerStatus.ALIVE)
        return [peer for peer in live_nodes if peer.role != SSH and peer.peer not in self.leaving]

    @cached_property
    def remaining(self) -> set[str]:
        """The holders that are known to exist, and will stay."""
        return {peer.peer for peer in self.remaining_nodes} | self.object_stores

    @cached_property
    def permanent_nodes(self) -> list[Peer]:
        """The nodes whose disks are expected to last, whatever their status, in the order of their names."""
        peers = self._state.peers
        return [peers[name] for name in sorted(peers) if is_permanent_node(self._state, peers[name])]

    @cached_property
    def drained_nodes(self) -> list[Peer]:
        """The live permanent nodes that are drained. They are the last choice for a file that needs a copy."""
        peers = (self._state.peers[name] for name in sorted(self._state.index.draining_or_dead))
        return [peer for peer in peers if peer.status is PeerStatus.ALIVE and is_permanent_node(self._state, peer)]

    def count_required_copies(self, kind: str) -> int:
        """Return the configured copies of a kind of file, as far as the cluster has storage nodes and object stores."""
        return min(configured_copies(self._state, kind), self._possible_copies)

    def count_missing_copies(self, row: Artifact) -> int:
        """Return the number of copies that a file needs in order to be durable."""
        missing_copies = self.count_required_copies(row.kind) - count_copies(row, self.storage)
        return max(missing_copies, 0 if self.has_remaining_copy(row) else 1)

    def has_remaining_copy(self, row: Artifact) -> bool:
        """Return whether a file survives the departure of the leaving nodes."""
        return count_copies(row, self.remaining) > 0

    def has_lasting_copy_outside(self, row: Artifact, node: str) -> bool:
        """Return whether a file survives the loss of a node, provided that the holders that are down return."""
        holders = {holder for holder in row.holders if holder in self.permanent_storage or holder not in self.leaving}
        return count_copies(row, holders - {node}) > 0

    def find_files_lacking_copies(self, digests: Iterable[str], holders: Set[str], copies: int) -> set[str]:
        """Return those of the files for which `count_copies` is below `copies`."""
        index, artifacts = self._state.index, self._state.artifacts
        # lacking[n] holds the files with at most n copies on the holders seen so far.
        lacking = [set(digests)] if copies else [set[str]()]
        lacking += [lacking[0].copy() for _ in range(copies - 1)]
        for holder in sorted(index.digests_by_holder.keys() & holders):
            # Intersect first, because the cost of an intersection depends only on the smaller set.
            held = index.digests_by_holder[holder] & lacking[-1]
            held -= {digest for digest in sorted(held & index.doubted) if holder in artifacts[digest].doubted}
            for count in range(len(lacking) - 1, 0, -1):
                lacking[count] -= held - lacking[count - 1]
            lacking[0] -= held
        return lacking[-1]

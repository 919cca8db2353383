"""Keeps models, training states, loss curves, code and results on two permanent machines, even with one storage node.

Any permanent node can hold the second copy. It makes room for an *essential* file, from which training continues, and
cannot release that file. It holds the other files only while it has room, so that old models never fill its disk.

The transition of `ReleaseHolder` uses `must_keep_copy`, so a change to its result needs a new feature level.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import cached_property
from itertools import islice

from statemachine import queries
from statemachine.artifacts.durability import Durability, configured_copies, is_permanent_node
from statemachine.artifacts.placement import compute_rendezvous_hash, compute_spare_room_bytes
from statemachine.feature_levels import KEPT_RESULTS, LOSS_CURVE_FILES, SECOND_COPIES_ON_FOLLOWERS
from statemachine.models.lineage import get_training_state_digest
from statemachine.models.training_line import find_head
from statemachine.schema.artifacts import LOSS_CURVES, STORE, SWEEP_RESULTS, TRAINING_STATE, Artifact
from statemachine.schema.peers import Peer, PeerStatus
from statemachine.state import State
from statemachine.work.availability import REACHABLE
from statemachine.work.project_versions import PROJECT

#: The number of a config's newest candidates that are essential. Candidates accumulate while the gate cannot run.
ESSENTIAL_CANDIDATES = 3


def has_two_permanent_holders(state: State, is_eligible: Callable[[Peer], bool]) -> bool:
    """Count buckets and eligible permanent nodes. Every status request asks, so the search ends at the second node."""
    peers = map(state.peers.__getitem__, state.index.with_own_disk)
    nodes = (peer for peer in peers if is_eligible(peer) and is_permanent_node(state, peer))
    return len(list(islice(nodes, 2))) + len(state.index.store_nodes) >= 2


class SecondCopies:
    """The files that depend on a single permanent machine in one state, and the nodes that can hold another copy."""

    def __init__(self, state: State) -> None:
        self._state = state
        kinds = ["model", TRAINING_STATE, PROJECT] if state.cluster.supports(SECOND_COPIES_ON_FOLLOWERS) else []
        if state.cluster.supports(LOSS_CURVE_FILES):
            kinds.append(LOSS_CURVES)
        if state.cluster.supports(KEPT_RESULTS):
            kinds.append(SWEEP_RESULTS)
        self._kinds = {kind for kind in kinds if configured_copies(state, kind) >= 2}

    @cached_property
    def essential_digests(self) -> set[str]:
        """The champions, heads and newest candidates with their states, and the selected code versions."""
        state = self._state
        digests = {project.selected for project in state.projects().values()}
        for key in sorted({*state.configs(), *state.index.champions}):
            if key in state.branches and state.branches[key].finished_at_ms:
                continue
            if head := find_head(state, key):
                digests.update((head.model, head.state))
            candidates = queries.candidate_digests(state, key)[-ESSENTIAL_CANDIDATES:]
            for model in filter(None, map(state.models.get, (queries.champion_digest(state, key), *candidates))):
                digests.update((model.digest, get_training_state_digest(state, model)))
        return {digest for digest in sorted(digests) if digest in state.artifacts}

    @cached_property
    def _room_bytes_by_ready_node(self) -> dict[str, int]:
        live_nodes = (peer for peer in Durability(self._state).permanent_nodes if peer.status is PeerStatus.ALIVE)
        ready_nodes = (peer for peer in live_nodes if not peer.facts.not_ready)
        return {peer.peer: compute_spare_room_bytes(self._state, peer) for peer in ready_nodes}

    def lacks_second_copy(self, row: Artifact) -> bool:
        """A copy on a suspect node counts, so that a short outage moves no files."""
        return row.kind in self._kinds and len(self._find_permanent_holders(row, REACHABLE)) < 2

    def is_second_copy_required(self, row: Artifact) -> bool:
        """Return whether a file needs a second copy even if no machine can take the copy now."""
        return row.digest in self.essential_digests and has_two_permanent_holders(self._state, lambda peer: True)

    def must_keep_copy(self, row: Artifact, node: str) -> bool:
        """Return whether an essential file needs this node's copy. A suspect node may be gone, so it replaces none."""
        if row.kind not in self._kinds or node not in self._find_permanent_holders(row, REACHABLE):
            return False
        other_holders = self._find_permanent_holders(row, frozenset({PeerStatus.ALIVE})) - {node}
        return len(other_holders) < 2 and row.digest in self.essential_digests

    def list_targets(self, row: Artifact) -> list[Peer]:
        """Return the permanent nodes that can take a further copy of a file, best first."""
        room_bytes = self._room_bytes_by_ready_node
        nodes = [self._state.peers[name] for name in room_bytes if name not in row.holders]
        if row.digest in self.essential_digests:
            nodes = [peer for peer in nodes if not 0 < peer.facts.store_bytes < row.size_bytes]
        else:
            nodes = [peer for peer in nodes if room_bytes[peer.peer] >= row.size_bytes]
        return sorted(
            nodes,
            key=lambda peer: (
                peer.draining,
                room_bytes[peer.peer] < row.size_bytes,
                peer.role != "voter",
                compute_rendezvous_hash(row.digest, peer.peer),
            ),
        )

    def _find_permanent_holders(self, row: Artifact, statuses: frozenset[PeerStatus]) -> set[str]:
        """Return the buckets, and the permanent nodes with one of the statuses, that have a valid copy."""
        valid_holders = [holder for holder in row.holders if holder not in row.doubted]
        peers = filter(None, map(self._state.peers.get, valid_holders))
        nodes = {peer.peer for peer in peers if peer.status in statuses and is_permanent_node(self._state, peer)}
        return nodes | {holder for holder in valid_holders if holder.startswith(STORE)}

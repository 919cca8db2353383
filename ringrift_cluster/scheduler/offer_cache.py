"""Keeps the nodes ranked by their offers for each demand, so that a pass evaluates only the nodes that have changed."""

from __future__ import annotations

import sys
from collections import Counter
from collections.abc import Collection, Hashable, Mapping, Sequence
from dataclasses import dataclass, field
from itertools import chain, islice

from ringrift_cluster.scheduler.node_judgement import USABLE, NodeJudge, Standing
from ringrift_cluster.scheduler.node_selection import (
    Allocation,
    NodeOffer,
    NodeRank,
    OfferFunction,
    compute_node_sort_key,
)
from statemachine.indexes.sorted_tuples import SortedTuples
from statemachine.schema.jobs import Job
from statemachine.schema.peers import Peer
from statemachine.schema.work import Work
from statemachine.state import State

#: Maximum number of equally suitable nodes that are compared by how many of a work item's inputs they store.
MAX_TIED_NODES = 64
#: Maximum number of demands with a cached node ranking. The least recently used ranking is evicted.
MAX_DEMANDS = 32
#: Maximum number of node evaluations per pass, so that the leader of a very large cluster misses no Raft heartbeat.
#: A demand gets no allocation until later passes have evaluated the remaining nodes.
MAX_NODE_EVALUATIONS = 4_096


@dataclass(slots=True)
class _SortedNodeOffers:
    """The offers of all nodes for one demand, best first."""

    #: The nodes whose offers must be recomputed.
    changed: set[str]
    order: SortedTuples[NodeRank] = field(default_factory=SortedTuples)
    offers: dict[str, tuple[NodeRank, NodeOffer]] = field(default_factory=dict)


class NodeOfferCache[D: Hashable]:
    """Caches each node's offer for each demand. An offer is recomputed only after its node has changed."""

    def __init__(
        self, compute_offer: OfferFunction[D], peers: Mapping[str, Peer], jobs: Mapping[str, Sequence[Job]]
    ) -> None:
        self.compute_offer = compute_offer
        #: The schedulable nodes and their jobs. The owner of both mappings calls `invalidate_offers` for each change.
        self.peers = peers
        self._jobs = jobs
        #: The gang networks on which a gang holds a reservation in the current pass.
        self.reserved_networks: set[str] = set()
        #: The expected jobs of the nodes that the current pass has planned changes for.
        self._planned: dict[str, Sequence[Job]] = {}
        self._rankings: dict[D, _SortedNodeOffers] = {}
        self._evaluations_left = 0
        self._local_input_counts: dict[tuple[str, ...], Counter[str]] = {}
        self.judge = NodeJudge()

    def begin_pass(self, judge: NodeJudge, *, evaluate_all_nodes: bool = False) -> None:
        """Start a scheduling pass, discarding the previous pass's plans, which have been applied or dropped by now."""
        self.invalidate_offers(self._planned)
        self._planned.clear()
        self._local_input_counts.clear()
        self.judge = judge
        self.reserved_networks.clear()
        self._evaluations_left = sys.maxsize if evaluate_all_nodes else MAX_NODE_EVALUATIONS

    def clear_rankings(self) -> None:
        """Discard all cached rankings. Call this after the scheduling rules have changed."""
        self._rankings.clear()

    def invalidate_offers(self, names: Collection[str]) -> None:
        """Discard the offers of nodes that have changed, joined or left."""
        for ranking in self._rankings.values():
            ranking.changed.update(names)
            for name in names:
                if entry := ranking.offers.pop(name, None):
                    ranking.order.discard(entry[0])

    def get_node_jobs(self, name: str) -> Sequence[Job]:
        """Return a node's jobs, including the changes planned in the current pass."""
        if name in self._planned:
            return self._planned[name]
        return self._jobs[name]

    def set_planned_jobs(self, name: str, jobs: Sequence[Job]) -> None:
        """Record the jobs that a node is expected to have after the current pass."""
        self._planned[name] = jobs
        self.invalidate_offers((name,))

    def has_offer(self, demand: D) -> bool:
        """Return whether any node had capacity for a demand when it was last evaluated."""
        return demand in self._rankings and bool(self._rankings[demand].offers)

    def list_offering_nodes(self, demand: D) -> list[Peer]:
        """Return the nodes that had capacity for the demand of the latest `find_best_allocation`."""
        return [self.peers[name] for name in self._rankings[demand].offers]

    def find_best_allocation(
        self, state: State, demand: D, item: Work, excluded: Collection[str] = ()
    ) -> Allocation | None:
        """Return the best allocation for a work item outside the `excluded` nodes, or None if there is none.

        Usable nodes come before last choices. Ties go to the node that stores the most inputs.
        """
        ranking = self._refresh_ranking(state, demand)
        if ranking is None or not ranking.offers:
            return None
        judgements = self.judge.judge_doubtful_nodes(state, item)

        def is_preferred(name: str) -> bool:
            return name not in judgements and name not in excluded

        best_rank = next((rank for rank in ranking.order if is_preferred(rank[-1])), None)
        if best_rank is None:
            ranks = (rank for rank in ranking.order if rank[-1] not in excluded)
            best_rank = min(ranks, key=lambda rank: judgements[rank[-1]].sort_key, default=None)
        if best_rank is None or judgements.get(best_rank[-1], USABLE).standing is Standing.BARRED:
            return None

        local_inputs = self._count_local_inputs(state, item.reads)
        holder_ranks = (ranking.offers[name][0] for name in local_inputs if name in ranking.offers)
        tied_ranks = (rank for rank in holder_ranks if rank[0] == best_rank[0] and is_preferred(rank[-1]))
        compared_ranks = [best_rank, *islice(tied_ranks, MAX_TIED_NODES)]
        chosen_rank = min(compared_ranks, key=lambda rank: (-local_inputs.get(rank[-1], 0), rank))

        _, negated_slots, failure_count, name = chosen_rank
        _, offer = ranking.offers[name]
        power = -offer.cost[-1]
        input_count = local_inputs.get(name, 0)
        reason = f"power={power} local_inputs={input_count} room={-negated_slots} failures={failure_count}"
        return Allocation(self.peers[name], offer.gpus, offer.jobs, reason, offer.suits)

    def _refresh_ranking(self, state: State, demand: D) -> _SortedNodeOffers | None:
        """Return the node ranking for a demand, or None if this pass cannot evaluate all nodes that have changed."""
        if not self._evaluations_left and demand not in self._rankings:
            return None  # An empty ranking would evict one that is complete.
        # Reinsert the ranking to keep the dictionary in least-recently-used order.
        ranking = self._rankings.pop(demand, None) or _SortedNodeOffers(set(self.peers))
        self._rankings[demand] = ranking
        if len(self._rankings) > MAX_DEMANDS:
            del self._rankings[next(iter(self._rankings))]
        while ranking.changed and self._evaluations_left:
            peer = self.peers.get(ranking.changed.pop())
            if peer is None:
                continue
            self._evaluations_left -= 1
            jobs = self.get_node_jobs(peer.peer)
            offer = self.compute_offer(state, demand, peer, jobs)
            if offer is not None:
                rank = compute_node_sort_key(state, peer, jobs, offer)
                ranking.offers[peer.peer] = rank, offer
                ranking.order.add(rank)
        return None if ranking.changed else ranking

    def _count_local_inputs(self, state: State, inputs: tuple[str, ...]) -> Mapping[str, int]:
        """Count how many of the given input artifacts each node stores."""
        if inputs not in self._local_input_counts:
            files = (state.artifacts[digest] for digest in dict.fromkeys(inputs) if digest in state.artifacts)
            self._local_input_counts[inputs] = Counter(chain.from_iterable(file.holders for file in files))
        return self._local_input_counts[inputs]

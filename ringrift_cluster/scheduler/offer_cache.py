"""Keeps the nodes ranked by their offers for each demand, so that a pass evaluates only the nodes that have changed."""

from __future__ import annotations

import sys
from collections import Counter
from collections.abc import Collection, Hashable, Mapping, Sequence
from dataclasses import dataclass, field
from itertools import chain, islice

from ringrift_cluster.scheduler.avoided_nodes import AvoidedNodes, find_avoided_nodes, find_nodes_where_item_failed
from ringrift_cluster.scheduler.evaluation_nodes import find_barred_nodes, find_suitable_nodes
from ringrift_cluster.scheduler.failing_sweeps import find_suspected_nodes, has_trial_waited_too_long
from ringrift_cluster.scheduler.node_selection import (
    MIN_PENALIZED_FAILURES,
    Allocation,
    NodeOffer,
    NodeRank,
    OfferFunction,
    compute_node_sort_key,
)
from statemachine.indexes.sorted_tuples import SortedTuples
from statemachine.jobs import quarantine
from statemachine.jobs.time_limits import find_nodes_short_of_time
from statemachine.schema.jobs import Job
from statemachine.schema.peers import Peer
from statemachine.schema.work import Work
from statemachine.state import State
from statemachine.types import Needs
from statemachine.work.eligibility import (
    find_placement_obstacle,
)
from statemachine.work.excluded_nodes import find_excluded_nodes
from statemachine.work.project_versions import programs_missing_on_nodes
from statemachine.work.replaced_jobs import list_reinstatable_jobs
from statemachine.work.shared_memory import find_nodes_short_of_shared_memory

#: Maximum number of equally suitable nodes that are compared by how many of a work item's inputs they store.
MAX_TIED_NODES = 64
LAST_ATTEMPT_REASON = "the item has failed there, and its last attempt is reserved for another node"
SHARED_MEMORY_REASON = (
    "the item ran out of shared memory there; enlarge /dev/shm (`--shm-size`, or a memory emptyDir) and restart the "
    "node, or run `work cancel` and then `work retry`"
)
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
        self._avoided: dict[tuple[str, str, str, str, Needs | None], AvoidedNodes] = {}
        self._suitable: dict[tuple[str, str, str, str, Needs | None, bool], set[str]] = {}

    def begin_pass(self, *, evaluate_all_nodes: bool = False) -> None:
        """Start a scheduling pass, discarding the previous pass's plans, which have been applied or dropped by now."""
        self.invalidate_offers(self._planned)
        self._planned.clear()
        self._local_input_counts.clear()
        self._avoided.clear()
        self._suitable.clear()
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

    def get_avoided_nodes(self, state: State, item: Work) -> AvoidedNodes:
        """Return the nodes that a work item avoids in the current pass."""
        spec = item.spec
        key = spec.work_type, spec.config, spec.template, spec.version, spec.needs
        if key not in self._avoided:
            self._avoided[key] = find_avoided_nodes(state, spec, self.peers)
        return self._avoided[key]

    def get_barred_nodes(self, state: State, item: Work) -> dict[str, str]:
        """Return the nodes that must not get this item, although they may get others with the same demand."""
        spec = item.spec

        def get_suitable_nodes(includes_suspect_nodes: bool) -> set[str]:
            key = spec.work_type, spec.config, spec.template, spec.version, spec.needs, includes_suspect_nodes
            if key not in self._suitable:
                self._suitable[key] = find_suitable_nodes(
                    state, spec, spec.config, spec.work_type, includes_suspect_nodes=includes_suspect_nodes
                )
            return self._suitable[key]

        unusable = dict.fromkeys(sorted(find_nodes_short_of_shared_memory(state, item)), SHARED_MEMORY_REASON)
        late_jobs = (job for job in list_reinstatable_jobs(state, item) if job.late)
        unusable.update((job.peer, f"it runs the late job {job.job}") for job in late_jobs)
        unusable.update(find_nodes_short_of_time(state, item))
        excluded_nodes = find_excluded_nodes(state, spec.config)
        unusable.update((node, f"its games of {row.config} have deviated") for node, row in excluded_nodes.items())
        avoided = self.get_avoided_nodes(state, item)
        barred = find_barred_nodes(state, item, get_suitable_nodes, unusable)
        # A node that fails at once is always idle, so it would get every attempt although it ranks last.
        last_attempt_nodes = item.failed_on if item.attempts + 1 >= spec.max_attempts else ()
        has_single_attempt = item.has_single_attempt
        suspected: list[dict[str, str]] = []
        if has_single_attempt and item.failed_on:
            if has_trial_waited_too_long(state, item):
                return barred
            suspected = [find_suspected_nodes(state, spec), find_suspected_nodes(state, spec, min_failures=1)]
        for nodes in (avoided.failing, dict.fromkeys(last_attempt_nodes, LAST_ATTEMPT_REASON), *suspected):
            # An only attempt is worth waiting for a node that has missed some heartbeats.
            if nodes and get_suitable_nodes(has_single_attempt).difference(barred, nodes, avoided.suspended):
                barred = {**nodes, **barred}
        return barred

    def has_offer(self, demand: D) -> bool:
        """Return whether any node had capacity for a demand when it was last evaluated."""
        return demand in self._rankings and bool(self._rankings[demand].offers)

    def list_offering_nodes(self, demand: D) -> list[Peer]:
        """Return the nodes that had capacity for the demand of the latest `find_best_allocation`."""
        return [self.peers[name] for name in self._rankings[demand].offers]

    def is_node_trusted(self, state: State, name: str, item: Work) -> bool:
        """Return whether a node is schedulable, and no failure gives a work item a reason to avoid the node."""
        if name not in self.peers:
            return False
        failure_counts = self.get_avoided_nodes(state, item).failure_counts
        return (
            quarantine.node_failure_count(self.peers[name], state.now_ms, state.timing) < MIN_PENALIZED_FAILURES
            and name not in failure_counts
            and name not in self.get_barred_nodes(state, item)
            and name not in find_nodes_where_item_failed(state, item)
        )

    def could_run_item(self, state: State, name: str, item: Work, jobs: Sequence[Job] = ()) -> bool:
        """Return whether a node is trusted, and would have room for a work item if it ran only these jobs."""
        if name not in self.peers:
            return False
        spec, needs = item.spec, state.resource_needs(item.spec)
        missing_programs = programs_missing_on_nodes(state, spec.template, spec.config, spec.version)
        if find_placement_obstacle(self.peers[name], spec.work_type, needs, jobs, state.limits, missing_programs):
            return False
        return self.is_node_trusted(state, name, item)

    def find_best_allocation(
        self, state: State, demand: D, item: Work, excluded: Collection[str] = ()
    ) -> Allocation | None:
        """Return the best allocation for a work item outside the `excluded` nodes, or None if there is none.

        Nodes on which jobs fail to start come last, after those on which the item has already failed. Ties go to the
        node that stores the most inputs.
        """
        ranking = self._refresh_ranking(state, demand)
        if ranking is None or not ranking.offers:
            return None
        failure_counts, suspended, _ = self.get_avoided_nodes(state, item)
        barred = {*self.get_barred_nodes(state, item), *excluded}
        failed_nodes = find_nodes_where_item_failed(state, item)

        def is_preferred(name: str) -> bool:
            return name not in failure_counts and name not in failed_nodes and name not in barred

        best_rank = next((rank for rank in ranking.order if is_preferred(rank[-1])), None)
        if best_rank is None:
            allowed_ranks = (rank for rank in ranking.order if rank[-1] not in suspended and rank[-1] not in barred)
            best_rank = min(allowed_ranks, key=lambda rank: failure_counts.get(rank[-1], 0), default=None)
        if best_rank is None:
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

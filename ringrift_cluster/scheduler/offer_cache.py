"""Keeps the nodes ranked by their offers for each demand, so that a pass evaluates only the nodes that have changed."""

from __future__ import annotations

import sys
from collections import Counter, OrderedDict
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from itertools import islice

from ringrift_cluster.scheduler.avoided_nodes import AvoidedNodes, find_avoided_nodes, find_nodes_where_item_failed
from ringrift_cluster.scheduler.evaluation_nodes import find_barred_nodes, find_suitable_nodes
from ringrift_cluster.scheduler.node_selection import (
    MIN_PENALIZED_FAILURES,
    Allocation,
    Demand,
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
from statemachine.work.excluded_nodes import list_exclusions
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
#: Maximum number of node evaluations per pass. If more nodes have changed, such as after a failover, the rest are
#: evaluated in later passes. A demand for GPUs starts with the nodes that have an idle GPU.
MAX_NODE_EVALUATIONS = 256


@dataclass(slots=True)
class _SortedNodeOffers:
    """The offers of all nodes for one demand, best first."""

    order: SortedTuples[NodeRank] = field(default_factory=SortedTuples)
    offers: dict[str, tuple[NodeRank, NodeOffer]] = field(default_factory=dict)
    #: The nodes whose offers must be recomputed, each with whether the demand needs a GPU and the node has an idle
    #: GPU. Those nodes come first.
    changed: OrderedDict[str, bool] = field(default_factory=OrderedDict)

    def mark_node_changed(self, name: str, *, has_idle_gpu: bool) -> None:
        """Discard a node's offer and queue the node for evaluation."""
        entry = self.offers.pop(name, None)
        if entry is not None:
            self.order.discard(entry[0])
        had_idle_gpu = self.changed.get(name, False)
        self.changed[name] = has_idle_gpu
        if has_idle_gpu != had_idle_gpu:
            self.changed.move_to_end(name, last=not has_idle_gpu)

    def has_unevaluated_idle_gpu(self) -> bool:
        return next(iter(self.changed.values()), False)


class NodeOfferCache[D: Demand]:
    """Caches each node's offer for each demand. An offer is recomputed only after its node has changed."""

    def __init__(self, compute_offer: OfferFunction[D], *, requires_all_nodes: bool = False) -> None:
        self.compute_offer = compute_offer
        #: Whether `find_best_allocation` returns a result only after all changed nodes have been evaluated.
        self._requires_all_nodes = requires_all_nodes
        #: The schedulable nodes.
        self.peers: dict[str, Peer] = {}
        #: The gang networks on which a gang holds a reservation in the current pass.
        self.reserved_networks: set[str] = set()
        self._jobs: dict[str, Sequence[Job]] = {}
        #: The expected jobs of the nodes that the current pass has planned changes for.
        self._planned: dict[str, Sequence[Job]] = {}
        self._nodes_with_idle_gpu: set[str] = set()
        self._rankings: dict[D, _SortedNodeOffers] = {}
        self._evaluations_left = 0
        self._local_input_counts: dict[tuple[str, ...], Counter[str]] = {}
        self._avoided: dict[tuple[str, str, str, Needs | None], AvoidedNodes] = {}
        self._suitable: dict[tuple[str, str, str, Needs | None, bool], set[str]] = {}

    def begin_pass(self, *, evaluate_all_nodes: bool = False) -> None:
        """Start a scheduling pass, discarding the previous pass's plans, which have been applied or dropped by now."""
        planned_nodes = list(self._planned)
        self._planned.clear()
        for name in planned_nodes:
            self._invalidate_node(name)
        self._local_input_counts.clear()
        self._avoided.clear()
        self._suitable.clear()
        self.reserved_networks.clear()
        self._evaluations_left = sys.maxsize if evaluate_all_nodes else MAX_NODE_EVALUATIONS

    def clear_rankings(self) -> None:
        """Discard all cached rankings. Call this after the scheduling rules have changed."""
        self._rankings.clear()

    def invalidate_offers(self, names: Iterable[str]) -> None:
        for name in names:
            self._invalidate_node(name)

    def store_node(self, name: str, peer: Peer, jobs: Sequence[Job]) -> None:
        """Add or update a schedulable node and its jobs."""
        self.peers[name] = peer
        self._jobs[name] = jobs
        self._invalidate_node(name)

    def remove_node(self, name: str) -> None:
        """Remove a node that is no longer schedulable."""
        if self.peers.pop(name, None) is not None:
            del self._jobs[name]
            self._invalidate_node(name)

    def get_node_jobs(self, name: str) -> Sequence[Job]:
        """Return a node's jobs, including the changes planned in the current pass."""
        if name in self._planned:
            return self._planned[name]
        return self._jobs[name]

    def set_planned_jobs(self, name: str, jobs: Sequence[Job]) -> None:
        """Record the jobs that a node is expected to have after the current pass."""
        self._planned[name] = jobs
        self._invalidate_node(name)

    def get_avoided_nodes(self, state: State, item: Work) -> AvoidedNodes:
        """Return the nodes that a work item avoids in the current pass."""
        spec = item.spec
        key = spec.work_type, spec.config, spec.template, spec.needs
        if key not in self._avoided:
            self._avoided[key] = find_avoided_nodes(state, spec, self.peers)
        return self._avoided[key]

    def get_barred_nodes(self, state: State, item: Work) -> dict[str, str]:
        """Return the nodes that must not get this item, although they may get others with the same demand."""
        spec = item.spec

        def get_suitable_nodes(includes_suspect_nodes: bool) -> set[str]:
            key = spec.work_type, spec.config, spec.template, spec.needs, includes_suspect_nodes
            if key not in self._suitable:
                self._suitable[key] = find_suitable_nodes(
                    state, spec, spec.config, spec.work_type, includes_suspect_nodes=includes_suspect_nodes
                )
            return self._suitable[key]

        unusable = dict.fromkeys(sorted(find_nodes_short_of_shared_memory(state, item)), SHARED_MEMORY_REASON)
        late_jobs = (job for job in list_reinstatable_jobs(state, item) if job.late)
        unusable.update((job.peer, f"it runs the late job {job.job}") for job in late_jobs)
        unusable.update(find_nodes_short_of_time(state, item))
        if spec.work_type == "selfplay":
            exclusions = (row for row in list_exclusions(state) if row.config == spec.config)
            unusable.update((row.node, "its games of this config have deviated") for row in exclusions)
        avoided = self.get_avoided_nodes(state, item)
        barred = find_barred_nodes(state, item, get_suitable_nodes, unusable)
        # A node that fails at once is always idle, so it would get every attempt although it ranks last.
        last_attempt_nodes = item.failed_on if item.attempts + 1 >= spec.max_attempts else ()
        for nodes in (avoided.failing, dict.fromkeys(last_attempt_nodes, LAST_ATTEMPT_REASON)):
            if nodes and get_suitable_nodes(False).difference(barred, nodes, avoided.suspended):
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
        missing_programs = programs_missing_on_nodes(state, spec.template, spec.config)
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
        failure_counts, suspended, _ = self.get_avoided_nodes(state, item)

        barred = {*self.get_barred_nodes(state, item), *excluded} if ranking.offers else set()
        failed_nodes = find_nodes_where_item_failed(state, item) if ranking.offers else set()

        def is_preferred(name: str) -> bool:
            return name not in failure_counts and name not in failed_nodes and name not in barred

        best_rank = next((rank for rank in ranking.order if is_preferred(rank[-1])), None)
        if best_rank is None:
            allowed_ranks = (rank for rank in ranking.order if rank[-1] not in suspended and rank[-1] not in barred)
            best_rank = min(allowed_ranks, key=lambda rank: failure_counts.get(rank[-1], 0), default=None)
        if best_rank is None:
            return None
        if self._requires_all_nodes and ranking.changed:
            return None

        local_inputs = self._count_local_inputs(state, item.reads)
        tied_ranks = []
        for name in local_inputs:
            if name not in ranking.offers or not is_preferred(name):
                continue
            rank, _ = ranking.offers[name]
            if rank[0] == best_rank[0]:
                tied_ranks.append(rank)
                if len(tied_ranks) == MAX_TIED_NODES:
                    break
        chosen_rank = min([best_rank, *tied_ranks], key=lambda rank: (-local_inputs.get(rank[-1], 0), rank))

        _, negated_slots, failure_count, name = chosen_rank
        _, offer = ranking.offers[name]
        if ranking.has_unevaluated_idle_gpu() and not self._find_idle_gpus(name).issuperset(offer.gpus):
            # Waiting for a later pass is better than sharing a GPU while another GPU may be available.
            return None
        power = -offer.cost[-1]
        input_count = local_inputs.get(name, 0)
        reason = f"power={power} local_inputs={input_count} room={-negated_slots} failures={failure_count}"
        return Allocation(self.peers[name], offer.gpus, offer.jobs, reason, offer.suits)

    def _find_idle_gpus(self, name: str) -> set[str]:
        """Return the GPUs of a schedulable node that have no running or planned job."""
        idle_gpus = {gpu.uuid for gpu in self.peers[name].facts.gpus}
        for job in self.get_node_jobs(name):
            idle_gpus.difference_update(job.gpus)
        return idle_gpus

    def _invalidate_node(self, name: str) -> None:
        has_idle_gpu = name in self.peers and bool(self._find_idle_gpus(name))
        if has_idle_gpu:
            self._nodes_with_idle_gpu.add(name)
        else:
            self._nodes_with_idle_gpu.discard(name)
        for demand, ranking in self._rankings.items():
            ranking.mark_node_changed(name, has_idle_gpu=has_idle_gpu and demand.needs.gpus > 0)

    def _build_empty_ranking(self, demand: D) -> _SortedNodeOffers:
        """Return a ranking in which every node has yet to be evaluated."""
        first_nodes = self._nodes_with_idle_gpu if demand.needs.gpus else set()
        changed = OrderedDict.fromkeys(filter(first_nodes.__contains__, self.peers), True)
        for name in self.peers:
            changed.setdefault(name, False)
        return _SortedNodeOffers(changed=changed)

    def _refresh_ranking(self, state: State, demand: D) -> _SortedNodeOffers:
        """Return the node ranking for a demand, after re-evaluating the nodes that have changed."""
        # Reinsert the ranking to keep the dictionary in least-recently-used order.
        ranking = self._rankings.pop(demand, None) or self._build_empty_ranking(demand)
        self._rankings[demand] = ranking
        if len(self._rankings) > MAX_DEMANDS:
            del self._rankings[next(iter(self._rankings))]
        for name in list(islice(ranking.changed, self._evaluations_left)):
            del ranking.changed[name]
            peer = self.peers.get(name)
            if peer is None:
                continue
            self._evaluations_left -= 1
            jobs = self.get_node_jobs(name)
            offer = self.compute_offer(state, demand, peer, jobs)
            if offer is not None:
                rank = compute_node_sort_key(state, peer, jobs, offer)
                ranking.offers[name] = rank, offer
                ranking.order.add(rank)
        return ranking

    def _count_local_inputs(self, state: State, inputs: tuple[str, ...]) -> Mapping[str, int]:
        """Count how many of the given input artifacts each node stores."""
        counts = self._local_input_counts.get(inputs)
        if counts is None:
            holders: list[str] = []
            for digest in dict.fromkeys(inputs):
                artifact = state.artifacts.get(digest)
                if artifact is not None:
                    holders.extend(artifact.holders)
            counts = self._local_input_counts[inputs] = Counter(holders)
        return counts

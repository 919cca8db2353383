"""Selects the best available node and GPUs for a work item.

GPU work prefers the GPU with the fewest jobs, then a GPU that matches the board size, then the strongest GPU. CPU work
prefers a node without GPUs, then the node with the most free slots. Among equally free nodes, a heavily loaded node
comes last. Training jobs follow separate rules; see `training_placement`.
"""

from __future__ import annotations

import sys
from collections import Counter
from collections.abc import Callable, Hashable, Mapping, Sequence
from dataclasses import dataclass, field
from itertools import islice
from typing import Generic, NamedTuple, TypeVar

from ringrift_cluster.scheduler.avoided_nodes import AvoidedNodes, find_avoided_nodes
from ringrift_cluster.scheduler.gpu_affinity import GpuPowerRange, board_size_class
from ringrift_cluster.scheduler.gpu_performance import node_gpu_ratings
from ringrift_cluster.scheduler.gpu_sharing import GPU_SHARING_TYPES
from statemachine.indexes.sorted_tuples import SortedTuples
from statemachine.jobs import quarantine
from statemachine.schema.jobs import Actual, Desired, Job
from statemachine.schema.peers import Peer
from statemachine.schema.work import Work
from statemachine.state import State
from statemachine.types import Needs
from statemachine.work.eligibility import WHOLE_GPU_TYPES, placeable_gpus, placement_obstacle
from statemachine.work.project_versions import programs_missing_on_nodes

#: Maximum number of equally suitable nodes that are compared by how many of a work item's inputs they store.
MAX_TIED_NODES = 64
#: Maximum number of demands with a cached node ranking. The least recently used ranking is evicted.
MAX_DEMANDS = 32
#: Maximum number of node evaluations per pass. If more nodes have changed, such as after a failover, the rest are
#: evaluated in later passes.
MAX_NODE_EVALUATIONS = 256
#: A node is heavily loaded if its CPU usage reaches this percentage or less than this fraction of its memory is free.
BUSY_PERCENT, MIN_FREE_RAM_FRACTION = 80, 0.1


@dataclass(frozen=True, slots=True)
class Allocation:
    """A node and GPUs allocated to a work item, the jobs that must finish first, and the reason for the choice."""

    peer: Peer
    gpus: tuple[str, ...]
    jobs: tuple[Job, ...]
    reason: str
    #: Whether the GPUs are in the preferred range for the work item's board size.
    suits: bool = True
    #: For a gang, the allocation of each rank. `peer` and `gpus` then describe rank 0, and `jobs` all ranks.
    gang: tuple[Allocation, ...] = ()

    @property
    def parts(self) -> tuple[Allocation, ...]:
        """The allocation on each node."""
        return self.gang or (self,)


class NodeRequirements(NamedTuple):
    """A work item's requirements on a node. If no node fits one item, no node fits any item with the same demand."""

    #: The work type if it needs whole GPUs or fails to start on some node. Empty for all other types, which follow the
    #: same placement rules.
    work_type: str
    needs: Needs
    #: Whether the item shares a GPU only if sharing was measured to increase throughput.
    measured: bool
    #: The board size class (see `board_size_class`), or 0 if the item needs no GPU.
    size: int = 0
    #: The required programs that are missing on at least one node.
    lacked: tuple[str, ...] = ()


def build_node_requirements(state: State, work_type: str, config: str, needs: Needs, template: str) -> NodeRequirements:
    """Return the demand of work items with the given type, config, resource needs and template."""
    measured = work_type in GPU_SHARING_TYPES and needs.gpus == 1 and state.config(config) is not None
    kind = work_type if work_type in WHOLE_GPU_TYPES or work_type in state.index.start_failures else ""
    size = board_size_class(config) if needs.gpus else 0
    return NodeRequirements(kind, needs, measured, size, programs_missing_on_nodes(state, template, config))


def is_overloaded(peer: Peer) -> bool:
    """Return whether a node is short of CPU or memory, including usage by processes outside the cluster."""
    if not (load := peer.load):
        return False
    return load.cpu_busy_percent >= BUSY_PERCENT or load.ram_free_bytes < MIN_FREE_RAM_FRACTION * peer.facts.ram_bytes


class NodeOffer(NamedTuple):
    """The resources that a node can offer to a work item, and their cost. The offer with the lowest cost wins."""

    gpus: tuple[str, ...]
    jobs: tuple[Job, ...]
    #: A sort key whose last element is the negated power of the GPUs.
    cost: tuple[int, ...]
    suits: bool = True


D = TypeVar("D", bound=Hashable)
#: A function that returns a node's offer for a demand, given the node's current jobs.
OfferFunction = Callable[[State, D, Peer, Sequence[Job]], NodeOffer | None]
#: A node's sort key: (whether it fails often, offer cost), negated free slots, failure count and name.
NodeRank = tuple[tuple[int, ...], int, int, str]


def rank_node(state: State, peer: Peer, jobs: Sequence[Job], offer: NodeOffer) -> NodeRank:
    failures = quarantine.node_failure_count(peer, state.now_ms, state.timing)
    slots = peer.facts.cpu_slots - sum(job.needs.cpu_slots for job in jobs)
    # Penalize only nodes with at least 4 recent failures, because a few failures can happen by chance.
    return (failures.bit_length() > 2, *offer.cost), -slots, failures, peer.peer


@dataclass(slots=True)
class _OfferRanking:
    """The offers of all nodes for one demand, best first."""

    order: SortedTuples[NodeRank] = field(default_factory=SortedTuples)
    offers: dict[str, tuple[NodeRank, NodeOffer]] = field(default_factory=dict)
    #: The nodes whose offers must be recomputed.
    changed: dict[str, None] = field(default_factory=dict)


class OfferCache(Generic[D]):
    """Caches each node's offer for each demand. An offer is recomputed only after its node has changed."""

    def __init__(self, look: OfferFunction[D], *, of_all: bool = False) -> None:
        self.look = look
        #: Whether `best` returns a result only after all changed nodes have been evaluated.
        self._requires_all_nodes = of_all
        #: The schedulable nodes.
        self.peers: dict[str, Peer] = {}
        #: The gang networks on which a gang holds a reservation in the current pass.
        self.reserved_networks: set[str] = set()
        self._jobs: dict[str, Sequence[Job]] = {}
        #: The expected jobs of the nodes that the current pass has planned changes for.
        self._planned: dict[str, Sequence[Job]] = {}
        self._rankings: dict[D, _OfferRanking] = {}
        self._evaluations_left = 0
        self._holders: dict[tuple[str, ...], Counter[str]] = {}
        self._avoided: dict[tuple[str, str, str, Needs | None], AvoidedNodes] = {}

    def begin(self, *, everywhere: bool = False) -> None:
        """Start a scheduling pass, discarding the previous pass's plans, which have been applied or dropped by now."""
        for name in self._planned:
            self._invalidate_node(name)
        self._planned.clear()
        self._holders.clear()
        self._avoided.clear()
        self.reserved_networks.clear()
        self._evaluations_left = sys.maxsize if everywhere else MAX_NODE_EVALUATIONS

    def forget(self) -> None:
        """Discard all cached rankings. Call this after the scheduling rules have changed."""
        self._rankings.clear()

    def write(self, name: str, peer: Peer, jobs: Sequence[Job]) -> None:
        """Add or update a schedulable node and its jobs."""
        self.peers[name], self._jobs[name] = peer, jobs
        self._invalidate_node(name)

    def remove(self, name: str) -> None:
        """Remove a node that is no longer schedulable."""
        if self.peers.pop(name, None) is not None:
            del self._jobs[name]
            self._invalidate_node(name)

    def jobs(self, name: str) -> Sequence[Job]:
        """Return a node's jobs, including the changes planned in the current pass."""
        return self._planned[name] if name in self._planned else self._jobs[name]

    def plan(self, name: str, jobs: Sequence[Job]) -> None:
        """Record the jobs that a node is expected to have after the current pass."""
        self._planned[name] = jobs
        self._invalidate_node(name)

    def avoided_nodes(self, state: State, item: Work) -> AvoidedNodes:
        """Return the nodes that a work item avoids in the current pass."""
        spec = item.spec
        key = spec.work_type, spec.config, spec.template, spec.needs
        if key not in self._avoided:
            self._avoided[key] = find_avoided_nodes(state, spec, self.peers)
        return self._avoided[key]

    def best(self, state: State, demand: D, item: Work) -> Allocation | None:
        """Return the best allocation for a work item, or None if there is none.

        Nodes on which jobs fail to start come last, after those on which the item has already failed. Ties go to the
        node that stores the most inputs.
        """
        ranking = self._refresh_ranking(state, demand)
        failure_counts, suspended = self.avoided_nodes(state, item)

        def is_preferred(name: str) -> bool:
            return name not in failure_counts and name not in item.failed_on

        best = next((rank for rank in ranking.order if is_preferred(rank[-1])), None)
        if best is None:
            allowed = (rank for rank in ranking.order if rank[-1] not in suspended)
            best = min(allowed, key=lambda rank: failure_counts.get(rank[-1], 0), default=None)
        if best is None or (self._requires_all_nodes and ranking.changed):
            return None
        local_inputs = self._count_local_inputs(state, item.reads)
        holders = (ranking.offers[name][0] for name in local_inputs if name in ranking.offers and is_preferred(name))
        tied = (rank for rank in holders if rank[0] == best[0])
        _, slots, failures, name = min(
            [best, *islice(tied, MAX_TIED_NODES)], key=lambda key: (-local_inputs.get(key[-1], 0), key)
        )
        offer = ranking.offers[name][1]
        reason = f"power={-offer.cost[-1]} local_inputs={local_inputs.get(name, 0)} room={-slots} failures={failures}"
        return Allocation(self.peers[name], offer.gpus, offer.jobs, reason, offer.suits)

    def _invalidate_node(self, name: str) -> None:
        for ranking in self._rankings.values():
            entry = ranking.offers.pop(name, None)
            if entry is not None:
                ranking.order.discard(entry[0])
            ranking.changed[name] = None

    def _refresh_ranking(self, state: State, demand: D) -> _OfferRanking:
        """Return the node ranking for a demand, after re-evaluating the nodes that have changed."""
        # Reinsert the ranking to keep the dictionary in least-recently-used order.
        ranking = self._rankings.pop(demand, None) or _OfferRanking(changed=dict.fromkeys(self.peers))
        self._rankings[demand] = ranking
        if len(self._rankings) > MAX_DEMANDS:
            del self._rankings[next(iter(self._rankings))]
        for name in list(islice(ranking.changed, self._evaluations_left)):
            del ranking.changed[name]
            peer = self.peers.get(name)
            if peer is None:
                continue
            self._evaluations_left -= 1
            jobs = self.jobs(name)
            offer = self.look(state, demand, peer, jobs)
            if offer is not None:
                rank = rank_node(state, peer, jobs, offer)
                ranking.offers[name] = rank, offer
                ranking.order.add(rank)
        return ranking

    def _count_local_inputs(self, state: State, inputs: tuple[str, ...]) -> Mapping[str, int]:
        """Count how many of the given input artifacts each node stores."""
        counts = self._holders.get(inputs)
        if counts is None:
            artifacts = (state.artifacts.get(digest) for digest in dict.fromkeys(inputs))
            counts = Counter(holder for artifact in artifacts if artifact is not None for holder in artifact.holders)
            self._holders[inputs] = counts
        return counts


def work_offer_function(
    max_jobs: Callable[[str], int], suitable: Callable[[int], GpuPowerRange | None]
) -> OfferFunction[NodeRequirements]:
    """Return a function that computes a node's offer for work that has no reservation.

    `most` returns the maximum number of jobs for a GPU name. `suitable` returns the preferred GPUs for a board size.
    """

    def look(state: State, demand: NodeRequirements, peer: Peer, jobs: Sequence[Job]) -> NodeOffer | None:
        needs = demand.needs
        # The work type matters only for jobs that need whole GPUs.
        if placement_obstacle(peer, demand.work_type, needs, jobs, state.limits, demand.lacked) is not None:
            return None
        loaded = is_overloaded(peer)
        if not needs.gpus:
            return NodeOffer((), (), (loaded, bool(peer.facts.gpus), 0))
        power = node_gpu_ratings(peer)
        sharers = Counter(uuid for job in jobs for uuid in job.gpus)
        free = placeable_gpus(peer, demand.work_type, needs, jobs, state.limits)
        if demand.measured:
            names = {gpu.uuid: gpu.name for gpu in peer.facts.gpus}
            free = [uuid for uuid in free if sharers[uuid] < max_jobs(names[uuid])]
        if len(free) < needs.gpus:
            return None
        gpu_range = suitable(demand.size)
        mismatch = {uuid: gpu_range.distance_outside(power[uuid]) if gpu_range else 0 for uuid in free}
        gpus = tuple(sorted(free, key=lambda uuid: (sharers[uuid], mismatch[uuid], -power[uuid]))[: needs.gpus])
        shared, total_mismatch, strength = (sum(by_gpu[uuid] for uuid in gpus) for by_gpu in (sharers, mismatch, power))
        return NodeOffer(gpus, (), (shared, loaded, total_mismatch, -strength), suits=not total_mismatch)

    return look


def placeholder_job(state: State, item: Work, peer: str, gpus: tuple[str, ...]) -> Job:
    """Build a placeholder job for a planned placement, so that the rest of the pass accounts for its resources."""
    return Job(
        job="",
        work=item.work,
        work_type=item.spec.work_type,
        config=item.spec.config,
        peer=peer,
        incarnation=0,
        fence=0,
        desired=Desired.RUN,
        actual=Actual.PENDING,
        granted_at_ms=state.now_ms,
        lease_ms=1,
        renewed_at_ms=0,
        needs=state.resource_needs(item.spec),
        timeout_ms=1,
        gpus=gpus,
    )

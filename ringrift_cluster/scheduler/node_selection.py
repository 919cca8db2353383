"""Selects the best available node and GPUs for a work item.

GPU work prefers the GPU with the fewest jobs, then a GPU that matches the board size, then the strongest GPU. CPU work
prefers a node without GPUs, then the node with the most free slots. Among equally free nodes, a heavily loaded node
comes last. Training jobs follow separate rules; see `training_placement`.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import NamedTuple

from ringrift_cluster.scheduler.gpu_affinity import is_large_board
from ringrift_cluster.scheduler.gpu_performance import rate_gpus_of_node
from ringrift_cluster.scheduler.gpu_sharing import GPU_SHARING_TYPES
from statemachine.commands.work import AddWork
from statemachine.jobs import quarantine
from statemachine.schema.jobs import Actual, Desired, Job
from statemachine.schema.peers import Peer
from statemachine.schema.work import Work
from statemachine.state import State
from statemachine.types import Needs
from statemachine.work.eligibility import (
    WHOLE_GPU_TYPES,
    asks_for_cores,
    find_placement_obstacle,
    list_schedulable_free_gpus,
)
from statemachine.work.project_versions import programs_missing_on_nodes

#: A node is heavily loaded if its CPU usage reaches this percentage or less than this fraction of its memory is free.
BUSY_PERCENT, MIN_FREE_RAM_FRACTION = 80, 0.1


@dataclass(frozen=True, slots=True)
class Allocation:
    """A node and GPUs allocated to a work item, the jobs that must finish first, and the reason for the choice."""

    peer: Peer
    gpus: tuple[str, ...]
    jobs: tuple[Job, ...]
    reason: str
    #: Whether the GPUs suit the work item's board size; see `gpu_affinity`.
    suits: bool = True
    #: For a gang, the allocation of each rank. `peer` and `gpus` then describe rank 0, and `jobs` all ranks.
    gang: tuple[Allocation, ...] = ()

    @property
    def parts(self) -> tuple[Allocation, ...]:
        """The allocation on each node."""
        return self.gang or (self,)


class NodeRequirements(NamedTuple):
    """A work item's requirements on a node. If no node fits one item, no node fits any item with the same demand."""

    #: The work type if it needs whole GPUs or reserves cores beside a GPU. Empty for all other types, which follow the
    #: same placement rules.
    work_type: str
    needs: Needs
    #: Whether the item shares a GPU only if sharing was measured to increase throughput.
    is_sharing_measured: bool
    #: None if the size of the board is unknown, or the item needs no GPU.
    has_large_board: bool | None = None
    #: The required programs that are missing on at least one node.
    missing_programs: tuple[str, ...] = ()
    #: Whether surplus nodes come last; see `surplus`.
    is_packed: bool = False


def build_node_requirements(state: State, spec: AddWork) -> NodeRequirements:
    work_type, config, needs = spec.work_type, spec.config, state.resource_needs(spec)
    is_sharing_measured = work_type in GPU_SHARING_TYPES and needs.gpus == 1 and state.config(config) is not None
    has_own_rules = work_type in WHOLE_GPU_TYPES or asks_for_cores(work_type, needs)
    return NodeRequirements(
        work_type if has_own_rules else "",
        needs,
        is_sharing_measured,
        is_large_board(config) if needs.gpus else None,
        programs_missing_on_nodes(state, spec.template, config, spec.version),
    )


def is_overloaded(peer: Peer) -> bool:
    """Return whether a node is short of CPU or memory, including usage by processes outside the cluster."""
    load = peer.load
    if not load:
        return False
    return load.cpu_busy_percent >= BUSY_PERCENT or load.ram_free_bytes < MIN_FREE_RAM_FRACTION * peer.facts.ram_bytes


class NodeOffer(NamedTuple):
    """The resources that a node can offer to a work item, and their cost. The offer with the lowest cost wins."""

    gpus: tuple[str, ...]
    jobs: tuple[Job, ...]
    #: A sort key whose last element is the negated power of the GPUs.
    cost: tuple[int, ...]
    suits: bool = True


#: A function that returns a node's offer for a demand, given the node's current jobs.
type OfferFunction[D] = Callable[[State, D, Peer, Sequence[Job]], NodeOffer | None]
#: A node's sort key: offer cost, negated free slots, failure count and name.
NodeRank = tuple[tuple[int, ...], int, int, str]


def compute_node_sort_key(state: State, peer: Peer, jobs: Sequence[Job], offer: NodeOffer) -> NodeRank:
    failure_count = quarantine.node_failure_count(peer, state.now_ms, state.timing)
    free_slots = peer.facts.cpu_slots - sum(job.needs.cpu_slots for job in jobs)
    return offer.cost, -free_slots, failure_count, peer.peer


def build_node_offer_calculator(
    get_max_jobs: Callable[[str], int],
    get_max_small_board_power: Callable[[], int],
    get_surplus_position: Callable[[str], int],
) -> OfferFunction[NodeRequirements]:
    """Return a function that computes a node's offer for work that has no reservation.

    `get_max_jobs` returns the maximum number of jobs for a GPU name. `get_max_small_board_power` returns the rating
    that divides the GPUs between board sizes, or 0. `get_surplus_position` returns 0 for a node that is needed.
    """

    def compute_offer(state: State, demand: NodeRequirements, peer: Peer, jobs: Sequence[Job]) -> NodeOffer | None:
        needs = demand.needs
        if (
            find_placement_obstacle(peer, demand.work_type, needs, jobs, state.limits, demand.missing_programs)
            is not None
        ):
            return None
        is_loaded = is_overloaded(peer)
        position = get_surplus_position(peer.peer) if demand.is_packed else 0
        if not needs.gpus:
            return NodeOffer((), (), (position, is_loaded, bool(peer.facts.gpus), 0))

        job_counts: dict[str, int] = defaultdict(int)
        for job in jobs:
            for uuid in job.gpus:
                job_counts[uuid] += 1
        free_gpus = list_schedulable_free_gpus(peer, demand.work_type, needs, jobs, state.limits)
        if demand.is_sharing_measured:
            gpu_names = {gpu.uuid: gpu.name for gpu in peer.facts.gpus}
            free_gpus = [uuid for uuid in free_gpus if job_counts[uuid] < get_max_jobs(gpu_names[uuid])]
        if len(free_gpus) < needs.gpus:
            return None

        power = rate_gpus_of_node(peer)
        mismatch = dict.fromkeys(free_gpus, False)
        if demand.has_large_board is not None and (max_power := get_max_small_board_power()):
            mismatch = {uuid: (power[uuid] > max_power) != demand.has_large_board for uuid in free_gpus}
        best_first = sorted(free_gpus, key=lambda uuid: (job_counts[uuid], mismatch[uuid], -power[uuid]))
        gpus = tuple(best_first[: needs.gpus])

        total_jobs = total_mismatch = total_power = 0
        for uuid in gpus:
            total_jobs += job_counts[uuid]
            total_mismatch += mismatch[uuid]
            total_power += power[uuid]
        cost = position, total_jobs, is_loaded, total_mismatch, -total_power
        return NodeOffer(gpus, (), cost, suits=not total_mismatch)

    return compute_offer


def build_placeholder_job(state: State, item: Work, peer: str, gpus: tuple[str, ...]) -> Job:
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

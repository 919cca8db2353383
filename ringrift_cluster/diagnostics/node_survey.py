"""Finds out why each node does not take a work item.

The result for a node depends mostly on the item's work type and node requirements, which many configs have in common.
All such items share one survey, so explaining every config examines each node once per class, not once per config.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import cached_property
from itertools import islice

from msgspec.structs import replace

from executors.text.plurals import format_count
from ringrift_cluster.scheduler.critical_path import is_urgent_work_about_to_be_queued
from ringrift_cluster.scheduler.node_cache import get_node_cache
from ringrift_cluster.scheduler.node_selection import NodeRequirements
from ringrift_cluster.scheduler.placement import plan_scheduling_pass
from ringrift_cluster.scheduler.scheduling_pass import SchedulingPass
from ringrift_cluster.scheduler.shortfalls import Shortfall, find_shortfall
from statemachine.cluster.reliability import is_node_reliable
from statemachine.conditions import Condition, join_clauses
from statemachine.reasons import get_not_ready_code
from statemachine.schema.jobs import LIVE_JOB, Job
from statemachine.schema.peers import Peer, PeerStatus
from statemachine.schema.work import Work
from statemachine.state import State
from statemachine.types import Gpu, Needs, NotReadyCode
from statemachine.work.eligibility import find_node_obstacle, find_placement_obstacle

#: Maximum number of nodes examined per item, and of queues examined per node. Larger sets are sampled evenly.
MAX_SAMPLE_SIZE = 1_000
#: Advice for each node obstacle code whose own message does not include a remedy.
REMEDIES = {
    "draining": "run `ringrift-node nodes undrain {node}` to resume scheduling",
    "held": "run `ringrift-node nodes undrain {node}` to lift the quarantine",
    "peer_suspect": "scheduling resumes when the node sends heartbeats again; if its process has exited, restart it",
    "peer_disconnected": "scheduling resumes when the connection is back; see `ringrift-node cluster voters list`",
    "peer_dead": "restart the node",
    "peer_left": "restart the node",
    "disk": "free disk space on the node",
}
SURPLUS_TEXT = "is surplus, because the other nodes play all the games that training can use"


class SchedulingForecast:
    """The scheduler's next pass. It is computed on first use and is reused even if the state changes later."""

    def __init__(self, state: State) -> None:
        self._state = state

    @cached_property
    def next_pass(self) -> SchedulingPass:
        return plan_scheduling_pass(self._state, everywhere=True)

    @cached_property
    def assignment_by_node(self) -> dict[str, tuple[str, bool]]:
        """The first item that the next pass assigns to each node, and whether that item must wait for running jobs."""
        assignments: dict[str, tuple[str, bool]] = {}
        for work, allocation in self.next_pass.allocations.items():
            for part in allocation.parts:
                assignments.setdefault(part.peer.peer, (work, bool(allocation.jobs)))
        return assignments

    @cached_property
    def expects_urgent_work(self) -> bool:
        return is_urgent_work_about_to_be_queued(self._state)


def find_node_restrictions(state: State, item: Work) -> dict[str, Condition]:
    """Return the nodes that the scheduler keeps an item off, although they may have room for it."""
    nodes = get_node_cache(state)
    surplus_nodes = nodes.list_barred_surplus_nodes(state, item)
    restrictions = {name: Condition("surplus", f"{name} {SURPLUS_TEXT}") for name in surplus_nodes}
    return restrictions | nodes.judge.find_barred_nodes(state, item)


class _CachedByNode[T]:
    """Wraps a function of a node, so that it is called at most once for each node."""

    def __init__(self, compute: Callable[[Peer], T]) -> None:
        self._compute = compute
        self._results: dict[tuple[str, tuple[Gpu, ...]], T] = {}

    def __call__(self, peer: Peer) -> T:
        # For a gang, a node with several GPU models is examined once with the GPUs of each model.
        key = peer.peer, peer.facts.gpus
        if key not in self._results:
            self._results[key] = self._compute(peer)
        return self._results[key]


class NodeSurvey:
    """Examines nodes for the items of one work type and one set of node requirements."""

    def __init__(self, state: State, forecast: SchedulingForecast, work_type: str, demand: NodeRequirements) -> None:
        self._state = state
        self._forecast = forecast
        self._work_type = work_type
        self._demand = demand
        self._allocator = get_node_cache(state).for_work
        self.find_idle_shortfall = _CachedByNode(self._find_idle_shortfall)
        self.is_usable = _CachedByNode(self._is_usable)
        self.is_free_after_next_pass = _CachedByNode(self._is_free_after_next_pass)
        self._find_capacity_obstacle = _CachedByNode(self._examine_capacity)
        self._explain_waiting_for_turn = _CachedByNode(self._examine_next_assignment)

    def has_capacity(self, peer: Peer, jobs: Sequence[Job]) -> bool:
        """Return whether a node could start an item beside the given jobs."""
        return self._allocator.compute_offer(self._state, self._demand, peer, jobs) is not None

    def explain_not_placed(self, peer: Peer, restrictions: Mapping[str, Condition]) -> Condition:
        """Explain why the next scheduling pass does not assign an item to a node."""
        return restrictions.get(peer.peer) or self._find_capacity_obstacle(peer) or self._explain_waiting_for_turn(peer)

    def is_capable(self, peer: Peer) -> bool:
        """Return whether a node could run an item if the node were healthy and had no jobs."""
        needs, missing_programs = self._demand.needs, self._demand.missing_programs
        idle_node = self._copy_node_as_idle(peer)
        return not find_placement_obstacle(idle_node, self._work_type, needs, (), self._state.limits, missing_programs)

    def _find_idle_shortfall(self, peer: Peer) -> Shortfall | None:
        """Return what a node would lack for an item if the node were healthy and had no jobs."""
        needs, missing_programs = self._demand.needs, self._demand.missing_programs
        idle_node = self._copy_node_as_idle(peer)
        return find_shortfall(idle_node, self._work_type, needs, (), self._state.limits, missing_programs)

    def _copy_node_as_idle(self, peer: Peer) -> Peer:
        # Only the disk space that jobs have reserved can be expected to become free.
        reserved_bytes = sum(job.needs.disk_bytes for job in list_active_jobs_on_node(self._state, peer.peer))
        free_bytes = min(peer.facts.disk_free_bytes + reserved_bytes, peer.facts.disk_bytes)
        healthy_node = copy_node_as_healthy(peer)
        return replace(healthy_node, facts=replace(healthy_node.facts, disk_free_bytes=free_bytes))

    def _is_usable(self, peer: Peer) -> bool:
        """Return whether a node in its present health could run an item once its jobs have finished."""
        needs, missing_programs = self._demand.needs, self._demand.missing_programs
        obstacle = find_node_obstacle(peer, self._work_type, needs, (), self._state.limits, missing_programs)
        return obstacle is None and self.find_idle_shortfall(peer) is None

    def _is_free_after_next_pass(self, peer: Peer) -> bool:
        is_schedulable = peer.peer in self._allocator.peers
        return is_schedulable and self.has_capacity(peer, self._allocator.get_node_jobs(peer.peer))

    def _examine_capacity(self, peer: Peer) -> Condition | None:
        if self.has_capacity(peer, list_active_jobs_on_node(self._state, peer.peer)):
            return None
        needs, missing_programs = self._demand.needs, self._demand.missing_programs
        return explain_lack_of_capacity(self._state, peer, self._work_type, needs, missing_programs)

    def _examine_next_assignment(self, peer: Peer) -> Condition:
        name, forecast = peer.peer, self._forecast
        assignment = forecast.assignment_by_node.get(name)
        if (key := forecast.next_pass.awaited_trainers.get(name)) and not self.is_free_after_next_pass(peer):
            return Condition("room_kept", f"{name} keeps room for the next training job of {key}")
        if assignment is None or self.is_free_after_next_pass(peer):
            if forecast.expects_urgent_work:
                return Condition("verdict", "training or a new model's next match is about to be queued and runs first")
            other_items = format_count(len(forecast.next_pass.allocations), "other item is", "other items are")
            return Condition("turn", f"{other_items} scheduled first")
        other_item, is_reserved = assignment
        if is_reserved:
            return Condition("room_kept", f"{name} is reserved for {other_item}")
        return Condition("turn", f"{other_item} is scheduled first and takes the free capacity on {name}")


def explain_lack_of_capacity(
    state: State, peer: Peer, work_type: str, needs: Needs, missing_programs: tuple[str, ...]
) -> Condition:
    """Explain why a node has no capacity for the given resource needs, and suggest a remedy."""
    name, limits = peer.peer, state.limits
    jobs = list_active_jobs_on_node(state, name)
    obstacle: Condition | None = find_shortfall(peer, work_type, needs, jobs, limits, missing_programs)
    if obstacle is None:
        text = f"measurements show that another job on the GPUs of {name} would not increase their throughput"
        obstacle = Condition("sharing", text)
    if find_placement_obstacle(peer, work_type, needs, (), limits, missing_programs) is None:
        return replace(obstacle, remedy=join_clauses(obstacle.remedy, "a job on that node must finish first"))
    return add_node_remedy(obstacle, peer)


def is_job_on_unreachable_node(state: State, job: Job) -> bool:
    """Return whether a job is active only because its lease has outlasted the contact with its node."""
    return job.actual in LIVE_JOB and not job.claim and not is_node_reliable(state.peers[job.peer])


def add_node_remedy(obstacle: Condition, peer: Peer) -> Condition:
    if obstacle.code == "not_ready" and get_not_ready_code(peer) is NotReadyCode.STOPPING:
        # The report outlasts its process, because a successor sends no heartbeat during its check for clones.
        remedy = (
            "if the node was restarted from a copied or moved data directory, it waits up to "
            "`timing.suspect_after_ms` to rule out a clone"
        )
        return Condition(obstacle.code, f"{peer.peer} last reported that {peer.facts.not_ready}", remedy)
    return replace(obstacle, remedy=obstacle.remedy or REMEDIES.get(obstacle.code, "").format(node=peer.peer))


def list_active_jobs_on_node(state: State, node: str) -> list[Job]:
    return [state.jobs[job] for job in state.index.live_jobs_of(node)]


def sample_evenly[T](values: Sequence[T]) -> Iterable[T]:
    """Return all the values, or an evenly spaced sample if there are more than `MAX_SAMPLE_SIZE`."""
    step = max(math.ceil(len(values) / MAX_SAMPLE_SIZE), 1)
    return islice(values, 0, None, step)


def copy_node_as_healthy(peer: Peer) -> Peer:
    """Return a copy of a node as if it were healthy, and no process other than a desktop used its GPUs or disk."""
    gpus = []
    for gpu in peer.facts.gpus:
        # The size of a GPU that the driver has never described is unknown, so its fault is the only explanation.
        fault = "" if gpu.memory_bytes else gpu.fault
        gpus.append(replace(gpu, fault=fault, foreign_bytes=peer.get_gpu_sharing(gpu.uuid).desktop_bytes))
    facts = replace(peer.facts, not_ready="", gpus=tuple(gpus), disk_free_bytes=peer.facts.disk_bytes)
    healthy = replace(peer, left="", status=PeerStatus.ALIVE, draining=False, held_until_ms=0, gpu_drains=())
    return replace(healthy, facts=facts, disconnected=False)

"""Reserves resources for a training job or a large work item until the jobs that occupy them have finished.

A training job reserves the strongest GPU that runs only self-play. No new job is placed on that GPU, and training
starts when the running jobs finish. An overdue training job also accepts a weaker GPU that is free. If no GPU is free,
`preemption` stops the self-play jobs on the reserved GPU. The reservation depends only on the cluster state, and
stopping jobs count as finished, so every pass chooses the same resources until training starts.

The pipeline's training, and a preprocessing step that reads its games, prefer their previous node (see
`training_affinity`). The pipeline's interrupted work of any type is overdue at once (see `interrupted_work`).

Any other work item gets a reservation only when a smaller item is about to overtake it. The item waits for the fewest
jobs, of any type, that free enough capacity. None of these jobs is stopped.

A gang follows the same rules on several nodes. Because it needs all of them at once, more urgent work could take one of
them again and again, so a gang that has waited too long gets its reservation before all other work.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import cache, partial
from itertools import islice
from typing import NamedTuple

from ringrift_cluster.scheduler import gang_selection, training_affinity
from ringrift_cluster.scheduler.critical_path import CriticalPathRank, compute_critical_path_rank
from ringrift_cluster.scheduler.fair_share import FairShareBalance
from ringrift_cluster.scheduler.gpu_performance import rate_gpus_of_node
from ringrift_cluster.scheduler.interrupted_work import is_interrupted, list_interrupted_items
from ringrift_cluster.scheduler.node_selection import Allocation, NodeOffer, NodeOfferCache, build_placeholder_job
from statemachine.commands.origins import Purpose
from statemachine.feature_levels import GANGS
from statemachine.indexes.work import WorkGroup
from statemachine.origins import has_purpose
from statemachine.schema.jobs import Desired, Job
from statemachine.schema.peers import Peer
from statemachine.schema.work import Work
from statemachine.state import State
from statemachine.types import Needs
from statemachine.work import availability
from statemachine.work.eligibility import (
    EXCLUSIVE_TYPES,
    WHOLE_GPU_TYPES,
    asks_for_cores,
    find_item_obstacle,
    find_placement_obstacle,
    find_unavailable_input_obstacle,
    list_schedulable_free_gpus,
    needs_whole_gpu,
)
from statemachine.work.gang_members import gang_network
from statemachine.work.project_versions import programs_missing_on_nodes
from statemachine.work.shared_memory import find_nodes_short_of_shared_memory
from statemachine.work.training_nodes import find_previous_node, get_work_type_that_reads_games

#: Maximum number of pending training items examined per config to find a runnable item.
MAX_EXAMINED = 1_000
#: The work type that can be preempted by training jobs.
PREEMPTIBLE_WORK_TYPE = "selfplay"
#: A gang that has waited this long is served before all other work. A training gang may be served earlier.
GANG_STARVATION_MS = 1_800_000


class ReservationRequirements(NamedTuple):
    """A reservation's requirements on a node, and whether a training job still waits for a stronger GPU."""

    work_type: str
    needs: Needs
    waits: bool
    #: The required programs that are missing on at least one node.
    missing_programs: tuple[str, ...] = ()
    #: If true, the item displaces only self-play jobs, which may be stopped. If false, it waits for jobs of any type.
    preempts: bool = True
    #: Whether the displaced jobs are stopped at once, so that it does not matter which of them would finish first.
    stops_at_once: bool = False
    #: Whether an item that displaces self-play also waits for the jobs of matches, which are never stopped.
    awaits_matches: bool = False


def reserve_resources_for_training(
    state: State, offers: NodeOfferCache[ReservationRequirements], balance: FairShareBalance
) -> list[tuple[Work, Allocation]]:
    """Return each config's first runnable training item and its allocation, until training exceeds its fair share.

    Interrupted items and starving gangs of any work type come first.
    """
    reservations = _reserve_resources_for_interrupted_items(state, offers, balance)
    reservations += _reserve_nodes_for_starving_gangs(state, offers, balance, [item for item, _ in reservations])
    served_queues = {(item.spec.work_type, item.spec.config) for item, _ in reservations}
    is_unavailable = cache(partial(availability.lacks_reliable_copy, state))
    unmet: set[tuple[Needs, tuple[str, ...]]] = set()
    for work_type, config, group in state.index.groups():
        if not _is_training_queue(state, work_type, config) or (work_type, config) in served_queues:
            continue
        # The first item may be blocked for another reason, and must not block the items behind it.
        for _, _, name in islice(group.queue, MAX_EXAMINED):
            item = state.work[name]
            needs = state.resource_needs(item.spec)
            missing_programs = programs_missing_on_nodes(state, item.spec.template, item.spec.config)
            if (needs, missing_programs) in unmet or not item.spec.template:
                continue
            if work_type not in WHOLE_GPU_TYPES and not has_purpose(item, Purpose.TRAINING):
                continue
            if config in state.index.growth_parents:
                is_over_share = balance.is_config_over_share(work_type, config, on_gpu=needs.gpus > 0)
            else:
                is_over_share = balance.is_work_type_over_share(work_type, on_gpu=needs.gpus > 0)
            if is_over_share and compute_critical_path_rank(state, item) is not CriticalPathRank.MODEL:
                continue
            if not _is_ready_to_run(state, item, is_unavailable):
                continue
            # If preemption is disabled, a training job does not wait for a stronger GPU.
            waited_ms = state.now_ms - max(item.created_at_ms, item.ready_at_ms)
            waits = waited_ms < state.timing.yield_after_ms and not is_interrupted(state, item)
            demand = ReservationRequirements(work_type, needs, waits, missing_programs)
            allocation = find_best_reservation(state, offers, demand, item)
            if allocation is None:
                if not find_nodes_short_of_shared_memory(state, item):  # Other items may use those nodes.
                    unmet.add((needs, missing_programs))
                continue
            reservations.append((item, allocation))
            _add_reservation_to_planned_jobs(state, offers, balance, item, allocation)
            break
    return reservations


def _is_training_queue(state: State, work_type: str, key: str) -> bool:
    config = state.config(key)
    return work_type in WHOLE_GPU_TYPES or (config is not None and work_type == get_work_type_that_reads_games(config))


def _is_ready_to_run(state: State, item: Work, lacks_reliable_copy: Callable[[str], bool]) -> bool:
    """Return whether a work item waits for nothing but a node."""
    if find_item_obstacle(state, item, state.now_ms):
        return False
    return not find_unavailable_input_obstacle(item, lacks_reliable_copy)


def find_best_reservation(
    state: State, offers: NodeOfferCache[ReservationRequirements], demand: ReservationRequirements, item: Work
) -> Allocation | None:
    """Return the resources that a work item takes or reserves.

    If a gang must wait for running jobs, no other gang gets a reservation on its network in this pass.
    """
    if demand.needs.nodes == 1:
        allocation = offers.find_best_allocation(state, demand, item)
        if allocation is not None and demand.preempts and has_purpose(item, Purpose.TRAINING):
            return _choose_training_node(state, offers, demand, item, allocation)
        return allocation
    allocation = gang_selection.find_best_gang_allocation(state, offers, demand, item)
    if allocation is not None and allocation.jobs:
        offers.reserved_networks.add(gang_network(allocation.peer))
    return allocation


def _choose_training_node(
    state: State,
    offers: NodeOfferCache[ReservationRequirements],
    demand: ReservationRequirements,
    item: Work,
    best: Allocation,
) -> Allocation:
    """Compare the `best` allocation by rated power with the nodes that were measured as faster, or have the files."""
    config = state.config(item.spec.config)
    if config is None or not _is_training_queue(state, demand.work_type, item.spec.config):
        return best
    previous_node = find_previous_node(state, item.spec.config, config, demand.work_type)
    previous = _find_allocation_on_previous_node(state, offers, demand, item, previous_node) if previous_node else None
    nodes = offers.list_offering_nodes(demand) + ([previous.peer] if previous else [])
    slow_nodes = training_affinity.find_slow_nodes(state, item, nodes)
    is_faster = partial(training_affinity.is_clearly_faster, slow_nodes=slow_nodes)

    def is_soon_enough(allocation: Allocation) -> bool:
        return demand.waits or _count_jobs_to_stop(allocation) <= _count_jobs_to_stop(best)

    if best.peer.peer in slow_nodes:
        other = offers.find_best_allocation(state, demand, item, excluded=slow_nodes)
        is_trusted = other is not None and offers.is_node_trusted(state, other.peer.peer, item)
        if other is not None and is_trusted and is_faster(other, best) and is_soon_enough(other):
            best = other
    if previous is None or is_faster(best, previous) or (previous.jobs and not demand.waits):
        return best
    if is_faster(previous, best) or training_affinity.is_worth_staying(state, item, config, previous, best):
        return previous
    return best


def _count_jobs_to_stop(allocation: Allocation) -> int:
    return sum(job.desired is Desired.RUN for job in allocation.jobs)


def _find_allocation_on_previous_node(
    state: State,
    offers: NodeOfferCache[ReservationRequirements],
    demand: ReservationRequirements,
    item: Work,
    name: str,
) -> Allocation | None:
    if not offers.is_node_trusted(state, name, item):
        return None
    peer, jobs = offers.peers[name], offers.get_node_jobs(name)
    offer = compute_reservation_offer(state, demand, peer, jobs)
    if offer is None:
        # The matches of a new model often take the node that has just trained it.
        offer = compute_reservation_offer(state, demand._replace(awaits_matches=True), peer, jobs)
    if offer is None:
        return None
    return Allocation(peer, offer.gpus, offer.jobs, f"power={-offer.cost[-1]} previous_node=true")


def _add_reservation_to_planned_jobs(
    state: State,
    offers: NodeOfferCache[ReservationRequirements],
    balance: FairShareBalance,
    item: Work,
    allocation: Allocation,
) -> None:
    for part in allocation.parts:
        node = part.peer.peer
        # A gang may wait for hours. Its awaited jobs stay in the plan, so that their resources do not appear free.
        displaced = set() if allocation.gang else {job.job for job in part.jobs}
        planned = build_placeholder_job(state, item, node, part.gpus)
        remaining_jobs = [job for job in offers.get_node_jobs(node) if job.job not in displaced]
        offers.set_planned_jobs(node, [*remaining_jobs, planned])
        balance.charge_job(planned)


def _reserve_resources_for_interrupted_items(
    state: State, offers: NodeOfferCache[ReservationRequirements], balance: FairShareBalance
) -> list[tuple[Work, Allocation]]:
    """Reserve free resources, or else those of self-play. Shares do not apply, since each item has had its turn."""
    reservations = []
    is_unavailable = partial(availability.lacks_reliable_copy, state)
    stops_at_once = state.timing.yield_after_ms > 0
    for item in list_interrupted_items(state):
        spec = item.spec
        if not _is_ready_to_run(state, item, is_unavailable):
            continue
        needs = state.resource_needs(spec)
        missing_programs = programs_missing_on_nodes(state, spec.template, spec.config)
        demand = ReservationRequirements(
            spec.work_type, needs, waits=False, missing_programs=missing_programs, stops_at_once=stops_at_once
        )
        allocation = find_best_reservation(state, offers, demand, item)
        if allocation is not None:
            reservations.append((item, allocation))
            _add_reservation_to_planned_jobs(state, offers, balance, item, allocation)
    return reservations


def _reserve_nodes_for_starving_gangs(
    state: State, offers: NodeOfferCache[ReservationRequirements], balance: FairShareBalance, served_items: list[Work]
) -> list[tuple[Work, Allocation]]:
    """Reserve nodes for the gangs that have waited too long, oldest first. A gang that can never fit gets none."""
    reservations: list[tuple[Work, Allocation]] = []
    served_specs = (item.spec for item in served_items)
    exclusive_queues = {(spec.work_type, spec.config) for spec in served_specs if spec.work_type in EXCLUSIVE_TYPES}
    unmet: set[ReservationRequirements] = set()
    is_unavailable = partial(availability.lacks_reliable_copy, state)
    for item in sorted(_iter_starving_gangs(state), key=lambda item: item.seq):
        spec = item.spec
        needs = state.resource_needs(spec)
        missing_programs = programs_missing_on_nodes(state, spec.template, spec.config)
        demand = ReservationRequirements(
            spec.work_type, needs, waits=False, missing_programs=missing_programs, preempts=False
        )
        if demand in unmet or (spec.work_type, spec.config) in exclusive_queues or item in served_items:
            continue
        # Without this limit, a long queue of gangs would keep all other work off their network.
        is_over_share = balance.are_work_type_and_config_over_share(spec.work_type, spec.config, on_gpu=needs.gpus > 0)
        if is_over_share and compute_critical_path_rank(state, item) is not CriticalPathRank.MODEL:
            continue
        if not _is_ready_to_run(state, item, is_unavailable):
            continue
        allocation = None
        if spec.work_type in WHOLE_GPU_TYPES:
            allocation = find_best_reservation(state, offers, demand._replace(preempts=True), item)
        if allocation is None:
            allocation = find_best_reservation(state, offers, demand, item)
        if allocation is None:
            unmet.add(demand)
            continue
        reservations.append((item, allocation))
        _add_reservation_to_planned_jobs(state, offers, balance, item, allocation)
        if spec.work_type in EXCLUSIVE_TYPES:
            exclusive_queues.add((spec.work_type, spec.config))
    return reservations


def _iter_starving_gangs(state: State) -> Iterator[Work]:
    """Yield the pending gangs that have waited too long. Queues without a gang are not scanned."""
    if not state.cluster.supports(GANGS):
        return
    for _, _, group in state.index.groups():
        if not _has_gang_item(state, group):
            continue
        for _, _, name in islice(group.queue, MAX_EXAMINED):
            item = state.work[name]
            has_waited = state.now_ms - item.ready_at_ms >= GANG_STARVATION_MS or is_overdue(state, item)
            if has_waited and state.resource_needs(item.spec).nodes > 1:
                yield item


def _has_gang_item(state: State, group: WorkGroup) -> bool:
    for template, item_needs in islice(group.pending_by_requirements, MAX_EXAMINED):
        needs = item_needs or state.needs_of_template(template)
        if needs.nodes > 1:
            return True
    return False


def is_overdue(state: State, item: Work) -> bool:
    """Return whether an item may stop self-play: it was interrupted, or is training and has waited too long."""
    max_wait_ms = state.timing.yield_after_ms
    if not max_wait_ms:
        return False
    if is_interrupted(state, item):
        return True
    if item.spec.work_type not in WHOLE_GPU_TYPES:
        return False
    waiting_since_ms = max(item.created_at_ms, item.ready_at_ms)
    return state.now_ms - waiting_since_ms >= max_wait_ms


def needs_more_resources(state: State, large: Work, small: Work) -> bool:
    """Return whether `large` needs more of a shared resource than `small` does, and so could starve behind it."""
    large_needs = state.resource_needs(large.spec)
    small_needs = state.resource_needs(small.spec)
    if large_needs.nodes > small_needs.nodes and bool(large_needs.gpus) == bool(small_needs.gpus):
        return True
    if 0 < small_needs.ram_bytes < large_needs.ram_bytes:
        return True
    if 0 < small_needs.disk_bytes < large_needs.disk_bytes:
        return True
    if not large_needs.gpus and not small_needs.gpus:
        return 0 < small_needs.cpu_slots < large_needs.cpu_slots
    if not large_needs.gpus or not small_needs.gpus:
        # A GPU job never waits for a CPU job, and a CPU job of any size fits into the cores that one GPU job frees.
        return False
    if large_needs.gpus > small_needs.gpus:
        return True
    if needs_whole_gpu(small.spec.work_type, small_needs):
        return False
    return needs_whole_gpu(large.spec.work_type, large_needs) or large_needs.vram_bytes > small_needs.vram_bytes


def compute_reservation_offer(
    state: State, demand: ReservationRequirements, peer: Peer, node_jobs: Sequence[Job]
) -> NodeOffer | None:
    """Return a node's best GPUs and the jobs that must finish first, or None if the item would still not fit."""
    displaceable = []
    remaining = []
    for job in node_jobs:
        # Placeholder jobs have no job ID. They hold resources that this pass has already assigned.
        is_displaceable = is_preemptible(job) if demand.preempts else bool(job.job)
        is_awaited_match = demand.awaits_matches and job.work_type == "evaluation" and bool(job.job)
        if is_displaceable or is_awaited_match:
            displaceable.append(job)
        else:
            remaining.append(job)
    if (
        find_placement_obstacle(peer, demand.work_type, demand.needs, remaining, state.limits, demand.missing_programs)
        is not None
    ):
        return None
    free_gpus = []
    if demand.needs.gpus:
        free_gpus = list_schedulable_free_gpus(peer, demand.work_type, demand.needs, remaining, state.limits)
    if demand.preempts:
        return _compute_offer_with_preemption(state, demand, peer, node_jobs, displaceable, free_gpus)
    return _compute_offer_after_jobs_finish(state, demand, peer, node_jobs, displaceable, free_gpus)


def _compute_offer_after_jobs_finish(
    state: State,
    demand: ReservationRequirements,
    peer: Peer,
    node_jobs: Sequence[Job],
    displaceable: list[Job],
    free_gpus: list[str],
) -> NodeOffer | None:
    """Choose the jobs that a large work item waits for, oldest first. Return None if it need not wait for any job.

    A gang also gets an offer from a free node, because it must hold that node while it waits for the others.

    The cost is the number of these jobs. It can only decrease during a reservation, so the reservation moves only to a
    better allocation.
    """
    work_type, needs, limits = demand.work_type, demand.needs, state.limits
    displaceable = sorted(
        displaceable, key=lambda job: (job.desired is Desired.RUN, job.work_type in WHOLE_GPU_TYPES, job.fence)
    )

    def compute_waiting_cost(jobs: Sequence[Job]) -> tuple[int, ...]:
        training_count = sum(job.work_type in WHOLE_GPU_TYPES for job in jobs)
        newest_fence = max((job.fence for job in jobs), default=0)
        return training_count, len(jobs), newest_fence

    blocking_jobs = {
        uuid: _list_jobs_blocking_gpu(state, demand, peer, node_jobs, displaceable, uuid) for uuid in free_gpus
    }
    best_first = sorted(free_gpus, key=lambda uuid: (compute_waiting_cost(blocking_jobs[uuid]), uuid))
    gpus = tuple(best_first[: needs.gpus])
    awaited_jobs: dict[str, Job] = {}
    for uuid in gpus:
        for job in blocking_jobs[uuid]:
            awaited_jobs[job.job] = job
    while obstacle := find_placement_obstacle(
        peer, work_type, needs, _list_remaining_jobs(node_jobs, awaited_jobs.values()), limits
    ):
        candidates = [job for job in displaceable if job.job not in awaited_jobs]
        resource_users = (job for job in candidates if _job_uses_resource(job, obstacle.code))
        next_job = next(resource_users, candidates[0])
        awaited_jobs[next_job.job] = next_job

    jobs = tuple(awaited_jobs.values())
    if not jobs and needs.nodes == 1:
        return None
    power = rate_gpus_of_node(peer)
    total_power = sum(power[uuid] for uuid in gpus)
    return NodeOffer(gpus, jobs, (*compute_waiting_cost(jobs), -total_power))


def _list_remaining_jobs(node_jobs: Sequence[Job], finished_jobs: Iterable[Job]) -> list[Job]:
    finished_names = {job.job for job in finished_jobs}
    return [job for job in node_jobs if job.job not in finished_names]


def _list_jobs_blocking_gpu(
    state: State, demand: ReservationRequirements, peer: Peer, node_jobs: Sequence[Job], ordered: list[Job], uuid: str
) -> list[Job]:
    """Return the first of the `ordered` jobs on a GPU, as many as must end before the demand fits there."""
    gpu_jobs = [job for job in ordered if uuid in job.gpus]
    if demand.work_type in WHOLE_GPU_TYPES:
        return gpu_jobs
    for count in range(len(gpu_jobs)):
        remaining_jobs = _list_remaining_jobs(node_jobs, gpu_jobs[:count])
        if uuid in list_schedulable_free_gpus(peer, demand.work_type, demand.needs, remaining_jobs, state.limits):
            return gpu_jobs[:count]
    return gpu_jobs


def _job_uses_resource(job: Job, resource: str) -> bool:
    """Return whether a job uses a resource, which is identified by the code of a placement obstacle."""
    needs = job.needs
    amounts = {"slots": 0 if needs.gpus else needs.cpu_slots, "ram": needs.ram_bytes, "disk": needs.disk_bytes}
    amounts["cores"] = amounts["slots"] or asks_for_cores(job.work_type, needs)
    return amounts.get(resource, 1) > 0


def _compute_offer_with_preemption(
    state: State,
    demand: ReservationRequirements,
    peer: Peer,
    node_jobs: Sequence[Job],
    preemptible: list[Job],
    free_gpus: list[str],
) -> NodeOffer | None:
    """Choose the strongest of the `free_gpus` for an item, and the self-play jobs that must finish first."""
    work_type, needs, limits = demand.work_type, demand.needs, state.limits
    power = rate_gpus_of_node(peer)

    def compute_cost(gpu_power: int, jobs: Sequence[Job]) -> tuple[int, ...]:
        """Rank by GPU power, in buckets of a factor of 2, then by the jobs that must finish, preferring older jobs.

        A training job that needs no GPU prefers a node without GPUs.
        """
        stop_count = sum(job.desired is Desired.RUN for job in jobs)
        delays_overdue_training = not demand.waits and stop_count > 0
        power_bucket = gpu_power.bit_length()
        wastes_gpus = bool(peer.facts.gpus) and not needs.gpus
        age_rank = max((job.fence for job in jobs), default=0)
        if demand.stops_at_once:
            # The tie goes to the node that has the most inputs.
            age_rank = bool(jobs)
        return delays_overdue_training, -power_bucket, wastes_gpus, stop_count, age_rank, -gpu_power

    # Displace jobs that are already stopping, then the newest, which lose the least work.
    ordered = sorted(preemptible, key=lambda job: (job.desired is Desired.RUN, -job.fence))
    blocking_jobs = {uuid: _list_jobs_blocking_gpu(state, demand, peer, node_jobs, ordered, uuid) for uuid in free_gpus}
    best_first = sorted(free_gpus, key=lambda uuid: (compute_cost(power[uuid], blocking_jobs[uuid]), uuid))
    gpus = tuple(best_first[: needs.gpus])
    displaced = [job for job in preemptible if any(job in blocking_jobs[uuid] for uuid in gpus)]

    # CPU slots or RAM may also be short.
    candidates = [job for job in ordered if job not in displaced]
    while find_placement_obstacle(peer, work_type, needs, _list_remaining_jobs(node_jobs, displaced), limits):
        displaced.append(candidates.pop(0))
    total_power = sum(power[uuid] for uuid in gpus)
    return NodeOffer(gpus, tuple(displaced), compute_cost(total_power, displaced))


def is_preemptible(job: Job) -> bool:
    return job.work_type == PREEMPTIBLE_WORK_TYPE and not job.claim

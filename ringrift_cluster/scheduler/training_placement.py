"""Reserves resources for a training job or a large work item until the jobs that occupy them have finished.

A training job reserves the strongest GPU that runs only self-play. No new job is placed on that GPU, and training
starts when the running jobs finish. An overdue training job also accepts a weaker GPU that is free. If no GPU is free,
`preemption` stops the self-play jobs on the reserved GPU. The reservation depends only on the cluster state, and
stopping jobs count as finished, so every pass chooses the same resources until training starts.

Any other work item gets a reservation only when a smaller item is about to overtake it. The item waits for the fewest
jobs, of any type, that free enough capacity. None of these jobs is stopped.

A gang follows the same rules on several nodes. Because it needs all of them at once, more urgent work could take one of
them again and again, so a gang that has waited too long gets its reservation before all other work.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from functools import cache, partial
from itertools import islice
from typing import NamedTuple

from ringrift_cluster.scheduler import gang_selection
from ringrift_cluster.scheduler.critical_path import BlockedResult, result_blocked_by
from ringrift_cluster.scheduler.fair_share import FairShareBalance
from ringrift_cluster.scheduler.gpu_performance import node_gpu_ratings
from ringrift_cluster.scheduler.node_selection import Allocation, NodeOffer, OfferCache, placeholder_job
from statemachine.feature_levels import GANGS
from statemachine.schema.jobs import Desired, Job
from statemachine.schema.peers import Peer
from statemachine.schema.work import Work
from statemachine.state import State
from statemachine.types import Needs
from statemachine.work import availability
from statemachine.work.eligibility import (
    EXCLUSIVE_TYPES,
    WHOLE_GPU_TYPES,
    input_obstacle,
    item_obstacle,
    needs_whole_gpu,
    placeable_gpus,
    placement_obstacle,
)
from statemachine.work.gang_members import gang_network
from statemachine.work.project_versions import programs_missing_on_nodes

#: Maximum number of pending training items examined per config to find a runnable item.
MAX_EXAMINED = 1_000
#: The work type that can be preempted by training jobs.
PREEMPTIBLE_WORK_TYPE = "selfplay"
#: A gang that has waited this long is served before all other work. A training gang may be served earlier.
GANG_STARVATION_MS = 1_800_000


class ReservationDemand(NamedTuple):
    """A reservation's requirements on a node, and whether a training job still waits for a stronger GPU."""

    work_type: str
    needs: Needs
    waits: bool
    #: The required programs that are missing on at least one node.
    lacked: tuple[str, ...] = ()
    #: If true, the item displaces only self-play jobs, which may be stopped. If false, it waits for jobs of any type.
    preempts: bool = True


def reserve_training(
    state: State, offers: OfferCache[ReservationDemand], balance: FairShareBalance
) -> list[tuple[Work, Allocation]]:
    """Return each config's first runnable training item and its allocation, until training exceeds its fair share.

    Starving gangs of any work type come first.
    """
    reservations = _reserve_starving_gangs(state, offers, balance)
    served_queues = {(item.spec.work_type, item.spec.config) for item, _ in reservations}
    unserved = cache(partial(availability.is_artifact_unavailable, state))
    unmet: set[tuple[Needs, tuple[str, ...]]] = set()
    for work_type, config, group in state.index.groups():
        if work_type not in WHOLE_GPU_TYPES or (work_type, config) in served_queues:
            continue
        # The first item may be blocked for another reason, and must not block the items behind it.
        for _, _, name in islice(group.queue, MAX_EXAMINED):
            item = state.work[name]
            needs, missing_programs = (
                state.resource_needs(item.spec),
                programs_missing_on_nodes(state, item.spec.template, item.spec.config),
            )
            if (needs, missing_programs) in unmet or not item.spec.template:
                continue
            if (
                balance.is_over(work_type, on_gpu=needs.gpus > 0)
                and result_blocked_by(state, item) is not BlockedResult.MODEL
            ):
                continue
            if item_obstacle(item, state.now_ms, state.work.get, state.index.live) or input_obstacle(item, unserved):
                continue
            # If preemption is disabled, a training job does not wait for a stronger GPU.
            waits = not is_training_overdue(state, item) and state.timing.yield_after_ms > 0
            demand = ReservationDemand(work_type, needs, waits, missing_programs)
            allocation = best_reservation(state, offers, demand, item)
            if allocation is None:
                unmet.add((needs, missing_programs))
                continue
            reservations.append((item, allocation))
            _plan_reservation(state, offers, balance, item, allocation)
            break
    return reservations


def best_reservation(
    state: State, offers: OfferCache[ReservationDemand], demand: ReservationDemand, item: Work
) -> Allocation | None:
    """Return the resources that a work item takes or reserves. A gang that must wait becomes its network's only one."""
    if demand.needs.nodes == 1:
        return offers.best(state, demand, item)
    allocation = gang_selection.best_gang(state, offers, demand, item)
    if allocation is not None and allocation.jobs:
        offers.reserved_networks.add(gang_network(allocation.peer))
    return allocation


def _plan_reservation(
    state: State, offers: OfferCache[ReservationDemand], balance: FairShareBalance, item: Work, allocation: Allocation
) -> None:
    for part in allocation.parts:
        node = part.peer.peer
        # A gang may wait for hours. Its awaited jobs stay in the plan, so that their resources do not appear free.
        displaced = set() if allocation.gang else {job.job for job in part.jobs}
        planned = placeholder_job(state, item, node, part.gpus)
        offers.plan(node, [*(job for job in offers.jobs(node) if job.job not in displaced), planned])
        balance.add(planned)


def _reserve_starving_gangs(
    state: State, offers: OfferCache[ReservationDemand], balance: FairShareBalance
) -> list[tuple[Work, Allocation]]:
    """Reserve nodes for the gangs that have waited too long, oldest first. A gang that can never fit gets none."""
    reservations: list[tuple[Work, Allocation]] = []
    exclusive_queues: set[tuple[str, str]] = set()
    unmet: set[ReservationDemand] = set()
    unserved = partial(availability.is_artifact_unavailable, state)
    for item in sorted(_starving_gangs(state), key=lambda item: item.seq):
        spec, needs = item.spec, state.resource_needs(item.spec)
        is_training = spec.work_type in WHOLE_GPU_TYPES
        lacked = programs_missing_on_nodes(state, spec.template, spec.config)
        demand = ReservationDemand(spec.work_type, needs, waits=False, lacked=lacked, preempts=False)
        if demand in unmet or (spec.work_type, spec.config) in exclusive_queues:
            continue
        # Without this limit, a long queue of gangs would keep all other work off their network.
        is_over_share = balance.is_queue_over(spec.work_type, spec.config, on_gpu=needs.gpus > 0)
        if is_over_share and result_blocked_by(state, item) is not BlockedResult.MODEL:
            continue
        if item_obstacle(item, state.now_ms, state.work.get, state.index.live) or input_obstacle(item, unserved):
            continue
        allocation = best_reservation(state, offers, demand._replace(preempts=True), item) if is_training else None
        allocation = allocation or best_reservation(state, offers, demand, item)
        if allocation is None:
            unmet.add(demand)
            continue
        reservations.append((item, allocation))
        _plan_reservation(state, offers, balance, item, allocation)
        if spec.work_type in EXCLUSIVE_TYPES:
            exclusive_queues.add((spec.work_type, spec.config))
    return reservations


def _starving_gangs(state: State) -> Iterator[Work]:
    """Yield the pending gangs that have waited too long. Queues without a gang are not scanned."""
    if not state.cluster.supports(GANGS):
        return
    for _, _, group in state.index.groups():
        requests = islice(group.asks, MAX_EXAMINED)
        if not any((needs or state.needs_of_template(template)).nodes > 1 for template, needs in requests):
            continue
        for _, _, name in islice(group.queue, MAX_EXAMINED):
            item = state.work[name]
            has_waited = state.now_ms - item.ready_at_ms >= GANG_STARVATION_MS or is_training_overdue(state, item)
            if has_waited and state.resource_needs(item.spec).nodes > 1:
                yield item


def is_training_overdue(state: State, item: Work) -> bool:
    """Return whether a training item has waited longer than `timing.yield_after_ms`. A setting of 0 disables this."""
    max_wait_ms = state.timing.yield_after_ms
    since = max(item.created_at_ms, item.ready_at_ms)
    return bool(max_wait_ms) and item.spec.work_type in WHOLE_GPU_TYPES and state.now_ms - since >= max_wait_ms


def needs_more_resources(state: State, large: Work, small: Work) -> bool:
    """Return whether `large` needs more of a shared resource than `small` does, and so could starve behind it."""
    a, b = state.resource_needs(large.spec), state.resource_needs(small.spec)
    if a.nodes > b.nodes and bool(a.gpus) == bool(b.gpus):
        return True
    if 0 < b.ram_bytes < a.ram_bytes or 0 < b.disk_bytes < a.disk_bytes:
        return True
    if not a.gpus or not b.gpus:
        # GPU jobs do not use CPU slots.
        return a.gpus == b.gpus and 0 < b.cpu_slots < a.cpu_slots
    more_vram = needs_whole_gpu(large.spec.work_type, a) or a.vram_bytes > b.vram_bytes
    return a.gpus > b.gpus or (more_vram and not needs_whole_gpu(small.spec.work_type, b))


def reservation_offer(
    state: State, demand: ReservationDemand, peer: Peer, node_jobs: Sequence[Job]
) -> NodeOffer | None:
    """Return a node's best GPUs and the jobs that must finish first, or None if the item would still not fit."""
    # Placeholder jobs have no job ID. They hold resources that this pass has already assigned.
    is_displaceable = is_preemptible if demand.preempts else lambda job: bool(job.job)
    displaceable = [job for job in node_jobs if is_displaceable(job)]
    remaining = [job for job in node_jobs if not is_displaceable(job)]
    if placement_obstacle(peer, demand.work_type, demand.needs, remaining, state.limits, demand.lacked) is not None:
        return None
    free = placeable_gpus(peer, demand.work_type, demand.needs, remaining, state.limits) if demand.needs.gpus else []
    offer = _preempting_offer if demand.preempts else _offer_after_jobs_finish
    return offer(state, demand, peer, node_jobs, displaceable, free)


def _offer_after_jobs_finish(
    state: State,
    demand: ReservationDemand,
    peer: Peer,
    node_jobs: Sequence[Job],
    displaceable: list[Job],
    free: list[str],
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

    def cost(jobs: Sequence[Job]) -> tuple[int, ...]:
        training_count = sum(job.work_type in WHOLE_GPU_TYPES for job in jobs)
        return training_count, len(jobs), max((job.fence for job in jobs), default=0)

    def without(jobs: Sequence[Job]) -> list[Job]:
        names = {job.job for job in jobs}
        return [job for job in node_jobs if job.job not in names]

    def blocking(uuid: str) -> list[Job]:
        sharers = [job for job in displaceable if uuid in job.gpus]
        prefixes = (sharers[:count] for count in range(len(sharers)))
        sufficient = (
            jobs for jobs in prefixes if uuid in placeable_gpus(peer, work_type, needs, without(jobs), limits)
        )
        return next(sufficient, sharers)

    on_gpu = {uuid: blocking(uuid) for uuid in free}
    gpus = tuple(sorted(free, key=lambda uuid: (cost(on_gpu[uuid]), uuid))[: needs.gpus])
    awaited_jobs = {job.job: job for uuid in gpus for job in on_gpu[uuid]}
    while obstacle := placement_obstacle(peer, work_type, needs, without([*awaited_jobs.values()]), limits):
        remaining = [job for job in displaceable if job.job not in awaited_jobs]
        job = next((job for job in remaining if _job_uses_resource(job, obstacle.code)), remaining[0])
        awaited_jobs[job.job] = job
    jobs = tuple(awaited_jobs.values())
    power = node_gpu_ratings(peer)
    if not jobs and needs.nodes == 1:
        return None
    return NodeOffer(gpus, jobs, (*cost(jobs), -sum(power[uuid] for uuid in gpus)))


def _job_uses_resource(job: Job, resource: str) -> bool:
    """Return whether a job uses a resource, which is identified by the code of a placement obstacle."""
    needs = job.needs
    amounts = {"slots": 0 if needs.gpus else needs.cpu_slots, "ram": needs.ram_bytes, "disk": needs.disk_bytes}
    return amounts.get(resource, 1) > 0


def _preempting_offer(
    state: State,
    demand: ReservationDemand,
    peer: Peer,
    node_jobs: Sequence[Job],
    preemptible: list[Job],
    free: list[str],
) -> NodeOffer | None:
    """Choose the strongest of the `free` GPUs for a training job, and the self-play jobs that must finish first."""
    work_type, needs, waits, limits = demand.work_type, demand.needs, demand.waits, state.limits
    power = node_gpu_ratings(peer)

    def cost(power: int, jobs: Sequence[Job]) -> tuple[int, ...]:
        """Rank by GPU power, in buckets of a factor of 2, then by the jobs that must finish, preferring older jobs.

        A training job that needs no GPU prefers a node without GPUs.
        """
        stops = sum(job.desired is Desired.RUN for job in jobs)
        newest = max((job.fence for job in jobs), default=0)
        wasted = bool(peer.facts.gpus) and not needs.gpus
        return not waits and stops > 0, -power.bit_length(), wasted, stops, newest, -power

    on_gpu = {uuid: [job for job in preemptible if uuid in job.gpus] for uuid in free}
    gpus = tuple(sorted(free, key=lambda uuid: (cost(power[uuid], on_gpu[uuid]), uuid))[: needs.gpus])
    displaced = [job for job in preemptible if set(gpus) & set(job.gpus)]
    # If CPU slots or RAM are also short, displace jobs that are already stopping, then the newest, which lose the least
    # work.
    remaining = sorted(
        (job for job in preemptible if job not in displaced), key=lambda job: (job.desired is Desired.RUN, -job.fence)
    )
    while (
        placement_obstacle(peer, work_type, needs, [job for job in node_jobs if job not in displaced], limits)
        is not None
    ):
        displaced.append(remaining.pop(0))
    return NodeOffer(gpus, tuple(displaced), cost(sum(power[uuid] for uuid in gpus), displaced))


def is_preemptible(job: Job) -> bool:
    return job.work_type == PREEMPTIBLE_WORK_TYPE and not job.claim

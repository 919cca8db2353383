"""Reservations: the room that is kept for a training or a large item until the jobs in it have ended.

A training gets the strongest GPU that holds nothing but selfplay. No new job is placed there, and the training starts
when those that run have ended. Once it has waited too long, it also takes a weaker GPU that is free, and where none is
`placement` stops the selfplay in its room. Which room it gets follows from the state alone, and jobs that are stopping
count as ended, so each pass chooses the same room until the training has started.

Any other item gets a reservation only when a smaller item is about to overtake it. It waits for the fewest jobs that
free enough capacity, of any type, and none of them is stopped.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import cache, partial
from itertools import islice
from typing import NamedTuple

from ringrift_cluster.scheduler.critical_path import Awaited, awaited
from ringrift_cluster.scheduler.fair_share import Balance
from ringrift_cluster.scheduler.gpu_performance import gpu_powers
from ringrift_cluster.scheduler.node_selection import NodeOffer, NodeRoom, Rooms, placeholder_job
from statemachine.schema.jobs import Desired, Job
from statemachine.schema.peers import Peer
from statemachine.schema.work import Work
from statemachine.state import State
from statemachine.types import Needs
from statemachine.work import availability
from statemachine.work.eligibility import (
    WHOLE_GPU_TYPES,
    input_obstacle,
    item_obstacle,
    needs_whole_gpu,
    placeable_gpus,
    placement_obstacle,
)
from statemachine.work.project_versions import lacked_of

#: pending trainings of a config among which one is searched that lacks nothing but room
LOOKED = 1_000
#: the type of work that leaves its GPUs to trainings
PREEMPTED = "selfplay"


class TrainingDemand(NamedTuple):
    """What a reservation needs of a node, and whether a training still waits for a stronger GPU."""

    work_type: str
    needs: Needs
    waits: bool
    #: programs that some node lacks
    lacked: tuple[str, ...] = ()
    #: true: only selfplay gives way, and may be stopped; false: the item waits for jobs of any type
    preempts: bool = True


def training_rooms(state: State, rooms: Rooms[TrainingDemand], balance: Balance) -> list[tuple[Work, NodeRoom]]:
    """The first training of each config that lacks nothing but room, and its room, while trainings have their share."""
    found: list[tuple[Work, NodeRoom]] = []
    unserved = cache(partial(availability.unserved, state))
    unmet: set[tuple[Needs, tuple[str, ...]]] = set()
    for work_type, _, group in state.index.groups():
        if work_type not in WHOLE_GPU_TYPES:
            continue
        # The first one may wait for something else and must not hide the others.
        for _, _, name in islice(group.queue, LOOKED):
            row = state.work[name]
            needs, lacked = state.needs_of(row.spec), lacked_of(state, row.spec.template, row.spec.config)
            if (needs, lacked) in unmet or not row.spec.template:
                continue
            if balance.is_over(work_type, on_gpu=needs.gpus > 0) and awaited(state, row) is not Awaited.MODEL:
                continue
            if item_obstacle(row, state.now_ms, state.work.get, state.index.live) or input_obstacle(row, unserved):
                continue
            # If nothing is ever stopped for it, a training does not wait for a stronger GPU either.
            waits = not overdue(state, row) and state.timing.yield_after_ms > 0
            room = rooms.best(state, TrainingDemand(work_type, needs, waits, lacked), row)
            if room is None:
                unmet.add((needs, lacked))
                continue
            found.append((row, room))
            node = room.peer.peer
            gone = {job.job for job in room.jobs}
            planned = placeholder_job(state, row, node, room.gpus)
            rooms.plan(node, [*(job for job in rooms.jobs(node) if job.job not in gone), planned])
            balance.add(planned)
            break
    return found


def overdue(state: State, row: Work) -> bool:
    """Whether an item is a training that has waited longer than `timing.yield_after_ms` (0: none ever is)."""
    span = state.timing.yield_after_ms
    since = max(row.created_at_ms, row.ready_at_ms)
    return bool(span) and row.spec.work_type in WHOLE_GPU_TYPES and state.now_ms - since >= span


def outsizes(state: State, large: Work, small: Work) -> bool:
    """Check whether an item needs more than another one of a resource that both use, and so could starve behind it."""
    a, b = state.needs_of(large.spec), state.needs_of(small.spec)
    if 0 < b.ram_bytes < a.ram_bytes or 0 < b.disk_bytes < a.disk_bytes:
        return True
    if not a.gpus or not b.gpus:
        # Jobs with GPUs take no CPU slots.
        return a.gpus == b.gpus and 0 < b.cpu_slots < a.cpu_slots
    more_vram = needs_whole_gpu(large.spec.work_type, a) or a.vram_bytes > b.vram_bytes
    return a.gpus > b.gpus or (more_vram and not needs_whole_gpu(small.spec.work_type, b))


def look_for_training(state: State, demand: TrainingDemand, peer: Peer, held: Sequence[Job]) -> NodeOffer | None:
    """Find the best GPUs of a node and the jobs that have to end there; None if that would not be enough."""
    # Placeholders, which have no job ID, are what this pass has already given away.
    gives_way = _is_preemptible if demand.preempts else lambda job: bool(job.job)
    ending = [job for job in held if gives_way(job)]
    stays = [job for job in held if not gives_way(job)]
    if placement_obstacle(peer, demand.work_type, demand.needs, stays, state.limits, demand.lacked) is not None:
        return None
    free = placeable_gpus(peer, demand.work_type, demand.needs, stays, state.limits) if demand.needs.gpus else []
    offer = _preempting_offer if demand.preempts else _waiting_offer
    return offer(state, demand, peer, held, ending, free)


def _waiting_offer(
    state: State, demand: TrainingDemand, peer: Peer, held: Sequence[Job], ending: list[Job], free: list[str]
) -> NodeOffer | None:
    """Choose the jobs that a large item waits for, the oldest first; None if it would wait for no job.

    The cost is their number. It only falls while the room is kept, so the reservation moves only to a better room.
    """
    work_type, needs, limits = demand.work_type, demand.needs, state.limits
    ending = sorted(ending, key=lambda job: (job.desired is Desired.RUN, job.work_type in WHOLE_GPU_TYPES, job.fence))

    def cost(jobs: Sequence[Job]) -> tuple[int, ...]:
        trainings = sum(job.work_type in WHOLE_GPU_TYPES for job in jobs)
        return trainings, len(jobs), max((job.fence for job in jobs), default=0)

    def without(jobs: Sequence[Job]) -> list[Job]:
        names = {job.job for job in jobs}
        return [job for job in held if job.job not in names]

    def blocking(uuid: str) -> list[Job]:
        sharers = [job for job in ending if uuid in job.gpus]
        prefixes = (sharers[:count] for count in range(len(sharers)))
        enough = (jobs for jobs in prefixes if uuid in placeable_gpus(peer, work_type, needs, without(jobs), limits))
        return next(enough, sharers)

    on_gpu = {uuid: blocking(uuid) for uuid in free}
    gpus = tuple(sorted(free, key=lambda uuid: (cost(on_gpu[uuid]), uuid))[: needs.gpus])
    awaited_jobs = {job.job: job for uuid in gpus for job in on_gpu[uuid]}
    while obstacle := placement_obstacle(peer, work_type, needs, without([*awaited_jobs.values()]), limits):
        rest = [job for job in ending if job.job not in awaited_jobs]
        job = next((job for job in rest if _uses(job, obstacle.code)), rest[0])
        awaited_jobs[job.job] = job
    jobs = tuple(awaited_jobs.values())
    power = gpu_powers(peer)
    return NodeOffer(gpus, jobs, (*cost(jobs), -sum(power[uuid] for uuid in gpus))) if jobs else None


def _uses(job: Job, resource: str) -> bool:
    """Check whether a job uses the resource that the code of an obstacle names."""
    needs = job.needs
    amounts = {"slots": 0 if needs.gpus else needs.cpu_slots, "ram": needs.ram_bytes, "disk": needs.disk_bytes}
    return amounts.get(resource, 1) > 0


def _preempting_offer(
    state: State, demand: TrainingDemand, peer: Peer, held: Sequence[Job], preemptible: list[Job], free: list[str]
) -> NodeOffer | None:
    """Choose the strongest of the `free` GPUs for a training, and the selfplay that has to end."""
    work_type, needs, waits, limits = demand.work_type, demand.needs, demand.waits, state.limits
    power = gpu_powers(peer)

    def cost(power: int, jobs: Sequence[Job]) -> tuple[int, ...]:
        """By power, the same up to a factor of two; then by the jobs that have to end, the oldest first.

        One without a GPU goes to a machine that has none.
        """
        stops = sum(job.desired is Desired.RUN for job in jobs)
        newest = max((job.fence for job in jobs), default=0)
        wasted = bool(peer.facts.gpus) and not needs.gpus
        return not waits and stops > 0, -power.bit_length(), wasted, stops, newest, -power

    on_gpu = {uuid: [job for job in preemptible if uuid in job.gpus] for uuid in free}
    gpus = tuple(sorted(free, key=lambda uuid: (cost(power[uuid], on_gpu[uuid]), uuid))[: needs.gpus])
    stop = [job for job in preemptible if set(gpus) & set(job.gpus)]
    # If slots or RAM are short too: jobs that stop anyway, then the youngest, which lose least.
    rest = sorted(
        (job for job in preemptible if job not in stop), key=lambda job: (job.desired is Desired.RUN, -job.fence)
    )
    while placement_obstacle(peer, work_type, needs, [job for job in held if job not in stop], limits) is not None:
        stop.append(rest.pop(0))
    return NodeOffer(gpus, tuple(stop), cost(sum(power[uuid] for uuid in gpus), stop))


def _is_preemptible(job: Job) -> bool:
    return job.work_type == PREEMPTED and not job.claim

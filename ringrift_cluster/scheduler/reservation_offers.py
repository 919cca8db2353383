"""Computes what one node offers to a reservation: its best GPUs, and the jobs that must finish first."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import NamedTuple

from ringrift_cluster.scheduler.gpu_performance import rate_gpus_of_node
from ringrift_cluster.scheduler.node_selection import NodeOffer
from statemachine.commands.work import AddWork
from statemachine.schema.jobs import Desired, Job
from statemachine.schema.peers import Peer
from statemachine.state import State
from statemachine.types import Needs
from statemachine.work.eligibility import (
    WHOLE_GPU_TYPES,
    asks_for_cores,
    find_placement_obstacle,
    list_schedulable_free_gpus,
)
from statemachine.work.project_versions import programs_missing_on_nodes

#: The work type that can be preempted by training jobs.
PREEMPTIBLE_WORK_TYPE = "selfplay"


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


def build_reservation_requirements(
    state: State, spec: AddWork, *, waits: bool = False, preempts: bool = True
) -> ReservationRequirements:
    missing_programs = programs_missing_on_nodes(state, spec.template, spec.config, spec.version)
    return ReservationRequirements(spec.work_type, state.resource_needs(spec), waits, missing_programs, preempts)


def compute_reservation_offer(
    state: State, demand: ReservationRequirements, peer: Peer, node_jobs: Sequence[Job]
) -> NodeOffer | None:
    """Return a node's best GPUs and the jobs that must finish first, or None if the item would still not fit."""
    displaceable = []
    remaining = []
    for job in node_jobs:
        # Placeholder jobs have no job ID. They hold resources that this pass has already assigned.
        is_displaceable = bool(job.job) and (is_preemptible(job) or not demand.preempts)
        is_awaited_match = demand.awaits_matches and job.work_type in ("evaluation", "audit") and bool(job.job)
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

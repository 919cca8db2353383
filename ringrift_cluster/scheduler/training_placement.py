"""Reserves resources for a training job or a large work item until the jobs that occupy them have finished.

A training job reserves the strongest GPU that runs only self-play. No new job is placed on that GPU, and training
starts when the running jobs finish. An overdue training job also accepts a weaker GPU that is free. If no GPU is free,
`preemption` stops the self-play jobs on the reserved GPU. The reservation depends only on the cluster state, and
stopping jobs count as finished, so every pass chooses the same resources until training starts.

The pipeline's training, and a preprocessing step that reads its games, prefer their previous node (see
`training_affinity`). The pipeline's interrupted work of any type is overdue at once (see `interrupted_work`),
and so is an evaluation that must confirm a verdict on another node (see `second_opinions`).
A long training job can be postponed for the share of another config (see `long_training`).

Any other work item gets a reservation only when a smaller item is about to overtake it. The item waits for the fewest
jobs, of any type, that free enough capacity. None of these jobs is stopped.

A gang follows the same rules on several nodes. Because it needs all of them at once, more urgent work could take one of
them again and again, so a gang that has waited too long gets its reservation before all other work.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Container, Iterable, Iterator
from functools import cache, partial
from itertools import islice

from ringrift_cluster.scheduler import gang_selection, training_affinity
from ringrift_cluster.scheduler.critical_path import CriticalPathRank, compute_critical_path_rank
from ringrift_cluster.scheduler.fair_share import FairShareBalance
from ringrift_cluster.scheduler.interrupted_work import is_interrupted, list_interrupted_items
from ringrift_cluster.scheduler.node_judgement import WorkClass, get_work_class
from ringrift_cluster.scheduler.node_selection import Allocation, build_placeholder_job
from ringrift_cluster.scheduler.offer_cache import NodeOfferCache
from ringrift_cluster.scheduler.reservation_offers import ReservationRequirements, build_reservation_requirements
from ringrift_cluster.scheduler.second_opinions import get_doubted_node, list_second_opinion_items
from statemachine.commands.origins import Purpose
from statemachine.evaluation.reviews import find_two_player_test
from statemachine.indexes.work import WorkGroup
from statemachine.origins import has_purpose
from statemachine.schema.work import Work
from statemachine.state import State
from statemachine.types import Needs
from statemachine.work import availability
from statemachine.work.eligibility import (
    EXCLUSIVE_TYPES,
    WHOLE_GPU_TYPES,
    find_item_obstacle,
    find_unavailable_input_obstacle,
    needs_whole_gpu,
)
from statemachine.work.gang_members import gang_network
from statemachine.work.training_nodes import get_work_type_that_reads_games

#: Maximum number of pending training items examined per config to find a runnable item.
MAX_EXAMINED = 1_000
#: A gang that has waited this long is served before all other work. A training gang may be served earlier.
GANG_STARVATION_MS = 1_800_000


def reserve_resources_for_training(
    state: State,
    offers: NodeOfferCache[ReservationRequirements],
    balance: FairShareBalance,
    postponed_configs: Collection[str],
) -> list[tuple[Work, Allocation]]:
    """Reserve for interrupted items and starving gangs of any type, and then for training that is not postponed."""
    reservations = _reserve_resources_for_interrupted_items(state, offers, balance)
    served_items = [item for item, _ in reservations]
    reservations += _reserve_nodes_for_starving_gangs(state, offers, balance, served_items, postponed_configs)
    skipped_queues = {(item.spec.work_type, item.spec.config) for item, _ in reservations}
    skipped_queues.update(("training", key) for key in postponed_configs)
    queues = [
        (work_type, config)
        for work_type, config, group in state.index.groups()
        if len(group.queue) and (work_type, config) not in skipped_queues
    ]
    return reservations + reserve_resources_for_training_queues(state, offers, balance, queues)


def reserve_resources_for_training_queues(
    state: State,
    offers: NodeOfferCache[ReservationRequirements],
    balance: FairShareBalance,
    queues: Iterable[tuple[str, str]],
    owed_configs: Container[str] = (),
) -> list[tuple[Work, Allocation]]:
    """Return each config's first runnable training item and its allocation, until training exceeds its fair share.

    The config that has had the smallest part of its share chooses first. No item waits for a job of `owed_configs`,
    whose next job would take the same place while the rest of the reservation stayed idle.
    """
    reservations = []
    is_unavailable = cache(partial(availability.lacks_reliable_copy, state))
    unmet: set[tuple[Needs, tuple[str, ...]] | WorkClass] = set()
    training_queues = (queue for queue in queues if _is_training_queue(state, *queue))
    for work_type, config in sorted(training_queues, key=lambda queue: balance.get_config_usage_per_weight(queue[1])):
        group = state.index.classes[work_type][config]
        # The first item may be blocked for another reason, and must not block the items behind it.
        for _, _, name in islice(group.queue, MAX_EXAMINED):
            item = state.work[name]
            demand = build_reservation_requirements(state, item.spec)
            needs, missing_programs = demand.needs, demand.missing_programs
            if (needs, missing_programs) in unmet or get_work_class(item.spec) in unmet or not item.spec.template:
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
            waits = waited_ms < state.timing.yield_after_ms and not is_interrupted(item)
            allocation = find_best_reservation(state, offers, demand._replace(waits=waits), item)
            if allocation is None:
                unmet.update(offers.judge.list_refused_scopes(state, item, (needs, missing_programs)))
                continue
            if not any(job.config in owed_configs for job in allocation.jobs):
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
        if allocation is None or not demand.preempts:
            return allocation
        if has_purpose(item, Purpose.TRAINING) and _is_training_queue(state, demand.work_type, item.spec.config):
            return training_affinity.choose_training_node(state, offers, demand, item, allocation)
        return allocation
    allocation = gang_selection.find_best_gang_allocation(state, offers, demand, item)
    if allocation is not None and allocation.jobs:
        offers.reserved_networks.add(gang_network(allocation.peer))
    return allocation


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


def reserve_resources_for_second_opinions(
    state: State, offers: NodeOfferCache[ReservationRequirements], balance: FairShareBalance
) -> list[tuple[Work, Allocation]]:
    """Reserve free resources, or else those of self-play, or else those that other jobs will free first."""
    reservations = []
    for item in list_second_opinion_items(state):
        doubted_node = get_doubted_node(find_two_player_test(state, item.spec.gauntlet))
        for preempts in (True, False):
            allocation = _find_immediate_reservation(state, offers, item, preempts=preempts)
            if allocation is not None and allocation.peer.peer not in doubted_node:
                reservations.append((item, allocation))
                _add_reservation_to_planned_jobs(state, offers, balance, item, allocation)
                break
    return reservations


def _reserve_resources_for_interrupted_items(
    state: State, offers: NodeOfferCache[ReservationRequirements], balance: FairShareBalance
) -> list[tuple[Work, Allocation]]:
    """Reserve free resources, or else those of self-play. Shares do not apply, since each item has had its turn."""
    reservations = []
    second_opinions = list_second_opinion_items(state)
    for item in list_interrupted_items(state):
        if item not in second_opinions and (allocation := _find_immediate_reservation(state, offers, item)):
            reservations.append((item, allocation))
            _add_reservation_to_planned_jobs(state, offers, balance, item, allocation)
    return reservations


def _find_immediate_reservation(
    state: State, offers: NodeOfferCache[ReservationRequirements], item: Work, *, preempts: bool = True
) -> Allocation | None:
    if not item.spec.template or not _is_ready_to_run(state, item, partial(availability.lacks_reliable_copy, state)):
        return None
    demand = build_reservation_requirements(state, item.spec, preempts=preempts)
    demand = demand._replace(stops_at_once=preempts and state.timing.yield_after_ms > 0)
    return find_best_reservation(state, offers, demand, item)


def _reserve_nodes_for_starving_gangs(
    state: State,
    offers: NodeOfferCache[ReservationRequirements],
    balance: FairShareBalance,
    served_items: list[Work],
    postponed_configs: Collection[str],
) -> list[tuple[Work, Allocation]]:
    """Reserve nodes for the gangs that have waited too long, oldest first. A gang that can never fit gets none."""
    reservations: list[tuple[Work, Allocation]] = []
    served_specs = (item.spec for item in served_items)
    exclusive_queues = {(spec.work_type, spec.config) for spec in served_specs if spec.work_type in EXCLUSIVE_TYPES}
    exclusive_queues.update(("training", key) for key in postponed_configs)
    unmet: set[ReservationRequirements | WorkClass] = set()
    is_unavailable = partial(availability.lacks_reliable_copy, state)
    for item in sorted(_iter_starving_gangs(state), key=lambda item: item.seq):
        spec = item.spec
        demand = build_reservation_requirements(state, spec, preempts=False)
        if demand in unmet or get_work_class(spec) in unmet:
            continue
        if (spec.work_type, spec.config) in exclusive_queues or item in served_items:
            continue
        # Without this limit, a long queue of gangs would keep all other work off their network.
        is_over_share = balance.are_work_type_and_config_over_share(
            spec.work_type, spec.config, on_gpu=demand.needs.gpus > 0
        )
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
            unmet.update(offers.judge.list_refused_scopes(state, item, demand))
            continue
        reservations.append((item, allocation))
        _add_reservation_to_planned_jobs(state, offers, balance, item, allocation)
        if spec.work_type in EXCLUSIVE_TYPES:
            exclusive_queues.add((spec.work_type, spec.config))
    return reservations


def _iter_starving_gangs(state: State) -> Iterator[Work]:
    """Yield the pending gangs that have waited too long. Queues without a gang are not scanned."""
    for _, _, group in state.index.groups():
        if not _has_gang_item(state, group):
            continue
        for _, _, name in islice(group.queue, MAX_EXAMINED):
            item = state.work[name]
            has_waited = state.now_ms - item.ready_at_ms >= GANG_STARVATION_MS or is_overdue(state, item)
            if has_waited and state.resource_needs(item.spec).nodes > 1:
                yield item


def _has_gang_item(state: State, group: WorkGroup) -> bool:
    for template, item_needs, _ in islice(group.pending_by_requirements, MAX_EXAMINED):
        needs = item_needs or state.needs_of_template(template)
        if needs.nodes > 1:
            return True
    return False


def is_overdue(state: State, item: Work) -> bool:
    """Return whether an item may stop self-play: it was interrupted, or is training and has waited too long."""
    max_wait_ms = state.timing.yield_after_ms
    if not max_wait_ms:
        return False
    if is_interrupted(item):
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

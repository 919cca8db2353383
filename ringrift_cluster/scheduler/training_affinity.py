"""Decides whether the pipeline's training stays on its previous node, which has the training window.

Another node is clearly better if it is much faster, or if waiting would cost more than downloading the files.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from functools import partial

from ringrift_cluster.scheduler.gpu_performance import rate_gpus_of_node
from ringrift_cluster.scheduler.node_selection import Allocation
from ringrift_cluster.scheduler.offer_cache import NodeOfferCache
from ringrift_cluster.scheduler.reservation_offers import ReservationRequirements, compute_reservation_offer
from statemachine.accounting.durations import estimate_duration, get_selfplay_fixed_ms
from statemachine.accounting.speed_groups import find_own_group
from statemachine.accounting.speeds import CPU_DEVICE
from statemachine.schema.jobs import Desired, Job
from statemachine.schema.peers import Peer
from statemachine.schema.work import Work, WorkStatus
from statemachine.settings.game_configs import GameConfig
from statemachine.state import State
from statemachine.work.training_nodes import find_previous_node

#: A GPU is clearly stronger than another if its rating is higher by this factor.
MIN_POWER_RATIO = 1.5
#: The same for the speed of self-play, which is noisy, and only an indication of the speed of training.
MIN_SPEED_RATIO = 3
#: The assumed speed of a download, 25 MB/s.
DOWNLOAD_BYTES_PER_MS = 25_000


def choose_training_node(
    state: State,
    offers: NodeOfferCache[ReservationRequirements],
    demand: ReservationRequirements,
    item: Work,
    best: Allocation,
) -> Allocation:
    """Compare the `best` allocation by rated power with the nodes that were measured as faster, or have the files."""
    config = state.config(item.spec.config)
    if config is None:
        return best
    previous_node = find_previous_node(state, item.spec.config, config, demand.work_type)
    previous = _find_allocation_on_previous_node(state, offers, demand, item, previous_node) if previous_node else None
    nodes = offers.list_offering_nodes(demand) + ([previous.peer] if previous else [])
    slow_nodes = find_slow_nodes(state, item, nodes)
    is_faster = partial(is_clearly_faster, slow_nodes=slow_nodes)

    def is_soon_enough(allocation: Allocation) -> bool:
        return demand.waits or _count_jobs_to_stop(allocation) <= _count_jobs_to_stop(best)

    if best.peer.peer in slow_nodes:
        other = offers.find_best_allocation(state, demand, item, excluded=slow_nodes)
        is_trusted = other is not None and offers.judge.is_node_usable(state, other.peer.peer, item)
        if other is not None and is_trusted and is_faster(other, best) and is_soon_enough(other):
            best = other
    if previous is None or is_faster(best, previous) or (previous.jobs and not demand.waits):
        return best
    if is_faster(previous, best) or is_worth_staying(state, item, config, previous, best):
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
    if name not in offers.peers or not offers.judge.is_node_usable(state, name, item):
        return None
    peer, jobs = offers.peers[name], offers.get_node_jobs(name)
    offer = compute_reservation_offer(state, demand, peer, jobs)
    if offer is None:
        # The matches of a new model often take the node that has just trained it.
        offer = compute_reservation_offer(state, demand._replace(awaits_matches=True), peer, jobs)
    if offer is None:
        return None
    return Allocation(peer, offer.gpus, offer.jobs, f"power={-offer.cost[-1]} previous_node=true")


def find_slow_nodes(state: State, item: Work, nodes: Iterable[Peer]) -> set[str]:
    """Return the nodes that play a config's games much more slowly than another of `nodes` with the same hardware."""
    row = state.timings.get(item.spec.config)
    if row is None or len(row.selfplay) < 2:
        return set()
    fixed_ms = get_selfplay_fixed_ms(row)
    estimates = {group: estimate_duration(timing, fixed_ms) for group, timing in row.selfplay.items()}
    needs_gpus = state.resource_needs(item.spec).gpus > 0
    speeds_by_hardware: dict[tuple[str, str], dict[str, float]] = {}
    for node in nodes:
        gpu_name = node.facts.gpus[0].name if node.facts.gpus else ""
        device = gpu_name if find_own_group(row, gpu_name, node.peer) else CPU_DEVICE
        if group := find_own_group(row, device, node.peer):
            speeds = speeds_by_hardware.setdefault((device, gpu_name if needs_gpus else ""), {})
            speeds[node.peer] = estimates[group].size / estimates[group].work_ms
    slow_nodes: set[str] = set()
    for speeds in speeds_by_hardware.values():
        min_speed = max(speeds.values()) / MIN_SPEED_RATIO
        slow_nodes.update(name for name, speed in speeds.items() if speed < min_speed)
    return slow_nodes


def is_clearly_faster(allocation: Allocation, other: Allocation, slow_nodes: set[str]) -> bool:
    power, other_power = _sum_gpu_power(allocation), _sum_gpu_power(other)
    if max(power, other_power) > MIN_POWER_RATIO * min(power, other_power):
        return power > other_power
    return other.peer.peer in slow_nodes and allocation.peer.peer not in slow_nodes


def _sum_gpu_power(allocation: Allocation) -> int:
    power = rate_gpus_of_node(allocation.peer)
    return sum(power[uuid] for uuid in allocation.gpus)


def is_worth_staying(state: State, item: Work, config: GameConfig, previous: Allocation, other: Allocation) -> bool:
    """Return whether an item should take or await its previous node, instead of another node of similar speed."""
    if not previous.gpus and previous.peer.facts.gpus and not other.peer.facts.gpus:
        return False  # The cores beside a GPU are needed to keep that GPU busy.
    if not previous.jobs:
        return True
    wait_ms = _estimate_wait_ms(state, previous)
    waited_ms = state.now_ms - max(item.created_at_ms, item.ready_at_ms)
    if waited_ms + wait_ms >= state.timing.yield_after_ms:
        return False
    has_queued_selfplay = state.index.count_open_items("selfplay", item.spec.config, WorkStatus.PENDING) > 0
    if config.training.is_independent and has_queued_selfplay:
        return True  # The other node plays games in the meantime.
    other_delay_ms = _estimate_wait_ms(state, other) + _estimate_download_ms(state, item, other.peer)
    return wait_ms + _estimate_download_ms(state, item, previous.peer) < other_delay_ms


def _estimate_wait_ms(state: State, allocation: Allocation) -> int:
    jobs: Sequence[Job] = allocation.jobs
    if not allocation.gpus:
        # CPU slots are interchangeable, so the item gets those of the jobs that end first.
        jobs = [state.jobs[name] for name in state.index.live_jobs_of(allocation.peer.peer)]
    remaining_ms = sorted(_estimate_remaining_ms(state, job) for job in jobs)
    return max(remaining_ms[: len(allocation.jobs)], default=0)


def _estimate_remaining_ms(state: State, job: Job) -> int:
    """A job that is late, or has no planned duration, is assumed to need that extra time once more."""
    config = state.config(job.config)
    planned_ms = config.selfplay.job_ms if config is not None and job.work_type == "selfplay" else 0
    return abs(job.granted_at_ms + planned_ms - state.now_ms)


def _estimate_download_ms(state: State, item: Work, node: Peer) -> int:
    files = (state.artifacts[digest] for digest in item.reads if digest in state.artifacts)
    return sum(file.size_bytes for file in files if node.peer not in file.holders) // DOWNLOAD_BYTES_PER_MS

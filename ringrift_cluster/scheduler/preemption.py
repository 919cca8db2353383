"""Preemption: stops self-play jobs on the resources that are reserved for work that must not wait."""

from __future__ import annotations

from ringrift_cluster.scheduler.interrupted_work import is_interrupted, list_interrupted_items
from ringrift_cluster.scheduler.long_training import find_postponed_training
from ringrift_cluster.scheduler.node_cache import get_node_cache
from ringrift_cluster.scheduler.reservation_offers import is_preemptible
from ringrift_cluster.scheduler.second_opinions import list_second_opinion_items
from ringrift_cluster.scheduler.training_placement import (
    is_overdue,
    reserve_resources_for_second_opinions,
    reserve_resources_for_training,
)
from statemachine.commands import Command
from statemachine.commands.jobs import StopJob
from statemachine.schema.jobs import Desired, Job
from statemachine.state import State
from statemachine.work.eligibility import WHOLE_GPU_TYPES


def preempt_selfplay(state: State) -> list[Command]:
    """Stop self-play jobs for second opinions, for the pipeline's interrupted work, and for overdue training."""
    if not state.timing.yield_after_ms:
        return []
    if not (_has_overdue_training(state) or list_interrupted_items(state) or list_second_opinion_items(state)):
        return []
    nodes = get_node_cache(state)
    nodes.refresh(state)
    balance = nodes.build_fair_share_balance(state)
    commands: list[Command] = []
    for item, allocation in reserve_resources_for_second_opinions(state, nodes.for_reservations, balance):
        commands += _stop_jobs(allocation.jobs, f"{item.work}, which must confirm the games of another node")
    postponed_configs = find_postponed_training(state, nodes)
    for item, allocation in reserve_resources_for_training(state, nodes.for_reservations, balance, postponed_configs):
        if is_overdue(state, item):
            cause = "continues interrupted work" if is_interrupted(item) else "has waited too long"
            commands += _stop_jobs(allocation.jobs, f"{item.work}, which {cause}")
    return commands


def _stop_jobs(jobs: tuple[Job, ...], beneficiary: str) -> list[Command]:
    # An item that also waits for other jobs could not start, so stopping self-play would only waste its work.
    if not all(map(is_preemptible, jobs)):
        return []
    reason = f"preempted by {beneficiary}"[:256]
    return [StopJob(job=job.job, fence=job.fence, reason=reason) for job in jobs if job.desired is Desired.RUN]


def _has_overdue_training(state: State) -> bool:
    for work_type in WHOLE_GPU_TYPES:
        for group in state.index.classes.get(work_type, {}).values():
            if any(is_overdue(state, state.work[name]) for _, _, name in group.queue):
                return True
    return False

"""Preemption: stops self-play jobs on the resources that are reserved for overdue training or interrupted work."""

from __future__ import annotations

from ringrift_cluster.scheduler.interrupted_work import is_interrupted, list_interrupted_items
from ringrift_cluster.scheduler.long_training import find_postponed_training
from ringrift_cluster.scheduler.node_cache import get_node_cache
from ringrift_cluster.scheduler.reservation_offers import is_preemptible
from ringrift_cluster.scheduler.training_placement import is_overdue, reserve_resources_for_training
from statemachine.commands import Command
from statemachine.commands.jobs import StopJob
from statemachine.schema.jobs import Desired
from statemachine.state import State
from statemachine.work.eligibility import WHOLE_GPU_TYPES


def preempt_selfplay(state: State) -> list[Command]:
    """Stop self-play jobs for training that has waited too long, and for the pipeline's interrupted work."""
    if not _has_overdue_training(state) and not list_interrupted_items(state):
        return []
    nodes = get_node_cache(state)
    nodes.refresh(state)
    balance = nodes.build_fair_share_balance(state)
    commands: list[Command] = []
    postponed_configs = find_postponed_training(state, nodes)
    for item, allocation in reserve_resources_for_training(state, nodes.for_reservations, balance, postponed_configs):
        if not is_overdue(state, item):
            continue
        # A gang that also waits for other jobs could not start, so stopping self-play would only waste its work.
        if not all(map(is_preemptible, allocation.jobs)):
            continue
        cause = "continues interrupted work" if is_interrupted(item) else "has waited too long"
        reason = f"preempted by {item.work}, which {cause}"[:256]
        commands += [
            StopJob(job=job.job, fence=job.fence, reason=reason)
            for job in allocation.jobs
            if job.desired is Desired.RUN
        ]
    return commands


def _has_overdue_training(state: State) -> bool:
    for work_type in WHOLE_GPU_TYPES:
        for group in state.index.classes.get(work_type, {}).values():
            if any(is_overdue(state, state.work[name]) for _, _, name in group.queue):
                return True
    return False

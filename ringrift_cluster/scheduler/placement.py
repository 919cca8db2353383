"""Assigns pending work items to nodes, most urgent item first.

There is one queue for each (work type, config) pair, ordered by priority and then by age. A scheduling pass first
serves the tests that wait for a second opinion and the commands of `run` that outrank the pipeline, and reserves
resources for interrupted work and for training. It then repeatedly takes the most urgent of the queues' first items.
Items on the critical path come first (see `critical_path`), then items within their fair share (see `fair_share`). Ties
are broken by priority, and then by the lowest usage relative to the share. Postponed training is served between these
two groups (see `long_training`).

To prevent starvation, about one pass in five moves the oldest long-waiting item of each queue to its head, unless the
current head blocks a gating decision or the next model. If the queue has no job, that item also overtakes the other
queues (see `aging`). A large item that does not fit gets a reservation before a smaller item is placed, so that it is
not overtaken indefinitely. If a training job has waited too long, the self-play jobs on its reserved resources are
stopped, and their results so far are kept.

`node_selection` chooses the node and GPUs, except for training jobs, which use `training_placement`. `gang_selection`
combines the nodes of an item that needs several. The state machine validates each placement again when it is applied.
"""

from __future__ import annotations

from typing import NamedTuple

from ringrift_cluster.scheduler.critical_path import CriticalPathRank, is_urgent_work_about_to_be_queued
from ringrift_cluster.scheduler.line_sharing import share_jobs_among_lines
from ringrift_cluster.scheduler.node_selection import (
    Allocation,
)
from ringrift_cluster.scheduler.queue_order import QueueHeads
from ringrift_cluster.scheduler.queue_scan import QueueScan, split_scan_budget_among_queues
from ringrift_cluster.scheduler.scheduling_pass import SchedulingPass
from statemachine.commands import Command
from statemachine.indexes.work import WorkGroup
from statemachine.schema.work import Work
from statemachine.state import State

#: Maximum number of placements in one pass.
MAX_PLACEMENTS = 128
#: Maximum number of pending items examined in one pass. It is split so that one long queue cannot use all of it.
MAX_EXAMINED = 4_096
#: Maximum number of items deferred while searching for an item whose board size suits the free GPU.
MAX_DEFERRED = 16


def place_work(state: State) -> list[Command]:
    """Assign pending work items to the nodes that have capacity for them now.

    This runs on the consensus thread, so its cost must not grow with the queue length. It examines a bounded prefix of
    each queue, tries each unsatisfiable demand once, and re-evaluates only the nodes that have changed.
    """
    if not any(_has_pending_item_with_template(group) for _, _, group in state.index.groups()):
        return []
    return share_jobs_among_lines(state, plan_scheduling_pass(state).commands)


def _has_pending_item_with_template(group: WorkGroup) -> bool:
    """Return whether a queue has an item for the cluster's own nodes. External workers claim the other items."""
    return any(template for template, _, _ in group.pending_by_requirements)


def plan_scheduling_pass(state: State, *, everywhere: bool = False) -> SchedulingPass:
    """Compute one scheduling pass without applying it. The caller must check that the cluster is not paused.

    `everywhere` removes the limit on the number of nodes that are re-evaluated, which is slow in a large cluster.
    """
    plan = SchedulingPass(state, MAX_PLACEMENTS, everywhere=everywhere)
    groups = [group for group in state.index.groups() if _has_pending_item_with_template(group[2])]
    scan_limits = split_scan_budget_among_queues([len(group.queue) for _, _, group in groups], MAX_EXAMINED)
    queues = [
        QueueScan(plan, *group, limit).iter_items_in_placement_order()
        for group, limit in zip(groups, scan_limits, strict=True)
    ]
    heads = QueueHeads(plan.balance)

    def advance_queue(queue_index: int) -> None:
        """Add a queue's next runnable item, if any, to the queue heads."""
        item = next(queues[queue_index], None)
        if item is not None:
            heads.add_head(queue_index, item, on_gpu=plan.needs_gpu(item))

    for queue_index in range(len(queues)):
        advance_queue(queue_index)
    is_training_waiting = bool(plan.postponed_training) and not is_urgent_work_about_to_be_queued(state)
    while len(plan.commands) < MAX_PLACEMENTS:
        candidate = _pop_next_candidate(plan, heads)
        if is_training_waiting and (candidate is None or not _precedes_postponed_training(plan, candidate.item)):
            is_training_waiting = False
            plan.place_postponed_training(MAX_PLACEMENTS)
            if candidate is not None:
                heads.add_head(candidate.queue_index, candidate.item, on_gpu=plan.needs_gpu(candidate.item))
            continue
        if candidate is None:
            break
        queue_index, item, allocation = candidate
        if item.work in plan.served_first:
            advance_queue(queue_index)
            continue
        if allocation is not None and plan.reserve_for_blocked_items(item):
            allocation = plan.find_best_allocation(item)
        if allocation is not None:
            for job in plan.place_or_reserve(item, allocation):
                plan.balance.charge_job(job)
        else:
            plan.record_blocked_item(item)
        advance_queue(queue_index)
    return plan


def _precedes_postponed_training(plan: SchedulingPass, item: Work) -> bool:
    """A verdict or a next model does, but an item that has only waited for long does not."""
    urgency = plan.balance.get_urgency_ignoring_shares(item)
    return urgency.critical_rank is CriticalPathRank.VERDICT or urgency.blocked_result <= CriticalPathRank.MODEL


class _PlacementCandidate(NamedTuple):
    """The item at the head of a queue and its best allocation, which is None if the item cannot be placed now."""

    queue_index: int
    item: Work
    allocation: Allocation | None


def _pop_next_candidate(plan: SchedulingPass, heads: QueueHeads) -> _PlacementCandidate | None:
    """Remove and return the next item to place, or None if the pass is finished.

    If the free GPU is a poor match for the board size of the most urgent item, prefer an equally urgent item that the
    GPU suits.
    """

    def pop_head() -> _PlacementCandidate | None:
        head = heads.pop_most_urgent()
        if head is None:
            return None
        queue_index, item = head
        allocation = plan.find_best_allocation(item) if plan.is_runnable(item) else None
        return _PlacementCandidate(queue_index, item, allocation)

    deferred: list[_PlacementCandidate] = []
    candidate = pop_head()
    while candidate is not None and plan.should_leave_gpu_to_better_suited_item(candidate.item, candidate.allocation):
        deferred.append(candidate)
        candidate = pop_head()
        if candidate is not None:
            if len(deferred) <= MAX_DEFERRED and plan.may_place_item_ahead_of(candidate.item, deferred[0].item):
                continue
            deferred.append(candidate)
        # There is no better match. Use the most urgent item, so that the GPU does not stay idle.
        candidate = deferred.pop(0)
        break
    for queue_index, item, _ in deferred:
        heads.add_head(queue_index, item, on_gpu=plan.needs_gpu(item))
    return candidate

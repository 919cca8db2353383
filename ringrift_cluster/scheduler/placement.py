"""Assigns pending work items to nodes, most urgent item first.

There is one queue for each (work type, config) pair, ordered by priority and then by age. A scheduling pass first
places the commands of `run` that outrank the pipeline, and reserves resources for interrupted work and for training.
It then repeatedly takes the most urgent of the items at the heads of the queues.
Items on the critical path come first (see `critical_path`), then items within their fair share (see `fair_share`). Ties
are broken by priority, and then by the lowest usage relative to the share.

To prevent starvation, about one pass in five moves the oldest long-waiting item of each queue to its head, unless the
current head blocks a gating decision or the next model. If the queue has no job, that item also overtakes the other
queues (see `aging`). A large item that does not fit gets a reservation before a smaller item is placed, so that it is
not overtaken indefinitely. If a training job has waited too long, the self-play jobs on its reserved resources are
stopped, and their results so far are kept.

`node_selection` chooses the node and GPUs, except for training jobs, which use `training_placement`. `gang_selection`
combines the nodes of an item that needs several. The state machine validates each placement again when it is applied.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from functools import cache, partial
from itertools import chain, islice
from operator import itemgetter
from typing import NamedTuple

from msgspec.structs import replace

from ringrift_cluster.scheduler import gang_selection
from ringrift_cluster.scheduler.aging import AGING_PERIOD, STARVATION_THRESHOLD_MS, is_aging_pass
from ringrift_cluster.scheduler.critical_path import CriticalPathRank, compute_critical_path_rank
from ringrift_cluster.scheduler.node_cache import get_node_cache
from ringrift_cluster.scheduler.node_selection import (
    Allocation,
    NodeRequirements,
    build_node_requirements,
    build_placeholder_job,
)
from ringrift_cluster.scheduler.queue_order import QueueHeads
from ringrift_cluster.scheduler.reservation_offers import ReservationRequirements
from ringrift_cluster.scheduler.surplus import is_packed_item
from ringrift_cluster.scheduler.training_placement import (
    find_best_reservation,
    needs_more_resources,
    reserve_resources_for_training,
)
from ringrift_cluster.scheduler.training_room import list_room_for_next_training, may_keep_room
from statemachine.commands import Command
from statemachine.indexes.work import WorkGroup
from statemachine.schema.jobs import Job
from statemachine.schema.work import COMMAND_WORK_TYPE, Work
from statemachine.settings.game_configs import GameConfig
from statemachine.state import State
from statemachine.types import Needs
from statemachine.work import availability
from statemachine.work.eligibility import EXCLUSIVE_TYPES, find_item_obstacle, find_unavailable_input_obstacle
from statemachine.work.project_versions import programs_missing_on_nodes

#: Maximum number of placements in one pass.
MAX_PLACEMENTS = 128
#: Maximum number of pending items examined in one pass. It is split so that one long queue cannot use all of it.
MAX_EXAMINED = 4_096
#: Maximum number of items deferred while searching for an item whose board size suits the free GPU.
MAX_DEFERRED = 16
#: Maximum number of blocked items that one pass tracks, and maximum number of reservations that it attempts for them.
MAX_BLOCKED, MAX_RESERVATIONS = 256, 16


def place_work(state: State) -> list[Command]:
    """Assign pending work items to the nodes that have capacity for them now.

    This runs on the consensus thread, so its cost must not grow with the queue length. It examines a bounded prefix of
    each queue, tries each unsatisfiable demand once, and re-evaluates only the nodes that have changed.
    """
    if not any(_has_pending_item_with_template(group) for _, _, group in state.index.groups()):
        return []
    return plan_scheduling_pass(state).commands


def _has_pending_item_with_template(group: WorkGroup) -> bool:
    """Return whether a queue has an item for the cluster's own nodes. External workers claim the other items."""
    return any(template for template, _ in group.pending_by_requirements)


def plan_scheduling_pass(state: State, *, everywhere: bool = False) -> SchedulingPass:
    """Compute one scheduling pass without applying it. The caller must check that the cluster is not paused.

    `everywhere` removes the limit on the number of nodes that are re-evaluated, which is slow in a large cluster.
    """
    plan = SchedulingPass(state, everywhere=everywhere)
    groups = [group for group in state.index.groups() if _has_pending_item_with_template(group[2])]
    scan_limits = split_scan_budget_among_queues([len(group.queue) for _, _, group in groups], MAX_EXAMINED)
    queues = [
        _QueueScan(plan, *group, limit).iter_items_in_placement_order()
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
    while len(plan.commands) < MAX_PLACEMENTS:
        candidate = _pop_next_candidate(plan, heads)
        if candidate is None:
            break
        queue_index, item, allocation = candidate
        if allocation is not None and plan.reserve_for_blocked_items(item):
            allocation = plan.find_best_allocation(item)
        if allocation is not None:
            for job in plan.place_or_reserve(item, allocation):
                plan.balance.charge_job(job)
        else:
            plan.record_blocked_item(item)
        advance_queue(queue_index)
    return plan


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


class SchedulingPass:
    """The working state and the decisions of one scheduling pass."""

    def __init__(self, state: State, *, everywhere: bool) -> None:
        self.state = state
        self.commands: list[Command] = []
        #: The allocation of each item, in assignment order. If jobs must finish first, the allocation is a reservation.
        self.allocations: dict[str, Allocation] = {}
        nodes = get_node_cache(state)
        nodes.refresh(state, everywhere=everywhere)
        self.balance = nodes.build_fair_share_balance(state)
        self._nodes = nodes
        self.surplus = nodes.get_surplus(state)
        self._offers = nodes.for_work
        self._reservation_offers = nodes.for_reservations
        #: The items that did not fit on any node, most urgent first.
        self._blocked_items: list[Work] = []
        self._reservation_attempts = 0
        self._live_job_counts: Counter[tuple[str, str]] = Counter()
        for work_type, config, group in state.index.groups():
            self._live_job_counts[work_type, config] = group.live
        #: The demands that no node can currently satisfy.
        self.unmet: set[NodeRequirements] = set()
        self.is_aging_pass = is_aging_pass(state)
        # A reservation must last until jobs finish, so large items age during a time period instead of a single pass.
        period_number = state.now_ms // STARVATION_THRESHOLD_MS
        self.is_large_aging_period = period_number % AGING_PERIOD == AGING_PERIOD - 1
        self.lacks_reliable_copy = cache(partial(availability.lacks_reliable_copy, state))
        self._place_urgent_commands()
        for training, allocation in reserve_resources_for_training(state, nodes.for_reservations, self.balance):
            # If jobs must finish first, the resources that they free are not assigned to other items.
            self.place_or_reserve(training, allocation)
        #: The config for whose next training job a node keeps room.
        self.awaited_trainers: dict[str, str] = {}
        for key, settings in state.configs().items():
            self._keep_room_for_training(key, settings)
        #: The items that were served before the queues are scanned.
        self.served_first = set(self.allocations)

    def _keep_room_for_training(self, key: str, config: GameConfig) -> None:
        has_surplus = bool(self.surplus.machine_counts.get(key))
        room = list_room_for_next_training(self.state, key, config, has_surplus=has_surplus)
        if not room:
            return
        # Training waits for these stages, so they may use its room.
        for step in (*config.steps, *config.after_training):
            self._place_queue_head(step.name, key)
        if may_keep_room(self.state, self._offers, room, self.allocations):
            for job in room:
                self._offers.set_planned_jobs(job.peer, [*self._offers.get_node_jobs(job.peer), job])
                self.awaited_trainers[job.peer] = key

    def _place_queue_head(self, work_type: str, key: str) -> None:
        group = self.state.index.group(work_type, key)
        if group is None or not len(group.queue):
            return
        _, _, name = next(iter(group.queue))
        item = self.state.work[name]
        if name in self.allocations or not item.spec.template or not self.is_runnable(item):
            return
        if find_unavailable_input_obstacle(item, self.lacks_reliable_copy):
            return
        if allocation := self.find_best_allocation(item, unmet=set()):
            for job in self.place_or_reserve(item, allocation):
                self.balance.charge_job(job)

    def _place_urgent_commands(self) -> None:
        """Give free resources to the commands that a person waits for, before training can take them."""
        group = self.state.index.group(COMMAND_WORK_TYPE, "")
        if group is None:
            return
        for _, _, name in islice(group.queue, MAX_PLACEMENTS):
            item = self.state.work[name]
            if self.balance.get_urgency_ignoring_shares(item).critical_rank is not CriticalPathRank.VERDICT:
                break
            # The scan of the queues must still find the item blocked, so that it gets a reservation.
            is_ready = item.command and self.is_runnable(item)
            allocation = self.find_best_allocation(item, unmet=set()) if is_ready else None
            if allocation is None:
                continue
            for job in self.place_or_reserve(item, allocation):
                self.balance.charge_job(job)
                self._reservation_offers.set_planned_jobs(job.peer, self._offers.get_node_jobs(job.peer))

    def is_runnable(self, item: Work) -> bool:
        """Return whether a work item is ready to run, apart from needing a node and its input files."""
        return find_item_obstacle(self.state, item, self.state.now_ms, self._count_live_jobs) is None

    def needs_gpu(self, item: Work) -> bool:
        return self.state.resource_needs(item.spec).gpus > 0

    def should_leave_gpu_to_better_suited_item(self, item: Work, allocation: Allocation | None) -> bool:
        """Return whether a work item should leave its GPU to an item with a better-matching board size.

        An item accepts any GPU if it is on the critical path, or if no job of its work type and config is running.
        """
        if allocation is None or allocation.suits:
            return False
        if not self._count_live_jobs(item.spec.work_type, item.spec.config):
            return False
        return self.balance.get_urgency_ignoring_shares(item).critical_rank >= CriticalPathRank.TRAINING

    def may_place_item_ahead_of(self, item: Work, other: Work) -> bool:
        """Return whether a work item may be placed ahead of `other`: same type, equal urgency, and within its share."""
        work_type = item.spec.work_type
        is_over_share = self.balance.is_config_over_share(work_type, item.spec.config, on_gpu=True)
        if is_over_share or work_type != other.spec.work_type:
            return False
        return self.balance.get_urgency_ignoring_shares(item) == self.balance.get_urgency_ignoring_shares(other)

    def _count_live_jobs(self, work_type: str, config: str) -> int:
        return self._live_job_counts[work_type, config]

    def find_best_allocation(self, item: Work, unmet: set[NodeRequirements] | None = None) -> Allocation | None:
        """Return the best allocation for a work item.

        If there is none, add the item's demand to `unmet`, which defaults to `self.unmet`.
        """
        if unmet is None:
            unmet = self.unmet
        spec = item.spec
        needs = self.state.resource_needs(spec)
        demand = build_node_requirements(self.state, spec.work_type, spec.config, needs, spec.template)
        if demand in unmet:
            return None
        offer_demand = demand
        if demand.needs.nodes == 1:
            if self.surplus.positions and is_packed_item(item):
                offer_demand = demand._replace(is_packed=True)
            allocation = self._offers.find_best_allocation(self.state, offer_demand, item)
            if allocation is not None and self._must_leave_node_idle(item, allocation.peer.peer):
                return None
        else:
            allocation = gang_selection.find_best_gang_allocation(self.state, self._offers, demand, item)
        if allocation is None and not self._are_only_barred_nodes_free(offer_demand, item):
            unmet.add(demand)
        return allocation

    def _must_leave_node_idle(self, item: Work, node: str) -> bool:
        return node in self.surplus.paid_nodes and node in self._nodes.list_barred_surplus_nodes(self.state, item)

    def _are_only_barred_nodes_free(self, demand: NodeRequirements, item: Work) -> bool:
        """Return whether a work item was refused free nodes that other items with the same demand may use."""
        may_have_free_nodes = demand.needs.nodes > 1 or self._offers.has_offer(demand)
        return may_have_free_nodes and bool(self._offers.get_barred_nodes(self.state, item))

    def record_blocked_item(self, item: Work) -> None:
        """Record that a work item did not fit on any node."""
        if len(self._blocked_items) < MAX_BLOCKED:
            self._blocked_items.append(item)

    def reserve_for_blocked_items(self, small_item: Work) -> bool:
        """Reserve resources for the blocked items that a smaller item would overtake. Return whether any were reserved.

        Reserving this late costs nothing while the cluster is full or all items have the same size.
        """
        assigned_count = len(self.allocations)
        still_blocked = []
        for item in self._blocked_items:
            if needs_more_resources(self.state, item, small_item):
                self._reserve_resources(item)
            else:
                still_blocked.append(item)
        self._blocked_items = still_blocked
        return len(self.allocations) > assigned_count

    def _reserve_resources(self, item: Work) -> None:
        """Reserve resources for a work item, unless no node could run it even when idle."""
        state, spec = self.state, item.spec
        if self._reservation_attempts >= MAX_RESERVATIONS or not self.is_runnable(item):
            return
        if spec.work_type in EXCLUSIVE_TYPES:
            for name in self.allocations:
                other = state.work[name].spec
                if other.work_type == spec.work_type and other.config == spec.config:
                    return
        self._reservation_attempts += 1
        assigned_nodes = list(self.awaited_trainers)
        for assigned in self.allocations.values():
            assigned_nodes.extend(part.peer.peer for part in assigned.parts)
        for node in dict.fromkeys(assigned_nodes):
            self._reservation_offers.set_planned_jobs(node, self._offers.get_node_jobs(node))
        missing_programs = programs_missing_on_nodes(state, spec.template, spec.config)
        demand = ReservationRequirements(
            spec.work_type, state.resource_needs(spec), waits=True, missing_programs=missing_programs, preempts=False
        )
        allocation = find_best_reservation(state, self._reservation_offers, demand, item)
        if allocation is not None:
            self.place_or_reserve(item, allocation)

    def place_or_reserve(self, item: Work, allocation: Allocation) -> list[Job]:
        """Place a work item, or reserve its allocation until the jobs that occupy it have finished."""
        jobs = []
        for part in allocation.parts:
            job = build_placeholder_job(self.state, item, part.peer.peer, part.gpus)
            self._offers.set_planned_jobs(job.peer, [*self._offers.get_node_jobs(job.peer), job])
            jobs.append(job)
        self.allocations[item.work] = allocation
        if not allocation.jobs:
            self._live_job_counts[item.spec.work_type, item.spec.config] += 1
            self.commands.append(gang_selection.build_placement_command(item, allocation))
        return jobs


class _QueueScan:
    """A scan of a bounded number of pending work items in one (work type, config) queue."""

    def __init__(self, plan: SchedulingPass, work_type: str, config: str, group: WorkGroup, limit: int) -> None:
        self._pass = plan
        self._queue = group.queue
        self._limit = limit
        state = plan.state
        #: The demand of each (template, needs) pair in the queue. There are few pairs, regardless of the queue length.
        self._demands: dict[tuple[str, Needs | None], NodeRequirements] = {}
        for template, item_needs in islice(group.pending_by_requirements, limit):
            if template:
                needs = item_needs or state.needs_of_template(template)
                self._demands[template, item_needs] = build_node_requirements(state, work_type, config, needs, template)
        self._knows_all_demands = len(group.pending_by_requirements) <= limit

    def iter_items_in_placement_order(self) -> Iterator[Work]:
        """Return the runnable items in the order in which they should be placed."""
        items = self._iter_runnable_items(islice(self._queue, self._limit))
        ages_large_items = self._pass.is_large_aging_period and len(self._demands) > 1
        if not self._pass.is_aging_pass and not ages_large_items:
            return items
        head = next(items, None)
        if head is None:
            return items
        # Aging never moves an item ahead of one that blocks a gating decision or the next model.
        if compute_critical_path_rank(self._pass.state, head) <= CriticalPathRank.MODEL:
            return chain((head,), items)

        aged_item = None
        if ages_large_items:
            aged_item = self._find_starving_item_larger_than(head)
        if aged_item is None and self._pass.is_aging_pass:
            aged_item = self._find_starving_item_that_fits(head)
        if aged_item is None or aged_item is head:
            return chain((head,), items)
        boosted_item = replace(aged_item, spec=replace(aged_item.spec, priority=head.spec.priority))
        other_items = (item for item in items if item is not aged_item)
        return chain((boosted_item, head), other_items)

    def _find_starving_item_larger_than(self, head: Work) -> Work | None:
        for item in self._iter_starving_items():
            if needs_more_resources(self._pass.state, item, head):
                return item
        return None

    def _find_starving_item_that_fits(self, head: Work) -> Work | None:
        """Return the oldest starving item that fits on a node, unless it would overtake a larger, blocked `head`."""
        plan = self._pass
        # The probes must not mark demands as unmet: a large item would then be skipped and lose its reservation.
        unmet: set[NodeRequirements] = set()
        for item in self._iter_starving_items():
            if plan.find_best_allocation(item, unmet) is None:
                continue
            if needs_more_resources(plan.state, head, item) and plan.find_best_allocation(head, unmet) is None:
                return None
            return item
        return None

    def _iter_starving_items(self) -> Iterator[Work]:
        """Yield the runnable items that have waited long enough to be starving, oldest first."""
        state = self._pass.state
        # Scan from the end of the queue, where the items with the lowest priority are.
        keys = islice(reversed(self._queue), self._limit)
        # Filter by age first, because that check is cheapest and few items are old.
        cutoff_ms = state.now_ms - STARVATION_THRESHOLD_MS
        starving_keys = [key for key in keys if state.work[key[2]].ready_at_ms <= cutoff_ms]
        return self._iter_runnable_items(sorted(starving_keys, key=itemgetter(1)))

    def _iter_runnable_items(self, keys: Iterable[tuple[int, int, str]]) -> Iterator[Work]:
        plan, state = self._pass, self._pass.state
        for _, _, name in keys:
            if self._knows_all_demands and plan.unmet.issuperset(self._demands.values()):
                return
            item = state.work[name]
            spec = item.spec
            if name in plan.served_first or not spec.template:
                continue
            demand = self._demands.get((spec.template, spec.needs))
            if demand in plan.unmet:
                continue
            if plan.is_runnable(item) and not find_unavailable_input_obstacle(item, plan.lacks_reliable_copy):
                yield item


def split_scan_budget_among_queues(sizes: Sequence[int], budget: int) -> list[int]:
    """Split a budget among queues. Small queues get all they need, and large queues get equal parts of at least 1."""
    limits = [0] * len(sizes)
    smallest_first = sorted(range(len(sizes)), key=sizes.__getitem__)
    for served_count, queue_index in enumerate(smallest_first):
        remaining_queue_count = len(sizes) - served_count
        equal_part = max(budget // remaining_queue_count, 1)
        limits[queue_index] = min(sizes[queue_index], equal_part)
        budget = max(budget - limits[queue_index], 0)
    return limits

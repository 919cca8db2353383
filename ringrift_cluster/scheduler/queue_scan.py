"""Orders the pending work items of one queue for a scheduling pass, and examines only a bounded number of them."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from itertools import chain, islice
from operator import itemgetter

from msgspec.structs import replace

from ringrift_cluster.scheduler.aging import STARVATION_THRESHOLD_MS
from ringrift_cluster.scheduler.critical_path import CriticalPathRank, compute_critical_path_rank
from ringrift_cluster.scheduler.node_judgement import WorkClass, get_work_class
from ringrift_cluster.scheduler.node_selection import (
    NodeRequirements,
    build_node_requirements,
)
from ringrift_cluster.scheduler.scheduling_pass import SchedulingPass
from ringrift_cluster.scheduler.training_placement import (
    needs_more_resources,
)
from statemachine.commands.work import AddWork
from statemachine.indexes.work import WorkGroup
from statemachine.schema.work import Work
from statemachine.work.eligibility import find_unavailable_input_obstacle

#: The number of items at the head of a queue of matches among which the most urgent goes first.
MAX_COMPARED_MATCHES = 16


class QueueScan:
    """A scan of a bounded number of pending work items in one (work type, config) queue."""

    def __init__(self, plan: SchedulingPass, work_type: str, config: str, group: WorkGroup, limit: int) -> None:
        self._pass = plan
        self._queue = group.queue
        self._limit = limit
        self._has_only_waiting_matches = work_type == "evaluation" and not group.live
        state = plan.state
        #: The demand of each class in the queue. There are few, regardless of the queue length.
        self._demands: dict[WorkClass, NodeRequirements] = {}
        for template, item_needs, version in islice(group.pending_by_requirements, limit):
            if template:
                spec = AddWork("", work_type, config, template=template, needs=item_needs, version=version)
                self._demands[get_work_class(spec)] = build_node_requirements(state, spec)
        self._knows_all_demands = len(group.pending_by_requirements) <= limit

    def iter_items_in_placement_order(self) -> Iterator[Work]:
        """Return the runnable items in the order in which they should be placed."""
        items = self._iter_runnable_items(islice(self._queue, self._limit))
        if self._has_only_waiting_matches:
            items = self._move_urgent_items_to_head(items)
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

    def _move_urgent_items_to_head(self, items: Iterator[Work]) -> Iterator[Work]:
        """Only the head competes with self-play, so a match that can wait would otherwise hide an urgent match."""
        first_items = list(islice(items, MAX_COMPARED_MATCHES))
        first_items.sort(key=lambda item: self._pass.balance.get_urgency_ignoring_shares(item).critical_rank)
        # Meanwhile, the pass may find that no node is free. Each further item would then get its own reservation.
        return chain((item for item in first_items if not self._is_unmet(get_work_class(item.spec))), items)

    def _is_unmet(self, work_class: WorkClass) -> bool:
        unmet = self._pass.unmet
        return bool(unmet) and (self._demands.get(work_class) in unmet or work_class in unmet)

    def _find_starving_item_larger_than(self, head: Work) -> Work | None:
        for item in self._iter_starving_items():
            if needs_more_resources(self._pass.state, item, head):
                return item
        return None

    def _find_starving_item_that_fits(self, head: Work) -> Work | None:
        """Return the oldest starving item that fits on a node, unless it would overtake a larger, blocked `head`."""
        plan = self._pass
        # The probes must not mark demands as unmet: a large item would then be skipped and lose its reservation.
        unmet: set[NodeRequirements | WorkClass] = set()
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
            if self._knows_all_demands and all(map(self._is_unmet, self._demands)):
                return
            item = state.work[name]
            if name in plan.served_first or not item.spec.template or self._is_unmet(get_work_class(item.spec)):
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

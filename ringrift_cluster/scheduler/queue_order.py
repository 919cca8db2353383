"""Chooses the next work item from the heads of all queues.

Items are ordered by `FairShareBalance.compute_sort_key`. A placement changes only the ranks of its own queue and of its
config's self-play, and occasionally the ranks of queues that were over their share, so the cost stays low even with
hundreds of configs.
"""

from __future__ import annotations

import math
from heapq import heapify, heappop, heappush, heapreplace

from ringrift_cluster.scheduler.critical_path import CriticalPathRank, is_urgent_work_about_to_be_queued
from ringrift_cluster.scheduler.fair_share import FairShareBalance, ShareTracker, UrgencyKey
from statemachine.schema.work import Work

#: A sort key: critical path rank, over share, negated priority, blocked result, weighted usage, age and queue index.
_Rank = tuple[CriticalPathRank, bool, int, CriticalPathRank, float, int, int]


class QueueHeads:
    """The work item at the head of each queue, by queue index."""

    def __init__(self, balance: FairShareBalance) -> None:
        self._balance = balance
        self._heads_by_type: dict[tuple[bool, str], _WorkTypeQueueHeads] = {}
        #: If training or a gating evaluation is about to be queued, less urgent items are held so that they do not
        #: take its resources.
        self._holds_for_urgent_work = is_urgent_work_about_to_be_queued(balance.state)

    def add_head(self, queue_index: int, item: Work, *, on_gpu: bool) -> None:
        """Add the new head of a queue. The queue's earlier placements must already be charged to the balance."""
        work_type, config = self._balance.get_account(item.spec.work_type, item.spec.config)
        key = on_gpu, work_type
        heads = self._heads_by_type.get(key)
        if heads is None:
            heads = self._heads_by_type[key] = _WorkTypeQueueHeads(self._balance.configs[key])
        heads.add_head(queue_index, item, config, self._balance.get_urgency_ignoring_shares(item))

    def pop_most_urgent(self) -> tuple[int, Work] | None:
        """Remove and return the queue index and work item of the most urgent queue head."""
        best_key: tuple[float, ...] = ()
        best_heads: _WorkTypeQueueHeads | None = None
        for (on_gpu, _), heads in self._heads_by_type.items():
            if not heads.items:
                continue
            sort_key = self._balance.compute_sort_key(heads.peek_most_urgent(), on_gpu=on_gpu)
            if best_heads is None or sort_key < best_key:
                best_key, best_heads = sort_key, heads
        if best_heads is None:
            return None
        critical_rank = best_key[0]
        if self._holds_for_urgent_work and critical_rank >= CriticalPathRank.TRAINING:
            return None
        return best_heads.pop_most_urgent()


class _WorkTypeQueueHeads:
    """The queue heads of one work type, on either GPUs or CPU slots."""

    def __init__(self, tracker: ShareTracker) -> None:
        self.items: dict[int, Work] = {}
        self._urgencies: dict[int, UrgencyKey] = {}
        #: The config whose share pays for each queue.
        self._configs: dict[int, str] = {}
        self._tracker = tracker
        #: A min-heap of the ranks of the queue heads.
        self._ranks: list[_Rank] = []
        #: The heap is rebuilt if the total weight changes, or if usage reaches the level at which a queue is back
        #: within its share.
        self._total_weight = tracker.total_weight
        self._rebuild_threshold = math.inf

    def add_head(self, queue_index: int, item: Work, config: str, urgency: UrgencyKey) -> None:
        self._configs[queue_index] = config
        self.items[queue_index] = item
        self._urgencies[queue_index] = urgency
        heappush(self._ranks, self._rank_queue_head(queue_index))

    def peek_most_urgent(self) -> Work:
        tracker = self._tracker
        if tracker.total_weight != self._total_weight or tracker.fair_usage_per_weight >= self._rebuild_threshold:
            self._total_weight = tracker.total_weight
            self._rebuild_threshold = math.inf
            self._ranks = [self._rank_queue_head(queue_index) for queue_index in self.items]
            heapify(self._ranks)
        # A job of another work type can only have lowered a queue's rank, so checking the first queue is enough.
        while self._ranks[0] != (rank := self._rank_queue_head(self._ranks[0][-1])):
            heapreplace(self._ranks, rank)
        return self.items[rank[-1]]

    def pop_most_urgent(self) -> tuple[int, Work]:
        queue_index = heappop(self._ranks)[-1]
        return queue_index, self.items.pop(queue_index)

    def _rank_queue_head(self, queue_index: int) -> _Rank:
        item = self.items[queue_index]
        urgency = self._urgencies[queue_index]
        config = self._configs[queue_index]
        is_over_share = self._tracker.is_over_share(config)
        if is_over_share:
            threshold = self._tracker.get_usage_per_weight_minus_tolerance(config)
            self._rebuild_threshold = min(self._rebuild_threshold, threshold)
        return (
            urgency.critical_rank,
            is_over_share,
            urgency.negated_priority,
            urgency.blocked_result,
            self._tracker.get_usage_per_weight(config),
            item.seq,
            queue_index,
        )

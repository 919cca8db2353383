"""Chooses the next work item from the heads of all queues.

Items are ordered by `Balance.urgency`. A placement changes only the rank of its own queue, and occasionally the ranks
of queues that were over their share, so the cost stays low even with hundreds of configs.
"""

from __future__ import annotations

import math
from heapq import heapify, heappop, heappush

from ringrift_cluster.scheduler.critical_path import BlockedResult, gating_work_expected
from ringrift_cluster.scheduler.fair_share import FairShareBalance, ShareTracker, UrgencyKey
from statemachine.schema.work import Work

#: A sort key: critical path rank, over share, negated priority, blocked result, weighted usage, age and queue index.
_Rank = tuple[BlockedResult, bool, int, BlockedResult, float, int, int]


class QueueHeads:
    """The work item at the head of each queue, by queue index."""

    def __init__(self, balance: FairShareBalance) -> None:
        self._balance = balance
        self._lines: dict[tuple[bool, str], _WorkTypeHeads] = {}
        #: If a gating evaluation is about to be queued, less urgent items are held so that they do not take its
        #: resources.
        self._hold_for_gating = gating_work_expected(balance.state)

    def add(self, queue_index: int, item: Work, *, on_gpu: bool) -> None:
        """Add the new head of a queue. The queue's earlier placements must already be charged to the balance."""
        key = on_gpu, item.spec.work_type
        heads = self._lines.get(key)
        if heads is None:
            heads = self._lines[key] = _WorkTypeHeads(self._balance.configs[key])
        heads.add(queue_index, item, self._balance.place(item))

    def take(self) -> tuple[int, Work] | None:
        """Remove and return the queue index and work item of the most urgent queue head."""
        best: tuple[tuple[float, ...], _WorkTypeHeads] | None = None
        for (on_gpu, _), heads in self._lines.items():
            if heads.rows:
                urgency = self._balance.urgency(heads.first(), on_gpu=on_gpu)
                if best is None or urgency < best[0]:
                    best = urgency, heads
        if best is None or (self._hold_for_gating and best[0][0] >= BlockedResult.TRAINING):
            return None
        return best[1].take()


class _WorkTypeHeads:
    """The queue heads of one work type, on either GPUs or CPU slots."""

    def __init__(self, claims: ShareTracker) -> None:
        self.rows: dict[int, Work] = {}
        self._places: dict[int, UrgencyKey] = {}
        self._claims = claims
        #: A min-heap of the ranks of the queue heads.
        self._ranks: list[_Rank] = []
        #: The heap is rebuilt if the total weight changes, or if usage reaches the level at which a queue is back
        #: within its share.
        self._parts = claims.parts
        self._until = math.inf

    def add(self, queue_index: int, item: Work, urgency: UrgencyKey) -> None:
        self.rows[queue_index], self._places[queue_index] = item, urgency
        heappush(self._ranks, self._queue_sort_key(queue_index))

    def first(self) -> Work:
        claims = self._claims
        if claims.parts != self._parts or claims.level >= self._until:
            self._parts, self._until = claims.parts, math.inf
            self._ranks = [self._queue_sort_key(queue_index) for queue_index in self.rows]
            heapify(self._ranks)
        return self.rows[self._ranks[0][-1]]

    def take(self) -> tuple[int, Work]:
        queue_index = heappop(self._ranks)[-1]
        return queue_index, self.rows.pop(queue_index)

    def _queue_sort_key(self, queue_index: int) -> _Rank:
        item, urgency, claims = self.rows[queue_index], self._places[queue_index], self._claims
        config = item.spec.config
        over_share = claims.is_over(config)
        if over_share:
            self._until = min(self._until, claims.recovery_level(config))
        return (
            urgency.first,
            over_share,
            urgency.priority,
            urgency.waits,
            claims.weighted_usage(config),
            item.seq,
            queue_index,
        )

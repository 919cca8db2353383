"""Turns: whose item is next, among the first items of all classes.

The order is that of `Balance.urgency`. A placement changes the rank of its own class alone, and now and then that of
classes that were over their share, so hundreds of configs cost little.
"""

from __future__ import annotations

import math
from heapq import heapify, heappop, heappush

from ringrift_cluster.scheduler.critical_path import Awaited, verdict_goes_on
from ringrift_cluster.scheduler.fair_share import Balance, Claims, Urgency
from statemachine.schema.work import Work

#: what waits for it, over its share, less urgent, what it has had beside its part, its age, its class
_Rank = tuple[Awaited, bool, int, Awaited, float, int, int]


class Turns:
    """The first item of each class, by the number of the class."""

    def __init__(self, balance: Balance) -> None:
        self._balance = balance
        self._lines: dict[tuple[bool, str], _Line] = {}
        #: what a verdict waits for is about to be queued, and nothing else takes its place
        self._kept = verdict_goes_on(balance.state)

    def add(self, number: int, row: Work, *, on_gpu: bool) -> None:
        """An item is the first one of its class. What its class was given before has been counted."""
        kind = on_gpu, row.spec.work_type
        line = self._lines.get(kind)
        if line is None:
            line = self._lines[kind] = _Line(self._balance.configs[kind])
        line.add(number, row, self._balance.place(row))

    def take(self) -> tuple[int, Work] | None:
        """The most urgent item and the number of its class, which is out then."""
        best: tuple[tuple[float, ...], _Line] | None = None
        for (on_gpu, _), line in self._lines.items():
            if line.rows:
                urgency = self._balance.urgency(line.first(), on_gpu=on_gpu)
                if best is None or urgency < best[0]:
                    best = urgency, line
        if best is None or (self._kept and best[0][0] >= Awaited.TRAINING):
            return None
        return best[1].take()


class _Line:
    """The first items of one type of work, on GPUs or on CPU slots."""

    def __init__(self, claims: Claims) -> None:
        self.rows: dict[int, Work] = {}
        self._places: dict[int, Urgency] = {}
        self._claims = claims
        #: a heap
        self._ranks: list[_Rank] = []
        #: the parts of all who share, and the level at which the next class is no longer over its share
        self._parts = claims.parts
        self._until = math.inf

    def add(self, number: int, row: Work, place: Urgency) -> None:
        self.rows[number], self._places[number] = row, place
        heappush(self._ranks, self._rank(number))

    def first(self) -> Work:
        claims = self._claims
        if claims.parts != self._parts or claims.level >= self._until:
            self._parts, self._until = claims.parts, math.inf
            self._ranks = [self._rank(number) for number in self.rows]
            heapify(self._ranks)
        return self.rows[self._ranks[0][-1]]

    def take(self) -> tuple[int, Work]:
        number = heappop(self._ranks)[-1]
        return number, self.rows.pop(number)

    def _rank(self, number: int) -> _Rank:
        row, place, claims = self.rows[number], self._places[number], self._claims
        config = row.spec.config
        over = claims.is_over(config)
        if over:
            self._until = min(self._until, claims.over_until(config))
        return place.first, over, place.priority, place.waits, claims.weighted(config), row.seq, number

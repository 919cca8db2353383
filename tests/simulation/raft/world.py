"""Virtual time and the event history of a run."""

from __future__ import annotations

import heapq
import random
from collections.abc import Callable

#: The initial virtual time. Times in the history are relative to it.
START_TIME_S = 1000.0


class InvariantError(AssertionError):
    """An invariant does not hold."""


class World:
    """A clock that advances only with events. The same seed always gives the same run."""

    def __init__(self, seed: int, trace: bool = False, *, held_up_s: float = 0.0, gangs: bool = False) -> None:
        self.seed = seed
        self.held_up_s = held_up_s
        self.gangs = gangs
        self.now = START_TIME_S
        self.history: list[str] = []
        self.rng = random.Random(seed)
        self._trace = trace
        self._events: list[tuple[float, int, Callable[[], None]]] = []
        self._count = 0
        self._broken: InvariantError | None = None

    def clock(self) -> float:
        return self.now

    def schedule_at(self, when: float, event: Callable[[], None]) -> None:
        self._count += 1
        heapq.heappush(self._events, (max(when, self.now), self._count, event))

    def schedule_after(self, delay: float, event: Callable[[], None]) -> None:
        self.schedule_at(self.now + delay, event)

    def run_until(self, end: float) -> None:
        while self._events and self._events[0][0] <= end:
            self.now, _, event = heapq.heappop(self._events)
            event()
            if self._broken is not None:
                raise self._broken
        self.now = max(self.now, end)

    def fail(self, sentence: str) -> None:
        """Fail the run from inside a task, where an exception would reach only the code that awaits the task."""
        self._broken = self._broken or InvariantError(sentence)

    def log(self, text: str) -> None:
        line = f"{self.now - START_TIME_S:9.4f} {text}"
        self.history.append(line)
        if self._trace:
            print(line)

    def draw_bool(self, probability: float) -> bool:
        return self.rng.random() < probability

    def draw_uniform(self, low: float, high: float) -> float:
        return self.rng.uniform(low, high)

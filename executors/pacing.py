"""The pauses on a normal path, none of which is a fixed time. `backoff` has the pauses after failures.

A poll sleeps in proportion to the time that it has waited. A loop sleeps in proportion to its CPU time, and for as long
as it finds nothing to do, it also counts as a poll.
"""

from __future__ import annotations

import time
from collections.abc import Callable

#: The CPU time of waking a loop and passing its query to the consensus thread, which a pass cannot measure itself.
WAKE_CPU_S = 0.0001
#: A poll prolongs a wait by at most this share.
POLL_SHARE = 0.1
MIN_POLL_PAUSE_S, MAX_POLL_PAUSE_S = 0.005, 0.5


class PollTimer:
    """Gives the pauses of one wait. A short wait ends promptly, and a long wait needs few polls."""

    def __init__(self, max_pause_s: float = MAX_POLL_PAUSE_S, clock: Callable[[], float] = time.monotonic) -> None:
        self._max_pause_s = max_pause_s
        self._clock = clock
        self._started_s = clock()

    @property
    def waited_s(self) -> float:
        return self._clock() - self._started_s

    def compute_pause_s(self) -> float:
        """Return the pause before the next poll."""
        return min(max(POLL_SHARE * self.waited_s, MIN_POLL_PAUSE_S), self._max_pause_s)


class LoopTimer:
    """Gives the pauses of a loop, which afterwards waits for a change. The first change after a lull is not delayed."""

    def __init__(self, max_idle_pause_s: float, clock: Callable[[], float] = time.monotonic) -> None:
        self._max_idle_pause_s = max_idle_pause_s
        self._clock = clock
        self._acted_at_s = clock()

    def record_action(self) -> None:
        """Record that the loop has had something to do."""
        self._acted_at_s = self._clock()

    def compute_pause_s(self, cpu_s: float, factor: float) -> float:
        """Return the pause after a pass that took `cpu_s`, which limits the loop to 1 / (1 + `factor`) of a core.

        Wall time would be the wrong measure, because it grows whenever jobs occupy all cores.
        """
        idle_pause_s = min(POLL_SHARE * (self._clock() - self._acted_at_s), self._max_idle_pause_s)
        return max(factor * (cpu_s + WAKE_CPU_S), idle_pause_s)

"""The two rules for pauses on a normal path, neither of which is a fixed time. `backoff` has the rule for failures.

A loop that is notified of changes sleeps in proportion to its CPU time. A poll, for a change that nothing announces,
sleeps in proportion to the time that it has waited.
"""

from __future__ import annotations

import time
from collections.abc import Callable

#: The CPU time of waking a loop and passing its query to the consensus thread, which a pass cannot measure itself.
WAKE_CPU_S = 0.0001
#: A poll prolongs a wait by at most this share.
POLL_SHARE = 0.1
MIN_POLL_PAUSE_S, MAX_POLL_PAUSE_S = 0.005, 0.5


def compute_loop_pause_s(cpu_s: float, factor: float) -> float:
    """Return the pause after a pass that took `cpu_s`, which limits the loop to 1 / (1 + `factor`) of a core.

    Wall time would be the wrong measure, because it grows whenever jobs occupy all cores.
    """
    return factor * (cpu_s + WAKE_CPU_S)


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

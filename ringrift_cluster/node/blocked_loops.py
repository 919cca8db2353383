"""Detects a blocked event loop or consensus thread, for `/health`."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable, Mapping

#: Interval between checks that the loops make progress.
CHECK_INTERVAL_S = 0.5


class BlockedLoopDetector:
    """Measures the time since each loop last made progress."""

    #: Sleeps per check. A stall is detected only if it overlaps the end of a sleep, so the sleeps must be short.
    SLEEPS = 10

    def __init__(self, consensus_turns: Callable[[], int] | None) -> None:
        """`consensus_turns` returns the consensus thread's iteration count. A follower passes None."""
        self._consensus_turns = consensus_turns
        #: The longest event loop delay observed.
        self.stall_max_s = 0.0
        self._last_iteration_s = time.monotonic()
        self._turns_seen = -1
        self._turns_seen_s = self._last_iteration_s

    async def run(self) -> None:
        while True:
            self._last_iteration_s = time.monotonic()
            turns = self._consensus_turns() if self._consensus_turns is not None else 0
            if turns != self._turns_seen:
                self._turns_seen, self._turns_seen_s = turns, self._last_iteration_s
            for _ in range(self.SLEEPS):
                slept_s = time.monotonic()
                await asyncio.sleep(CHECK_INTERVAL_S / self.SLEEPS)
                self.stall_max_s = max(self.stall_max_s, time.monotonic() - slept_s - CHECK_INTERVAL_S / self.SLEEPS)

    def blocked_seconds_by_loop(self) -> Mapping[str, float]:
        """Return the number of seconds for which each loop has been blocked, keyed by loop name."""
        ages = {"http": max(time.monotonic() - self._last_iteration_s - CHECK_INTERVAL_S, 0.0)}
        if self._consensus_turns is not None:
            ages["consensus"] = max(time.monotonic() - self._turns_seen_s - 2 * CHECK_INTERVAL_S, 0.0)
        return ages

    def metrics(self) -> Mapping[str, float]:
        return {"http_loop_stall_max_seconds": self.stall_max_s}

"""A clock for agents that moves only when a test advances it."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncIterator

from executors.machine.host import HostClock

#: A shim compares its lease with the real boot time. This lead keeps a lease from expiring during a slow test.
LEAD_S = 3_600


class ManualClock:
    """Implements `Clock`. Advance it only from the event loop of the agents that use it."""

    def __init__(self) -> None:
        self._host_clock = HostClock()
        self._start_s: float = round(self._host_clock.boot_s()) + LEAD_S
        self._elapsed_ms = 0
        self._deadlines_ms: dict[asyncio.Timeout, int] = {}

    def boot_s(self) -> float:
        return self._start_s + self.monotonic_s()

    def monotonic_s(self) -> float:
        return self._elapsed_ms / 1000

    def wall_ms(self) -> int:
        """Return the real time plus the advances, because agents compare this value with file modification times."""
        return self._host_clock.wall_ms() + self._elapsed_ms

    @contextlib.asynccontextmanager
    async def timeout(self, delay_s: float) -> AsyncIterator[asyncio.Timeout]:
        async with asyncio.timeout(None) as timer:
            self._deadlines_ms[timer] = self._elapsed_ms + round(delay_s * 1000)
            self._expire_due_timers()
            try:
                yield timer
            finally:
                self._deadlines_ms.pop(timer, None)

    async def sleep(self, delay_s: float) -> None:
        with contextlib.suppress(TimeoutError):
            async with self.timeout(delay_s):
                await asyncio.Event().wait()

    def has_timer(self, remaining_s: float) -> bool:
        """Return whether a timeout or a sleep ends in exactly `remaining_s` seconds."""
        return self._elapsed_ms + round(remaining_s * 1000) in self._deadlines_ms.values()

    def advance(self, duration_s: float) -> None:
        self._elapsed_ms += round(duration_s * 1000)
        self._expire_due_timers()

    def suspend(self, duration_s: float) -> None:
        """Advance only the time since boot, so that leases age while the cluster's clock stands still."""
        self._start_s += duration_s

    def _expire_due_timers(self) -> None:
        for timer, deadline_ms in list(self._deadlines_ms.items()):
            if deadline_ms <= self._elapsed_ms:
                del self._deadlines_ms[timer]
                timer.reschedule(0)

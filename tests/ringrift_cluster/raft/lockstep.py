"""A clock for voters that share a process on a busy machine."""

from __future__ import annotations

import threading
import time
from typing import Any

from ringrift_cluster.raft import pysyncobj_adapter
from ringrift_cluster.raft.voter import Voter

#: how far the clock may run ahead of the slowest voter; well below the election timeout
MAX_LEAD_S = 0.05


class LockstepClock:
    """Follows real time, but waits for any voter whose thread is stalled.

    A leader that gets no CPU or waits for its disk therefore misses no heartbeat, and leadership changes only when
    a test causes it.
    """

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._now = self._real = time.monotonic()
        self._last_read: dict[threading.Thread, float] = {}

    def __call__(self) -> float:
        with self._lock:
            real = time.monotonic()
            slowest = min((at for thread, at in self._last_read.items() if thread.is_alive()), default=self._now)
            self._now = min(self._now + real - self._real, slowest + MAX_LEAD_S)
            self._real = real
            if threading.current_thread() in self._last_read:
                self._last_read[threading.current_thread()] = self._now
            return self._now

    def create_voter(self, *args: Any, **kwargs: Any) -> Voter:
        """Create a voter that uses this clock. Must be called on the voter's consensus thread."""
        with self._lock:
            self._last_read[threading.current_thread()] = self._now
        pysyncobj_adapter.environment.clock = self
        return Voter(*args, **{**kwargs, "clock": self})

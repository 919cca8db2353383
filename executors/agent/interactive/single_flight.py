"""`SingleFlightCache`: runs a slow computation once and shares its result among identical requests."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine
from typing import Any

from executors.gathering import wait_without_cancelling


class SingleFlightCache[K, V]:
    """Deduplicates concurrent computations and caches recent results. Use it from a single event loop."""

    def __init__(self, max_cached: int) -> None:
        self._max_cached = max_cached
        #: Tasks by request, ordered from least to most recently requested.
        self._tasks: dict[K, asyncio.Task[V]] = {}

    @property
    def pending_count(self) -> int:
        """The number of computations in progress."""
        return sum(not task.done() for task in self._tasks.values())

    def __contains__(self, request: K) -> bool:
        return request in self._tasks

    async def get_or_compute(self, request: K, compute: Callable[[], Coroutine[Any, Any, V]], within_s: float) -> V:
        """Return the result for `request`, calling `compute` only if no such computation is running or cached.

        Exceptions from `compute` are propagated and not cached. Raises TimeoutError after `within_s`, but the
        computation continues.
        """
        task = self._tasks.pop(request, None) or self._start_shared_task(request, compute)
        self._tasks[request] = task
        try:
            async with asyncio.timeout(within_s):
                return await wait_without_cancelling(task)
        finally:
            if task.done() and (task.cancelled() or task.exception() is not None):
                self.discard_result(request)  # The cause of the failure may be fixed before the next request.
            finished_keys = [key for key, cached_task in self._tasks.items() if cached_task.done()]
            for expired_key in finished_keys[: max(len(finished_keys) - self._max_cached, 0)]:
                del self._tasks[expired_key]

    def discard_result(self, request: K) -> None:
        self._tasks.pop(request, None)

    def _start_shared_task(self, request: K, compute: Callable[[], Coroutine[Any, Any, V]]) -> asyncio.Task[V]:
        task = asyncio.create_task(compute(), name=f"answer {request}")
        # Retrieve the exception, or asyncio logs a warning if no caller awaits the task again.
        task.add_done_callback(lambda finished: finished.cancelled() or finished.exception())
        return task

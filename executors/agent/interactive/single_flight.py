"""`SingleFlightCache`: runs a slow computation once and shares its result among identical requests."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine
from typing import Any, Generic, TypeVar

K = TypeVar("K")
V = TypeVar("V")


class SingleFlightCache(Generic[K, V]):
    """Deduplicates concurrent computations and caches recent results. Use it from a single event loop."""

    def __init__(self, remembered: int) -> None:
        self._max_cached = remembered
        #: Tasks by request, ordered from least to most recently requested.
        self._answers: dict[K, asyncio.Task[V]] = {}

    @property
    def waiting(self) -> int:
        """The number of computations in progress."""
        return sum(not task.done() for task in self._answers.values())

    def __contains__(self, question: K) -> bool:
        return question in self._answers

    async def get(self, question: K, work: Callable[[], Coroutine[Any, Any, V]], within_s: float) -> V:
        """Return the result for `question`, calling `work` only if no such computation is running or cached.

        Exceptions from `work` are propagated and not cached. Raises TimeoutError after `within_s`, but the computation
        continues.
        """
        task = self._answers.pop(question, None) or self._start_shared_task(question, work)
        self._answers[question] = task
        try:
            async with asyncio.timeout(within_s):
                return await asyncio.shield(task)
        finally:
            if task.done() and (task.cancelled() or task.exception() is not None):
                self.discard_result(question)  # The cause of the failure may be fixed before the next request.
            finished_keys = [key for key, cached_task in self._answers.items() if cached_task.done()]
            for expired_key in finished_keys[: max(len(finished_keys) - self._max_cached, 0)]:
                del self._answers[expired_key]

    def discard_result(self, question: K) -> None:
        self._answers.pop(question, None)

    def _start_shared_task(self, question: K, work: Callable[[], Coroutine[Any, Any, V]]) -> asyncio.Task[V]:
        task = asyncio.create_task(work(), name=f"answer {question}")
        # Retrieve the exception, or asyncio logs a warning if no caller awaits the task again.
        task.add_done_callback(lambda finished: finished.cancelled() or finished.exception())
        return task

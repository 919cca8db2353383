"""`SharedAnswers`: what takes long is worked on once, and whoever asks again gets it."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine
from typing import Any, Generic, TypeVar

K = TypeVar("K")
V = TypeVar("V")


class SharedAnswers(Generic[K, V]):
    """Belongs to one event loop."""

    def __init__(self, remembered: int) -> None:
        self._remembered = remembered
        #: the one that was asked for last at the end
        self._answers: dict[K, asyncio.Task[V]] = {}

    @property
    def waiting(self) -> int:
        """How many are being worked on."""
        return sum(not one.done() for one in self._answers.values())

    def __contains__(self, question: K) -> bool:
        return question in self._answers

    async def get(self, question: K, work: Callable[[], Coroutine[Any, Any, V]], within_s: float) -> V:
        """The answer, for which `work` begins where nobody has asked yet.

        Raises what that raises, which is not remembered, and TimeoutError when it takes longer: it goes on.
        """
        answer = self._answers.pop(question, None) or self._begin(question, work)
        self._answers[question] = answer
        try:
            async with asyncio.timeout(within_s):
                return await asyncio.shield(answer)
        finally:
            if answer.done() and (answer.cancelled() or answer.exception() is not None):
                self.forget(question)  # what was wrong may be mended
            done = [key for key, one in self._answers.items() if one.done()]
            for old in done[: max(len(done) - self._remembered, 0)]:
                del self._answers[old]

    def forget(self, question: K) -> None:
        self._answers.pop(question, None)

    def _begin(self, question: K, work: Callable[[], Coroutine[Any, Any, V]]) -> asyncio.Task[V]:
        answer = asyncio.create_task(work(), name=f"answer {question}")
        # Perhaps nobody asks again, and asyncio would complain.
        answer.add_done_callback(lambda one: one.cancelled() or one.exception())
        return answer

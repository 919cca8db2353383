"""What the agent has ordered of one job, and how an order interrupts a step."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable
from typing import Any, TypeVar

T = TypeVar("T")


class Cancelled(Exception):  # noqa: N818
    """The job was taken away or handed back while it was prepared."""


class Orders:
    """The orders for one job. Belongs to the agent's loop."""

    def __init__(self) -> None:
        #: why its program was told to end, and by when it has to
        self.stop_cause = ""
        self.stop_by_s = 0.0
        #: another node has the job now: nothing is reported or published any more
        self.disowned = False
        #: why it is handed back before its program starts
        self.release_reason = ""
        #: when it was last told to end
        self.ordered_at_s = 0.0
        self._step: asyncio.Future[Any] | None = None

    @property
    def cancel_reason(self) -> str:
        """Why the program should not start after all; empty when it should."""
        return self.release_reason or ("it is not ours any more" if self.disowned else "")

    def check(self) -> None:
        """Raises Cancelled when the program should not start after all."""
        if self.cancel_reason:
            raise Cancelled(self.cancel_reason)

    async def interruptible(self, step: Awaitable[T]) -> T:
        """Wait for something that `interrupt` may end. Raises Cancelled when it does."""
        task: asyncio.Future[T] = asyncio.ensure_future(step)
        self._step = task
        try:
            return await task
        except asyncio.CancelledError:
            runner = asyncio.current_task()
            if not self.cancel_reason or (runner is not None and runner.cancelling()):
                raise  # the agent itself is being stopped
            raise Cancelled(self.cancel_reason) from None
        finally:
            self._step = None

    def interrupt(self) -> None:
        if self._step is not None:
            self._step.cancel()

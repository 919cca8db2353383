"""The agent's requests to stop or release a job, and the mechanism by which they interrupt a step."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable
from typing import Any


class JobPreparationCancelled(Exception):  # noqa: N818
    """The job was reassigned or released while it was being prepared."""


class JobStopRequests:
    """The stop, release and disown requests for one job. Use it only from the agent's event loop."""

    def __init__(self) -> None:
        #: The reason why the job process was asked to stop, and the deadline for stopping.
        self.stop_cause = ""
        self.stop_by_s = 0.0
        #: Why the node itself has stopped the job process, such as a shutdown of its machine. Empty otherwise.
        self.node_stop_reason = ""
        #: Whether the job is no longer assigned to this node. If so, nothing more is reported or published.
        self.disowned = False
        #: The reason why the job is being released back to the cluster before its process starts.
        self.release_reason = ""
        #: Time of the last request to terminate the job.
        self.ordered_at_s = 0.0
        #: Set when the node begins to stop, even if the job process has already ended.
        self.node_is_stopping = asyncio.Event()
        self._step: asyncio.Future[Any] | None = None

    @property
    def cancel_reason(self) -> str:
        """The reason why the job process must not start, or empty if it may start."""
        return self.release_reason or ("the job is no longer assigned to this node" if self.disowned else "")

    def raise_if_cancelled(self) -> None:
        """Raise JobPreparationCancelled if the job process must not start."""
        if self.cancel_reason:
            raise JobPreparationCancelled(self.cancel_reason)

    async def await_interruptible_step[T](self, step: Awaitable[T]) -> T:
        """Await `step`, and raise JobPreparationCancelled if `interrupt_current_step` cancels it."""
        task: asyncio.Future[T] = asyncio.ensure_future(step)
        self._step = task
        try:
            return await task
        except asyncio.CancelledError:
            current_task = asyncio.current_task()
            if not self.cancel_reason or (current_task is not None and current_task.cancelling()):
                raise  # The agent itself is being stopped.
            raise JobPreparationCancelled(self.cancel_reason) from None
        finally:
            self._step = None

    def interrupt_current_step(self) -> None:
        if self._step is not None:
            self._step.cancel()

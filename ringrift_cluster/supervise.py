"""Restarts a node's failed background tasks, with a delay that grows after consecutive failures.

Each error is logged and shown in `/status`.
"""

from __future__ import annotations

import asyncio
import logging
import random
from collections.abc import Awaitable, Callable
from dataclasses import dataclass

from executors.backoff import Backoff
from statemachine.replica import TRANSIENT_ERRORS

log = logging.getLogger("ringrift.supervise")

BACKOFF = Backoff(0.2, 30.0)
#: A run that lasts this long counts as healthy and resets the backoff.
HEALTHY_RUN_S = 60.0
#: A task raises an alert after this many failures without a success.
PERSISTENT_FAILURE_COUNT = 5


class CommandRejected(Exception):  # noqa: N818 - named like the errors of the replica
    """A task's command was invalid or was rejected, and would be again."""


@dataclass
class TaskReport:
    """The status of a supervised task. Times are wall-clock seconds."""

    name: str
    enabled: bool = True
    running: bool = False
    failures: int = 0
    last_run_s: float = 0.0
    #: The error of the last failed run or iteration. Cleared by a successful iteration or a healthy run.
    last_error: str = ""
    #: Numbers of successful and failed iterations of the task's own loop.
    rounds: int = 0
    failed_rounds: int = 0
    #: The task's current or planned action and its reason, if the task reports one.
    does: str = ""
    #: The failures since the last success. Transient errors of the replica, such as a leader change, do not count.
    consecutive_failures: int = 0
    #: The last of those errors, once there are `PERSISTENT_FAILURE_COUNT`.
    persistent_error: str = ""

    def record_success(self, wall_s: float, *, was_skipped: bool = False) -> None:
        """Record an iteration without an error. An iteration that skipped its work does not end an alert."""
        self.running, self.last_error, self.last_run_s = True, "", wall_s
        self.rounds += 1
        if not was_skipped:
            self._forget_failures()

    def record_failure(self, error: Exception) -> None:
        """Record a failed iteration, after which the task continues."""
        self.last_error = f"{type(error).__name__}: {error}"
        self.failed_rounds += 1
        if not isinstance(error, TRANSIENT_ERRORS):
            self.consecutive_failures += 1
            if self.consecutive_failures >= PERSISTENT_FAILURE_COUNT:
                self.persistent_error = self.last_error

    def mark_healthy(self, failed_rounds_at_start: int) -> None:
        """Clear the last error after a healthy run, unless an iteration has failed since the run started."""
        if self.failed_rounds == failed_rounds_at_start:
            self.last_error = ""
            # A task that records no iterations has no other sign of success.
            if not self.rounds:
                self._forget_failures()

    def mark_idle(self) -> None:
        """Mark the task as idle because another node is currently responsible for its work."""
        self.running, self.last_error = False, ""
        self._forget_failures()

    def _forget_failures(self) -> None:
        self.consecutive_failures, self.persistent_error = 0, ""

    @property
    def success_rate(self) -> float:
        """The percentage of successful iterations, or 100 before the first iteration."""
        total = self.rounds + self.failed_rounds
        return 100.0 * self.rounds / total if total else 100.0


async def supervise(
    report: TaskReport,
    run: Callable[[], Awaitable[None]],
    *,
    clock: Callable[[], float],
    wall_s: Callable[[], float],
) -> None:
    """Run a task and restart it whenever it exits or fails, until cancelled."""
    rng = random.Random()
    pauses = BACKOFF.retry_delays(rng)
    while True:
        started_at = clock()
        report.running = True
        report.last_run_s = wall_s()
        healthy_timer = asyncio.get_running_loop().call_later(HEALTHY_RUN_S, report.mark_healthy, report.failed_rounds)
        try:
            await run()
        except Exception as error:  # The task is restarted after any error.
            report.failures += 1
            report.record_failure(error)
            log.exception("event=task_failed task=%s failures=%d", report.name, report.failures)
        finally:
            healthy_timer.cancel()
            report.running = False
        if clock() - started_at > HEALTHY_RUN_S:
            pauses = BACKOFF.retry_delays(rng)
        await asyncio.sleep(next(pauses))

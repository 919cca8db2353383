"""Limits an automatic size after a failure, and raises the limit again after successes.

A failure does not show whether the size was its cause. The first limit therefore rises as soon as jobs succeed. Only a
failure that returns with the larger size delays the next attempt, for longer each time.
"""

from __future__ import annotations

from msgspec.structs import replace

from statemachine.schema.jobs import Job
from statemachine.schema.program_limits import SizeHistory, SizeLimit

#: The time for which a limit stays constant, by the number of confirmed failures.
RAISE_DELAYS_MS = tuple(hours * 3_600_000 for hours in (0, 1, 4, 16, 64, 168))
#: A successful job raises a limit by one part in this many.
RAISE_DIVISOR = 4
#: A limit that jobs do not reach ends at this multiple of the size that failed.
MAX_LIMIT_RATIO = 2


def add_success(history: SizeHistory, size: int, job: Job) -> SizeHistory:
    limit = history.limit
    if size > history.working_size:
        history = replace(history, working_size=size, failed_on="")
    if limit is None:
        return history
    if size >= limit.failed_size:
        return SizeHistory(history.program, history.working_size)
    confirmed_failures = history.confirmed_failures + (not limit.has_worked)
    limit = replace(limit, has_worked=True)
    # Jobs that run at the same time raise the limit only once.
    if job.granted_at_ms >= limit.raise_at_ms:
        limit = replace(limit, size=limit.size + max(limit.size // RAISE_DIVISOR, 1), raise_at_ms=job.finished_at_ms)
    has_ended = limit.size > MAX_LIMIT_RATIO * limit.failed_size
    return replace(history, confirmed_failures=confirmed_failures, limit=None if has_ended else limit)


def lower_size(history: SizeHistory, failed_size: int, new_size: int, job: Job, error_class: str) -> SizeHistory:
    delay_ms = RAISE_DELAYS_MS[min(history.confirmed_failures, len(RAISE_DELAYS_MS) - 1)]
    limit = SizeLimit(new_size, failed_size, job.work, error_class, job.finished_at_ms + delay_ms)
    return replace(history, working_size=min(history.working_size, new_size), failed_on="", limit=limit)


def add_unrelated_failure(history: SizeHistory) -> SizeHistory:
    """End the delay of a limit that has not helped, because the size was not the cause of the failures."""
    if history.limit is None or history.limit.has_worked:
        return history
    return replace(history, confirmed_failures=0, limit=replace(history.limit, raise_at_ms=0, has_worked=True))

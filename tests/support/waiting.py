"""Polls a condition until it holds. Tests use these functions instead of sleeping for a fixed time."""

from __future__ import annotations

import asyncio
import os
import time
from collections.abc import Callable

import httpx

#: A multiplier for the timeouts of tests with real processes, for slow or busy machines.
TIMEOUT_SCALE = float(os.environ.get("RINGRIFT_TEST_TIMEOUT_SCALE", "1"))


def wait_until[T](
    condition: Callable[[], T | None],
    description: str = "the condition",
    timeout_s: float = 30.0,
    *,
    interval_s: float | None = None,
    retry_on: tuple[type[Exception], ...] = (httpx.HTTPError, KeyError),
) -> T:
    """Block until `condition` returns a truthy value, and return that value. Raises AssertionError on timeout.

    An exception in `retry_on` counts as a false result. The default covers a node that is not listening yet or does not
    have a row yet. Each poll takes CPU time from the nodes, so the interval grows during a long wait, unless
    `interval_s` is set.
    """
    started_s = time.monotonic()
    last_result: object = None
    while (waited_s := time.monotonic() - started_s) < timeout_s * TIMEOUT_SCALE:
        try:
            last_result = result = condition()
        except retry_on as error:
            last_result = error
        else:
            if result:
                return result
        time.sleep(interval_s or min(0.05 + waited_s / 20, 0.25))  # Long waits poll less often, to save CPU.
    raise AssertionError(f"waited {timeout_s:g} s for {description}; last seen: {last_result!r}")


async def wait_until_async(
    condition: Callable[[], object],
    description: str = "the condition",
    timeout_s: float = 60.0,
    *,
    interval_s: float = 0.01,
) -> None:
    """Let the event loop run until `condition` returns a truthy value. Raises AssertionError on timeout.

    The timeout uses the clock of the event loop, which some tests replace.
    """
    loop = asyncio.get_running_loop()
    deadline_s = loop.time() + timeout_s
    while not condition():
        if loop.time() >= deadline_s:
            raise AssertionError(f"waited {timeout_s:g} s for {description}")
        await asyncio.sleep(interval_s)

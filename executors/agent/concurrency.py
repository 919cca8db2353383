"""Runs the concurrent tasks of an agent."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncIterator, Coroutine
from typing import Any


async def cancel_and_wait(*tasks: asyncio.Task[Any]) -> None:
    """Cancel tasks and wait until they have ended. Their exceptions are discarded."""
    for task in tasks:
        task.cancel()
    await asyncio.gather(*tasks, return_exceptions=True)


async def run_until_first_done(*coroutines: Coroutine[Any, Any, object]) -> None:
    """Run coroutines concurrently until one finishes, propagate its exception if any, and cancel the others."""
    tasks = [asyncio.create_task(step) for step in coroutines]
    try:
        done, _ = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
        for task in done:
            task.result()
    finally:
        await cancel_and_wait(*tasks)


@contextlib.asynccontextmanager
async def run_in_background(coroutine: Coroutine[Any, Any, None]) -> AsyncIterator[asyncio.Task[None]]:
    """Run a coroutine in a task, which is cancelled at the end of the block."""
    task = asyncio.create_task(coroutine)
    try:
        yield task
    finally:
        await cancel_and_wait(task)


async def wait_for_task(task: asyncio.Task[None], timeout_s: float) -> bool:
    """Return whether a task has ended within the timeout, or raise its error. The task is not cancelled."""
    await asyncio.wait([task], timeout=timeout_s)
    if task.done():
        task.result()
    return task.done()

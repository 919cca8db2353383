"""Awaits tasks, and determines which of them continue after an error or a cancellation."""

from __future__ import annotations

import asyncio
from collections.abc import Coroutine, Iterable
from typing import Any


async def gather_and_cancel_on_error[T](coroutines: Iterable[Coroutine[Any, Any, T]]) -> list[T]:
    """Like `asyncio.gather`, but the first exception cancels the other coroutines."""
    tasks = [asyncio.create_task(coroutine) for coroutine in coroutines]
    try:
        return await asyncio.gather(*tasks)
    finally:
        for task in tasks:
            task.cancel()


async def wait_without_cancelling[T](task: asyncio.Future[T]) -> T:
    """Like `asyncio.shield`, which logs a traceback if the task fails after the caller was cancelled.

    The owner of the task must retrieve its exception.
    """
    if not task.done():
        await asyncio.wait([task])
    return task.result()

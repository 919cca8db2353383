"""Runs the concurrent tasks of an agent."""

from __future__ import annotations

import asyncio
from collections.abc import Coroutine
from typing import Any


async def run_until_first_done(*coroutines: Coroutine[Any, Any, object]) -> None:
    """Run coroutines concurrently until one finishes, propagate its exception if any, and cancel the others."""
    tasks = [asyncio.create_task(step) for step in coroutines]
    try:
        done, _ = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
        for task in done:
            task.result()
    finally:
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)

"""Runs blocking calls in a thread pool. Like `asyncio.to_thread`, but with a choice of pool."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from concurrent.futures import Executor
from functools import partial


async def run_in_thread_pool[**P, T](
    threads: Executor | None, call: Callable[P, T], *args: P.args, **kwargs: P.kwargs
) -> T:
    """Run a call in the given thread pool and await its result. If `threads` is None, use the default pool."""
    return await asyncio.get_running_loop().run_in_executor(threads, partial(call, *args, **kwargs))

"""Tests that `MemoryReplica` behaves like the real replicas where other tests depend on it."""

from __future__ import annotations

import asyncio

import pytest

from tests.support.memory_replica import MemoryReplica


@pytest.mark.parametrize("loop_steps", range(5))
async def test_a_cancellation_just_after_a_commit_is_not_lost(loop_steps: int) -> None:
    replica = MemoryReplica()
    start_index = replica.machine.index

    async def wait_for_two_entries() -> None:
        await replica.wait_for(start_index + 1, 60)
        await replica.wait_for(start_index + 2, 60)

    task = asyncio.create_task(wait_for_two_entries())
    await asyncio.sleep(0)
    replica.commit(())
    for _ in range(loop_steps):
        await asyncio.sleep(0)
    task.cancel()
    replica.commit(())
    with pytest.raises(asyncio.CancelledError):
        await task

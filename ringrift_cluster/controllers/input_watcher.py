"""Wakes the controllers whose inputs have changed, with one subscription to the Raft log for all of them."""

from __future__ import annotations

import asyncio
from contextlib import suppress

from statemachine.query_inputs import QueryInputs
from statemachine.replica import Replica, ReplicaError

#: Minimum interval between two checks. Each check costs a handoff from the consensus thread.
MIN_CHECK_INTERVAL_S = 0.02
#: How long one wait for a Raft log entry lasts.
ENTRY_TIMEOUT_S = 60.0


class InputWatcher:
    """Compares the inputs of the waiting controllers with the state after entries have been applied."""

    def __init__(self, replica: Replica) -> None:
        self._replica = replica
        self._waiters: dict[asyncio.Event, QueryInputs] = {}
        self._has_waiters = asyncio.Event()

    async def wait_for_change(self, inputs: QueryInputs, timeout_s: float) -> None:
        """Wait until `inputs` have changed or the timeout expires. `run` must be running."""
        if inputs.have_changed(self._replica.live_state()):
            return
        changed = asyncio.Event()
        self._waiters[changed] = inputs
        self._has_waiters.set()
        try:
            with suppress(TimeoutError):
                async with asyncio.timeout(timeout_s):
                    await changed.wait()
        finally:
            del self._waiters[changed]
            if not self._waiters:
                self._has_waiters.clear()

    async def run(self) -> None:
        """Watch the Raft log while a controller waits, until cancelled."""
        index = 0
        while True:
            await self._has_waiters.wait()
            try:
                index = await self._replica.wait_for(index + 1, ENTRY_TIMEOUT_S)
            except ReplicaError:
                return  # The replica has halted, so the state will never change again.
            for changed, inputs in self._waiters.items():
                if inputs.have_changed(self._replica.live_state()):
                    changed.set()
            await asyncio.sleep(MIN_CHECK_INTERVAL_S)

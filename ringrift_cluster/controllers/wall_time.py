"""Reports the leader's wall clock to the cluster state, which derives the gaps of the cluster clock from it.

The timestamps of Raft log entries count from the start of a term, so they do not show how long the cluster was stopped.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable

from statemachine.cluster.clock_gaps import measure_offset_change_ms
from statemachine.commands import Command, encode_command
from statemachine.commands.cluster import RecordWallTime
from statemachine.replica import Replica, ReplicaError
from statemachine.state import State

log = logging.getLogger(__name__)

POLL_INTERVAL_S = 0.25


class WallTimeReporter:
    """Compares the two clocks on the leader, and remembers when they last agreed."""

    def __init__(self) -> None:
        self._term = 0
        self._agreed_at_ms = 0

    def plan_report(self, state: State, wall_ms: int) -> list[Command]:
        """Return a report if the state has no wall time yet, or if the clocks have moved apart."""
        cluster = state.cluster
        if cluster.clock_term != self._term:
            # The cluster clock has been running again since the first entry of the term.
            self._term = cluster.clock_term
            self._agreed_at_ms = max(cluster.clock_ms - cluster.clock_elapsed_ms, 0)
        if cluster.wall_clock and not measure_offset_change_ms(cluster.wall_clock, cluster.clock_ms, wall_ms):
            self._agreed_at_ms = cluster.clock_ms
            return []
        return [RecordWallTime(wall_ms, self._agreed_at_ms)]


async def report_wall_time_forever(replica: Replica, wall_ms: Callable[[], int]) -> None:
    """Commit the wall time whenever it is needed while this voter is the leader. Runs until cancelled."""
    reporter = WallTimeReporter()
    while True:
        status = replica.status()
        if status.role == "leader" and status.ready:
            try:
                read_result = await replica.read(lambda state: reporter.plan_report(state, wall_ms()))
                if commands := read_result.value:
                    await replica.propose([encode_command(command) for command in commands])
            except ReplicaError as error:
                log.debug("event=wall_time_not_reported reason=%s", error)
        await asyncio.sleep(POLL_INTERVAL_S)

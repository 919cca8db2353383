"""Lets real time pass without a leader in a `StateMachineCluster`."""

from __future__ import annotations

from statemachine.commands.cluster import RecordWallTime
from tests.support.state_machine import StateMachineCluster, Step

FIRST_WALL_MS = 1_800_000_000_000


def pass_outage(cluster: StateMachineCluster, duration_ms: int, *early_steps: Step) -> None:
    """Elect a leader after a gap. `early_steps` reach the new leader before it has recorded the gap."""
    if not cluster.state.cluster.wall_clock:
        cluster.apply_steps(RecordWallTime(FIRST_WALL_MS, cluster.now_ms))
    stopped_at_ms, wall_clock = cluster.now_ms, cluster.state.cluster.wall_clock
    assert wall_clock
    cluster.term, cluster.elapsed_ms = cluster.term + 1, 1
    cluster.apply()
    cluster.apply_steps(
        *early_steps, RecordWallTime(wall_clock.offset_ms + cluster.now_ms + duration_ms, stopped_at_ms)
    )

"""Computes the time that a node has left for jobs, which its heartbeats report."""

from __future__ import annotations

from executors.agent.resources import NodeResources
from statemachine.feature_levels import NODE_TIME_LIMITS
from statemachine.replica import ReplicaError


async def compute_remaining_ms(resources: NodeResources) -> int | None:
    """Return the time until the node must stop its jobs, or None if it has no limit that the cluster can record."""
    options = resources.options
    limits_ms = [options.notice.compute_remaining_hours_ms()]
    if options.stop_jobs_at_ms:
        limits_ms.append(max(options.stop_jobs_at_ms - resources.clock.wall_ms(), 0))
    remaining_ms = min((limit_ms for limit_ms in limits_ms if limit_ms is not None), default=None)
    if remaining_ms is None:
        return None
    try:
        is_supported = await resources.replica.read(lambda state: state.cluster.supports(NODE_TIME_LIMITS))
    except ReplicaError:
        return None
    return remaining_ms if is_supported else None

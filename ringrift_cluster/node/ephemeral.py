"""Decides when an ephemeral node leaves: before its time limit, or after it has been idle."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable

from ringrift_cluster.api.context import ShutdownRequest
from ringrift_cluster.config.derived_config import NodeConfig
from ringrift_cluster.node.shutdown import CHECK_INTERVAL_S, NodeShutdown

#: A node starts no job during the last tenth of its time before the handover. This is the upper limit of that period.
MAX_CLOSING_S = 600.0


def compute_shutdown_start_time_s(config: NodeConfig) -> float | None:
    """Return the Unix time at which the handover must start, or None if the node has no time limit."""
    return config.ends_at.timestamp() - config.handover_s if config.ends_at is not None else None


def compute_latest_job_start_time_ms(config: NodeConfig, now_s: float) -> int:
    """Return the Unix time in milliseconds from which a node that starts now accepts no jobs, or 0 for no limit."""
    handover_s = compute_shutdown_start_time_s(config)
    if handover_s is None:
        return 0
    closing_s = min((handover_s - now_s) / 10, MAX_CLOSING_S)
    return int(1000 * (handover_s - closing_s))


async def shut_down_when_expired_or_idle(
    config: NodeConfig, shutdown: NodeShutdown, job_activity: Callable[[], tuple[int, int]]
) -> None:
    """Start the shutdown at the time limit or after the idle time. A node that cannot join counts as idle.

    `job_activity` returns the number of unfinished jobs, and a count that changes whenever a job starts.
    """
    handover_s, busy_s, last_started = compute_shutdown_start_time_s(config), time.monotonic(), 0
    while not shutdown.has_begun():
        unfinished, started = job_activity()
        if unfinished or started != last_started:
            busy_s, last_started = time.monotonic(), started
        remaining_s = handover_s - time.time() if handover_s is not None else CHECK_INTERVAL_S
        if remaining_s <= 0:
            shutdown.begin(ShutdownRequest("time_limit", stop_jobs=True))
        elif 0 < config.exit_when_idle <= time.monotonic() - busy_s:
            shutdown.begin(ShutdownRequest("idle", stop_jobs=True))
        await asyncio.sleep(min(remaining_s, CHECK_INTERVAL_S))

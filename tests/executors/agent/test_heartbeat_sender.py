"""The schedule of an agent's heartbeats."""

from __future__ import annotations

from pathlib import Path

from msgspec.structs import replace

from executors.agent.options import AgentOptions
from tests.executors.agents import NO_FLOOR, run_agent_node
from tests.support.memory_cluster import QUICK
from tests.support.waiting import wait_until_async

HOUR_MS = 3_600_000


async def test_a_shorter_heartbeat_interval_applies_without_waiting_for_the_longer_one(tmp_path: Path) -> None:
    slow = replace(
        QUICK, heartbeat_ms=600_000, suspect_after_ms=HOUR_MS, dead_after_ms=2 * HOUR_MS, lease_ms={"default": HOUR_MS}
    )
    options = AgentOptions(tick_s=0.1, progress_every_s=3600.0, upkeep_every_s=3600.0, disk_floor=NO_FLOOR)
    async with run_agent_node(tmp_path, slow, options=options) as worker:
        runtime = worker.agent.runtime
        await wait_until_async(lambda: runtime.timing == slow)
        # After this heartbeat, the agent sleeps for the long interval.
        heartbeat = worker.agent.heartbeat
        heartbeat.update_facts(replace(heartbeat.facts, not_ready="maintenance"))
        await heartbeat.wait_until_node_facts_acknowledged()
        worker.cluster.change_setting("timing", QUICK)
        for _ in range(3):
            previous_s = runtime.last_heartbeat_s
            worker.cluster.advance_clock(QUICK.heartbeat_ms / 1000)
            await wait_until_async(lambda previous_s=previous_s: runtime.last_heartbeat_s > previous_s)

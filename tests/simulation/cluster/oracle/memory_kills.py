"""Asserts that a job that keeps killing its node uses up attempts, and that the jobs that die with it lose none.

A kill need not be counted if the job's lease expired before the node restarted.
"""

from __future__ import annotations

from collections import Counter

from statemachine.schema.jobs import Job
from statemachine.schema.work import Work
from tests.simulation.cluster.checkpoints import Checkpoints
from tests.simulation.cluster.findings import Rule
from tests.simulation.cluster.world import World

#: The number of kills that the manual promises to be free.
FREE_KILLS = 3


class MemoryKillOracle:
    def __init__(self, world: World, checkpoints: Checkpoints) -> None:
        self._world = world
        self._checkpoints = checkpoints
        self._kills: Counter[tuple[str, int, int]] = Counter()

    def observe_report(self, job: Job, item_before: Work, is_guilty: bool) -> None:
        """Call this after a restarted node has reported a job that was killed with it."""
        item = self._world.state.work[job.work]
        if is_guilty:
            self._kills[_identify_item(item)] += 1
            return
        # The failure of another member can decide about a gang.
        has_ended = not job.gang and item_before.status == "running" and item.status in ("pending", "failed")
        # A new checkpoint clears the earlier failures.
        is_cleared = not item.failed_on and job.fence in self._checkpoints.advanced_jobs
        has_same_failures = is_cleared or item.failed_on == item_before.failed_on
        if has_ended and (item.attempts >= item_before.attempts or not has_same_failures):
            self._world.findings.report(Rule.RETRIES, f"{job.job} was blamed for a kill that it did not cause")

    def observe_start(self, job: Job) -> None:
        item = self._world.state.work[job.work]
        kill_count = self._kills[_identify_item(item)]
        if kill_count - FREE_KILLS >= max(item.attempts, 1):
            description = f"{job.job} is only attempt {item.attempts} after its item killed {kill_count} nodes"
            self._world.findings.report(Rule.RETRIES, description)


def _identify_item(item: Work) -> tuple[str, int, int]:
    """Distinguish an item from an earlier one with the same ID, and from itself before a manual retry."""
    return item.work, item.created_at_ms, item.grants_before

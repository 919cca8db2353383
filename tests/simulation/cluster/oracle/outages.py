"""Asserts that an outage stops no program without need, and costs no result that an item still lacks."""

from __future__ import annotations

from statemachine.feature_levels import RETURNING_JOBS
from statemachine.schema.jobs import Job
from statemachine.schema.work import OPEN_WORK, Work
from tests.simulation.cluster.findings import Rule
from tests.simulation.cluster.oracle.replacements import may_jobs_overlap
from tests.simulation.cluster.world import World


class OutageOracle:
    def __init__(self, world: World) -> None:
        self._world = world
        #: The fences of the jobs that only their time limit may stop during an outage.
        self._unbounded_fences: set[int] = set()
        self._last_fence_of_previous_level = 0

    def observe_start(self, job: Job) -> None:
        item = self._world.state.work[job.work]
        if self._was_assigned_under_current_rules(job) and not job.gang and self._may_continue(item):
            self._unbounded_fences.add(job.fence)

    def _may_continue(self, item: Work) -> bool:
        return bool(item.command) or may_jobs_overlap(self._world, item)

    def check_step(self) -> None:
        cluster = self._world.state.cluster
        if not cluster.supports(RETURNING_JOBS):
            self._last_fence_of_previous_level = cluster.fence

    def _was_assigned_under_current_rules(self, job: Job) -> bool:
        return self._world.state.cluster.supports(RETURNING_JOBS) and job.fence > self._last_fence_of_previous_level

    def observe_offline_stop(self, name: str, fence: int, silent_ms: int) -> None:
        job = self._world.state.jobs.get(name)
        if job is not None and fence in self._unbounded_fences and silent_ms < job.timeout_ms:
            self._world.findings.report(Rule.STOPS, f"{name} stopped itself, although no job must avoid it")

    def observe_discarded_result(self, name: str, fence: int) -> None:
        state = self._world.state
        job = state.jobs.get(name)
        if job is None or job.fence != fence or job.actual != "lost" or job.rank:
            return
        has_node_stayed = state.peers[job.peer].joined_at_ms <= job.granted_at_ms
        item = state.work[job.work]
        is_wanted = item.status in OPEN_WORK or (item.error_class == "lost" and item.status in ("failed", "expired"))
        if has_node_stayed and self._was_assigned_under_current_rules(job) and is_wanted and not item.grants_before:
            self._world.findings.report(Rule.REPLACEMENTS, f"the finished result of {name} was discarded")

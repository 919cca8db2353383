"""Asserts that only the pipeline's old details expire, that they do expire, and that their summaries stay right."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable

from statemachine.commands import Command
from statemachine.commands.matches import VoidMatch, VoidNodeMatches
from statemachine.commands.selfplay_nodes import ExcludeFromSelfplay
from statemachine.feature_levels import EXPIRING_DETAILS
from statemachine.schema.job_times import JobTime
from statemachine.schema.jobs import Job
from statemachine.schema.matches import Match, pair_key
from statemachine.schema.work import Work
from tests.simulation.cluster.findings import Rule
from tests.simulation.cluster.oracle.finished_work import DELAY_MS
from tests.simulation.cluster.scenario import CONFIGS
from tests.simulation.cluster.world import World


class ExpiryOracle:
    def __init__(self, world: World) -> None:
        self._world = world
        self.observe_restore()
        world.cluster.observers.append(self._observe_command)

    def observe_restore(self) -> None:
        #: The rows of the previous check. Only the configs that nobody deletes count.
        self._matches: list[Match] = []
        self._jobs: list[Job] = []
        self._job_times: list[JobTime] = []
        self._trainings: list[Work] = []
        self._expired_counts: Counter[str] | None = None
        self._summed_ms: dict[str, int] = {}

    def _observe_command(self, command: Command) -> None:
        if isinstance(command, VoidMatch | VoidNodeMatches | ExcludeFromSelfplay):
            self._check_matches()  # A match could be voided and expire between two checks.

    def check_details(self) -> None:
        self._check_matches()
        self._check_job_times()
        self._check_inputs()

    def _report(self, description: str) -> None:
        self._world.findings.report(Rule.FILES, description)

    def _is_expiry_enabled(self) -> bool:
        state = self._world.state
        return bool(state.retention.expire_details) or state.cluster.was_created_with(EXPIRING_DETAILS)

    def _may_expire(self, match: Match, delay_ms: int = 0) -> bool:
        state = self._world.state
        latest_ms = state.now_ms - state.retention.work_ms - delay_ms
        if not self._is_expiry_enabled() or match.counted or not match.peer:
            return False
        if (test := state.gauntlets.get(match.gauntlet)) is None:
            return match.at_ms <= latest_ms
        return bool(test.origin) and test.origin.creator == "pipeline" and 0 < test.finished_at_ms <= latest_ms

    def _check_matches(self) -> None:
        state = self._world.state
        deleted = [match for match in self._matches if match.match not in state.matches]
        for match in deleted:
            if not self._may_expire(match):
                self._report(f"match {match.match} was deleted, although it cannot expire yet")
        for match in self._matches:
            if match.match in state.matches and match.is_routine and self._may_expire(match, DELAY_MS):
                self._world.findings.report(Rule.LEFTOVERS, f"match {match.match} has not expired")
        self._matches = [match for match in state.matches.values() if match.config in CONFIGS]
        expired_counts = Counter({key: row.matches for key, row in state.standings.items() if row.config in CONFIGS})
        expired_counts.subtract(_count_by_pair(self._matches))
        if self._expired_counts is not None and expired_counts != self._expired_counts + _count_by_pair(deleted):
            self._report("the standings differ from the retained and the expired matches")
        self._expired_counts = expired_counts

    def _check_job_times(self) -> None:
        state = self._world.state
        oldest_ms = state.now_ms - state.retention.work_ms
        deleted = (job for job in self._jobs if job.job not in state.jobs and job.finished_at_ms > oldest_ms)
        deleted_ms = sum(job.finished_at_ms - job.granted_at_ms for job in deleted if job.actual != "lost")
        summed_ms = {key: row.run_ms for key, row in state.job_times.items() if row.config in CONFIGS}
        if sum(run_ms - self._summed_ms.get(key, 0) for key, run_ms in summed_ms.items()) < deleted_ms:
            self._report("the bill lacks the time of jobs that were deleted early")
        # An item can end long after its first job, whose sum is then already due when it is created.
        unchanged_rows = (row for row in self._job_times if state.job_times.get(row.key) == row)
        if any(row.end_ms < oldest_ms - DELAY_MS for row in unchanged_rows):
            self._world.findings.report(Rule.LEFTOVERS, "a sum of job times has not expired")
        self._summed_ms = summed_ms
        self._job_times = [*state.job_times.values()]
        # A job can outlast its item by the time that it takes to stop, and is deleted with the item.
        jobs = (job for job in state.jobs.values() if job.config in CONFIGS)
        self._jobs = [job for job in jobs if 0 < job.finished_at_ms <= state.work[job.work].finished_at_ms]

    def _check_inputs(self) -> None:
        state = self._world.state
        for old in self._trainings:
            if (item := state.work.get(old.work)) is not None and item.expired_inputs:
                dropped = set(old.reads) - set(item.reads)
                if not self._is_expiry_enabled() or not dropped.isdisjoint(state.artifacts):
                    self._report(f"{item.work} no longer lists inputs that had to be retained")
        self._trainings = [item for item in state.work.values() if item.spec.work_type == "training"]


def _count_by_pair(matches: Iterable[Match]) -> Counter[str]:
    return Counter(pair_key(match.config, match.result.a, match.result.b) for match in matches if not match.voided)

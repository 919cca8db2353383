"""Asserts that an outage stops no program without need, and costs no result that an item still lacks."""

from __future__ import annotations

from statemachine.feature_levels import AWAITED_RESULTS, CONTINUING_USER_JOBS, RESULTS_AFTER_REBOOT, RETURNING_JOBS
from statemachine.schema.jobs import LIVE_JOB, Job
from statemachine.schema.work import OPEN_WORK, Work
from tests.simulation.cluster.findings import Rule
from tests.simulation.cluster.oracle.replacements import may_job_of_user_continue, may_jobs_overlap
from tests.simulation.cluster.units import HOUR_MS
from tests.simulation.cluster.world import World

MAX_WAIT_MS = 24 * HOUR_MS


class OutageOracle:
    def __init__(self, world: World) -> None:
        self._world = world
        #: The fences of the jobs that only their time limit may stop during an outage.
        self._unbounded_fences: set[int] = set()
        self._last_fence_of_previous_level = 0
        self._last_fence_without_user_jobs = 0
        #: The dependents that were pending, and the machines that were not being terminated, in the previous step.
        self._pending_dependents: set[str] = set()
        self._kept_machines: set[str] = set()

    def observe_start(self, job: Job) -> None:
        item = self._world.state.work[job.work]
        if self._was_assigned_under_current_rules(job) and not job.gang and self._may_continue(item, job):
            self._unbounded_fences.add(job.fence)

    def _may_continue(self, item: Work, job: Job) -> bool:
        if self._has_rules_for_user_jobs(job) and may_job_of_user_continue(self._world, item):
            return True
        return bool(item.command) or may_jobs_overlap(self._world, item)

    def check_step(self) -> None:
        cluster = self._world.state.cluster
        if not cluster.supports(RETURNING_JOBS):
            self._last_fence_of_previous_level = cluster.fence
        if not cluster.supports(CONTINUING_USER_JOBS):
            self._last_fence_without_user_jobs = cluster.fence
        if cluster.supports(AWAITED_RESULTS):
            self._check_dependents()
            self._check_terminations()

    def _has_rules_for_user_jobs(self, job: Job) -> bool:
        is_supported = self._world.state.cluster.supports(CONTINUING_USER_JOBS)
        return is_supported and job.fence > self._last_fence_without_user_jobs

    def _is_command_awaited(self, name: str) -> bool:
        state = self._world.state
        item = state.work.get(name)
        if item is None or not item.command or item.status != "failed":
            return False
        job = state.jobs[f"{name}.{item.grants}"]
        is_recent = state.now_ms - job.finished_at_ms < MAX_WAIT_MS
        return bool(job.desired_on_return and job.started_at_ms) and is_recent and self._has_rules_for_user_jobs(job)

    def _check_dependents(self) -> None:
        state, report = self._world.state, self._world.findings.report
        pending_dependents = set()
        for name, dependents in state.index.dependents.items():
            dependency = state.work.get(name)
            if dependency is None or not dependency.command:
                continue
            for item in map(state.work.__getitem__, dependents):
                if item.status == "pending":
                    pending_dependents.add(item.work)
                    is_hopeless = dependency.status in ("failed", "cancelled") and not self._is_command_awaited(name)
                    if is_hopeless and self._has_rules_for_user_jobs_of(dependency):
                        report(Rule.STALLS, f"{item.work} waits for {name}, whose result cannot arrive")
                was_cancelled_with_it = item.finished_at_ms == dependency.finished_at_ms
                if item.work in self._pending_dependents and was_cancelled_with_it and self._is_command_awaited(name):
                    report(Rule.REPLACEMENTS, f"{item.work} is {item.status}, although {name} may still complete")
        self._pending_dependents = pending_dependents

    def _has_rules_for_user_jobs_of(self, item: Work) -> bool:
        job = self._world.state.jobs.get(f"{item.work}.{item.grants}")
        return job is None or self._has_rules_for_user_jobs(job)

    def _check_terminations(self) -> None:
        """Only a daily or monthly budget, or a machine's defect, ends the wait for a command."""
        state = self._world.state
        rentals = {name: machine.rented for name, machine in state.machines().items() if machine.rented}
        has_budget = state.autoscaling.day_budget_cents is not None or state.autoscaling.month_budget_cents is not None
        for name, rental in rentals.items():
            machine = self._world.machines.get(name)
            if name not in self._kept_machines or rental.ended_by != "autoscaler" or has_budget or machine is None:
                continue
            jobs = filter(None, map(state.jobs.get, machine.processes))
            if not machine.defect and any(self._is_command_awaited(job.work) for job in jobs):
                self._world.findings.report(Rule.STOPS, f"{name} is terminated, although its command is awaited")
        self._kept_machines = {name for name, rental in rentals.items() if not rental.ending}

    def observe_recovered_result(self, earlier_job: Job) -> None:
        state = self._world.state
        could_report = earlier_job.actual in LIVE_JOB or earlier_job.desired_on_return
        is_lost = state.jobs[earlier_job.job].actual == "lost"
        if could_report and is_lost and state.cluster.supports(RESULTS_AFTER_REBOOT):
            self._world.findings.report(Rule.REPLACEMENTS, f"a reboot has discarded the result of {earlier_job.job}")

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

"""Asserts that retries follow an item's progress, and that only a comparison with other nodes blames a node."""

from __future__ import annotations

from collections import defaultdict

from ringrift_cluster.scheduler.evaluation_nodes import find_suitable_nodes
from statemachine.commands import Command
from statemachine.commands.jobs import CompleteJob, FailJob
from statemachine.commands.work import PlaceWork
from statemachine.feature_levels import CONFIRMED_FAILURES, DEFAULT_TIME_LIMITS, RETRIES_WITHOUT_PROGRESS
from statemachine.schema.jobs import Job
from statemachine.schema.work import Work
from statemachine.work.project_versions import identify_program
from tests.simulation.cluster.findings import Rule
from tests.simulation.cluster.oracle.excuses import can_nodes_run_item, is_healthy_gpu_node
from tests.simulation.cluster.units import STEP_MS
from tests.simulation.cluster.world import World

INTERRUPTIONS = ("stopped", "preempted")
FREE_TIMEOUTS = 20


class RetryLimitOracle:
    def __init__(self, world: World) -> None:
        self._world = world
        #: The durations of the runs that a time limit has stopped since each item's last checkpoint.
        self._stopped_runs_ms: dict[tuple[object, ...], list[int]] = defaultdict(list)
        #: The nodes on which each work type and config has succeeded.
        self._successful_nodes: dict[tuple[str, str], set[str]] = defaultdict(set)
        self._quarantined_nodes: set[str] = set()
        world.cluster.observers.append(self._observe_command)

    def observe_restore(self) -> None:
        self._stopped_runs_ms.clear()

    def _report(self, description: str) -> None:
        self._world.findings.report(Rule.RETRIES, description)

    def _observe_command(self, command: Command) -> None:
        state = self._world.state
        if isinstance(command, CompleteJob):
            job = state.jobs[command.job]
            self._successful_nodes[job.work_type, job.config].add(job.peer)
        elif isinstance(command, FailJob):
            job = state.jobs[command.job]
            self._check_quarantine(job)
            is_interrupted = command.error_class in INTERRUPTIONS or self._has_reached_default_limit(job)
            if is_interrupted and not job.gang and not job.replaced:
                self._check_interruption(job, state.work[job.work])
        elif isinstance(command, PlaceWork):
            self._check_time_left(state.work[command.work], command.peer)
            self._check_last_attempt(state.work[command.work], command.peer)
        self._quarantined_nodes = {name for name, node in state.peers.items() if node.held_until_ms}

    def _has_reached_default_limit(self, job: Job) -> bool:
        state = self._world.state
        item = state.work[job.work]
        is_default = not item.spec.timeout_ms and state.cluster.supports(DEFAULT_TIME_LIMITS)
        return job.error_class == "timeout" and is_default and item.grants - item.grants_before <= FREE_TIMEOUTS

    def _check_quarantine(self, job: Job) -> None:
        state = self._world.state
        is_new = state.peers[job.peer].held_until_ms and job.peer not in self._quarantined_nodes
        has_comparison = self._successful_nodes[job.work_type, job.config] - {job.peer}
        if is_new and not has_comparison and state.cluster.supports(CONFIRMED_FAILURES):
            self._report(f"{job.peer} is quarantined for {job.job}, whose program has succeeded nowhere")

    def _identify_runs(self, item: Work) -> tuple[object, ...]:
        program = identify_program(self._world.state, item.spec)
        return item.work, item.created_at_ms, item.grants_before, program, item.checkpoints

    def _check_interruption(self, job: Job, item: Work) -> None:
        world, state = self._world, self._world.state
        if not state.cluster.supports(RETRIES_WITHOUT_PROGRESS) or item.command or job.stop_class:
            return
        time_limit = state.peers[job.peer].time_limit
        ends_at_ms = world.machines[job.peer].ends_at_ms
        if time_limit and ends_at_ms is not None and ends_at_ms <= world.now_ms and not job.outputs:
            self._stopped_runs_ms[self._identify_runs(item)].append(time_limit.ends_at_ms - job.granted_at_ms)
        resumed = job.resumed
        if not resumed or not resumed.digest or resumed.final_contents in (None, resumed.initial_contents):
            return
        is_delayed = item.status == "pending" and item.ready_at_ms - state.now_ms > 2 * state.timing.backoff_ms
        if job.outputs and (item.status == "failed" or is_delayed):
            self._report(f"{item.work} has failed or is delayed, although {job.job} has advanced its checkpoint")

    def _check_time_left(self, item: Work, node: str) -> None:
        machine = self._world.machines.get(node)
        runs_ms = self._stopped_runs_ms.get(self._identify_runs(item), ())
        if machine is None or machine.ends_at_ms is None or len(runs_ms) < 2:
            return
        if machine.ends_at_ms - self._world.now_ms <= max(runs_ms) - STEP_MS:
            self._report(f"{item.work} went to {node}, whose time limit will stop it for the third time")

    def _check_last_attempt(self, item: Work, node: str) -> None:
        world, state, spec = self._world, self._world.state, item.spec
        if node not in item.failed_on or item.attempts + 1 < spec.max_attempts or item.replacements:
            return
        if spec.work_type == "evaluation":
            return  # A test can exclude the other nodes.
        for name in sorted(find_suitable_nodes(state, spec, spec.config, spec.work_type) - set(item.failed_on)):
            peer = state.peers[name]
            has_no_failures = not peer.start_failures and not peer.program_failures
            if has_no_failures and is_healthy_gpu_node(world, name) and can_nodes_run_item(world, [name], item):
                self._report(f"{item.work} uses its last attempt on {node}, where it has failed, and not on {name}")

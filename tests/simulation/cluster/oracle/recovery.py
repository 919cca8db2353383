"""Asserts that the pipeline continues within minutes without an unreachable machine and its files.

A config may stop in the cases of `excuses`, during the retry delay after a failure or a restore, while a job waits on a
node that hangs, and while its only ready item is training that waits for a faster GPU. For branches, the trial config
and the growing config, the rule checks only the jobs on unreachable machines.
"""

from __future__ import annotations

import math
from collections.abc import Iterator
from typing import NamedTuple

from ringrift_cluster.diagnostics.node_survey import SchedulingForecast
from statemachine.commands import Command
from statemachine.commands.jobs import FailJob, ReportInputTransfer
from statemachine.commands.orphans import RegisterOrphan
from statemachine.origins import is_pipeline_item, is_stage_item
from statemachine.schema.artifacts import TRAINING_STATE
from statemachine.schema.jobs import Job
from statemachine.schema.work import Work, WorkStatus
from statemachine.work.gang_members import list_gang_members
from tests.simulation.cluster.findings import Rule
from tests.simulation.cluster.machines import GPU_SPEEDS, Defect
from tests.simulation.cluster.oracle.excuses import (
    can_nodes_run_item,
    is_delayed_by_refused_models,
    is_healthy_gpu_node,
    is_node_idle,
    needs_operator,
)
from tests.simulation.cluster.oracle.progress import ProgressOracle
from tests.simulation.cluster.oracle.replacements import is_replacement_permitted
from tests.simulation.cluster.units import MINUTE_MS
from tests.simulation.cluster.world import World
from tests.support.extensions import collect_all_alerts

#: A node is suspect after two steps. A gang takes another step to stop, and a failover can drop a decision.
MAX_REPLACEMENT_MS = 2 * MINUTE_MS
#: The longest stop for any other cause. It includes the 3 minutes after which a node is dead and alerts begin.
MAX_STOP_MS = 5 * MINUTE_MS
#: The documented delay before the pipeline repeats an item that has failed.
RETRY_DELAY_MS = 10 * MINUTE_MS


class Wait(NamedTuple):
    description: str
    limit_ms: int
    #: The config whose need for an operator would excuse the wait, or empty if nothing excuses it.
    config: str = ""


class RecoveryOracle:
    def __init__(self, world: World, progress: ProgressOracle) -> None:
        self._world = world
        self._progress = progress
        self._waiting_since_ms: dict[Wait, int] = {}
        #: Until when a failed program may delay each config.
        self._delayed_until_ms: dict[str, int] = {}
        #: When a transfer last advanced for a job of each config.
        self._transferred_at_ms: dict[str, int] = {}
        world.cluster.observers.append(self._observe_command)

    def observe_restore(self) -> None:
        """The backup may contain a retry delay."""
        self._waiting_since_ms.clear()
        self._delayed_until_ms = dict.fromkeys(self._world.state.configs(), self._world.now_ms + RETRY_DELAY_MS)

    def _observe_command(self, command: Command) -> None:
        state, now_ms = self._world.state, self._world.now_ms
        match command:
            case FailJob(job=name, error_class=error_class) if error_class not in ("lost", "stopped", "infrastructure"):
                self._delayed_until_ms[state.jobs[name].config] = now_ms + RETRY_DELAY_MS
            case RegisterOrphan(config=key, artifact_kind=kind) if kind == TRAINING_STATE:
                # The config has needed an operator until now, but the alert is gone when the wait is judged.
                self._waiting_since_ms = {
                    wait: at_ms for wait, at_ms in self._waiting_since_ms.items() if wait.config != key
                }
            case ReportInputTransfer(jobs=names):
                self._transferred_at_ms.update((job.config, now_ms) for job in filter(None, map(state.jobs.get, names)))

    def check_step(self) -> None:
        world = self._world
        self._waiting_since_ms = {wait: self._waiting_since_ms.get(wait, world.now_ms) for wait in self._iter_waits()}
        for wait, since_ms in self._waiting_since_ms.items():
            waited_ms = world.now_ms - since_ms
            # An alert can end just before the limit, so it is also read half way.
            if waited_ms < wait.limit_ms and waited_ms != wait.limit_ms // 2:
                continue
            if wait.config and needs_operator(collect_all_alerts(world.state), wait.config):
                self._waiting_since_ms[wait] = world.now_ms
            elif waited_ms >= wait.limit_ms:
                world.findings.report(Rule.RECOVERY, f"for {wait.limit_ms / MINUTE_MS:g} min, {wait.description}")

    def _iter_waits(self) -> Iterator[Wait]:
        state = self._world.state
        live_jobs = (state.jobs[name] for names in state.index.live_jobs.values() for name in names)
        jobs = [job for job in live_jobs if not job.replaced]
        for job in jobs:
            if not self._is_reachable(job.peer):
                yield Wait(f"{job.job} has kept its item on the unreachable {job.peer}", self._choose_limit_ms(job))
        pending_items = [state.work[name] for _, _, group in state.index.groups() for _, _, name in group.queue]
        for key in self._progress.expected_configs:
            if key in state.paused_configs or not state.controller("population").enabled:
                continue
            own_items = [item for item in pending_items if item.spec.config == key and is_pipeline_item(item)]
            own_jobs = [job for job in jobs if job.config == key and is_pipeline_item(state.work[job.work])]
            yield from self._iter_waits_for_files(own_items, own_jobs)
            yield from self._iter_waits_beside_idle_nodes(key, own_items, own_jobs)

    def _is_reachable(self, node: str) -> bool:
        return node in self._world.machines and self._world.machines[node].is_reachable

    def _choose_limit_ms(self, job: Job) -> int:
        return MAX_REPLACEMENT_MS + (job.lease_ms if self._keeps_item_during_lease(job) else 0)

    def _keeps_item_during_lease(self, job: Job) -> bool:
        state = self._world.state
        if job.full_lease_ms:
            return False
        members = list_gang_members(state.jobs, job)
        is_finishing = any(member.output_upload and self._is_reachable(member.peer) for member in members)
        return is_finishing or not is_replacement_permitted(self._world, state.work[job.work])

    def _iter_waits_for_files(self, pending_items: list[Work], jobs: list[Job]) -> Iterator[Wait]:
        state = self._world.state
        disks = [machine.disk for machine in self._world.machines.values() if machine.is_reachable]
        starting_items = [
            state.work[job.work] for job in jobs if self._is_reachable(job.peer) and not job.started_at_ms
        ]
        for item in filter(is_stage_item, pending_items + starting_items):
            missing_digests = set(item.reads)
            for disk in disks:
                missing_digests = missing_digests.difference(disk.files)
            if missing_digests:
                description = f"{item.work} has waited for a file that no reachable machine has"
                yield Wait(description, MAX_STOP_MS, item.spec.config)

    def _iter_waits_beside_idle_nodes(self, key: str, pending_items: list[Work], jobs: list[Job]) -> Iterator[Wait]:
        world = self._world
        ready_items = [item for item in pending_items if self._has_completed_dependencies(item)]
        # Any other self-play item serves as well as an interrupted one.
        lost_items = [item for item in ready_items if item.error_class == "lost" and item.spec.work_type != "selfplay"]
        interrupted_items = [
            item for item in lost_items if is_stage_item(item) and not self._waits_for_training_of_user(key, [item])
        ]
        is_stopped = self._is_stopped(key, jobs) and not self._waits_for_training_of_user(key, ready_items)
        if not is_stopped and not interrupted_items:
            return
        nodes = self._list_unreserved_nodes(key)
        idle_nodes = [name for name in nodes if is_node_idle(world, name)]
        patient_items = [item for item in ready_items if self._may_wait_for_faster_gpu(item, idle_nodes)]
        for item in interrupted_items:
            may_preempt = item.replacements and item.spec.work_type == "training"
            if item in patient_items and not may_preempt:
                continue
            if can_nodes_run_item(world, nodes if may_preempt else idle_nodes, item):
                yield Wait(f"the interrupted {item.work} has waited beside suitable nodes", MAX_STOP_MS, key)
        due_items = [item for item in ready_items if item not in patient_items]
        if patient_items and not due_items:
            return
        if is_stopped and idle_nodes and all(can_nodes_run_item(world, idle_nodes, item) for item in due_items):
            yield Wait(f"{key} has stood still beside idle nodes", MAX_STOP_MS, key)

    def _may_wait_for_faster_gpu(self, item: Work, idle_nodes: list[str]) -> bool:
        """Training may wait for a busy node that has a faster GPU than all idle nodes, for `yield_after_ms`."""
        world, state = self._world, self._world.state
        if item.spec.work_type != "training" or state.now_ms - item.ready_at_ms >= state.timing.yield_after_ms:
            return False
        gpu_nodes = [name for name in state.peers if is_healthy_gpu_node(world, name)]
        speeds = {name: GPU_SPEEDS.get(world.machines[name].facts.gpus[0].name, 1) for name in gpu_nodes}
        idle_speed = max((speeds[name] for name in idle_nodes), default=math.inf)
        faster_nodes = [name for name in gpu_nodes if speeds[name] > idle_speed and not is_node_idle(world, name)]
        return can_nodes_run_item(world, faster_nodes, item)

    def _has_completed_dependencies(self, item: Work) -> bool:
        dependencies = filter(None, map(self._world.state.work.get, item.spec.depends_on))
        return all(dependency.status is WorkStatus.COMPLETED for dependency in dependencies)

    def _runs_only_selfplay(self, node: str) -> bool:
        state = self._world.state
        items = (state.work[state.jobs[name].work] for name in state.index.live_jobs_of(node))
        return all(item.spec.work_type == "selfplay" and is_stage_item(item) for item in items)

    def _list_unreserved_nodes(self, key: str) -> list[str]:
        """Return the healthy nodes with at most self-play that are not reserved for another config or for a user."""
        state = self._world.state
        nodes = [name for name in state.peers if is_healthy_gpu_node(self._world, name)]
        nodes = [name for name in nodes if self._runs_only_selfplay(name)]
        if not nodes:
            return []
        forecast = SchedulingForecast(state)
        assignments = forecast.assignment_by_node
        taken_nodes = {node for node, (name, _) in assignments.items() if state.work[name].spec.config != key}
        taken_nodes.update(node for node, trainer in forecast.next_pass.awaited_trainers.items() if trainer != key)
        return [name for name in nodes if name not in taken_nodes]

    def _is_stopped(self, key: str, jobs: list[Job]) -> bool:
        now_ms = self._world.now_ms
        if now_ms <= max(self._delayed_until_ms.get(key, 0), self._transferred_at_ms.get(key, 0)):
            return False
        return not any(map(self._is_worth_waiting_for, jobs)) and not is_delayed_by_refused_models(self._world, key)

    def _waits_for_training_of_user(self, key: str, ready_items: list[Work]) -> bool:
        """A config runs one training job at a time, so the pipeline's item must wait for a user's running job."""
        state = self._world.state
        if not any(item.spec.work_type == "training" for item in ready_items):
            return False
        jobs = (state.jobs[name] for names in state.index.live_jobs.values() for name in names)
        training_jobs = (job for job in jobs if job.config == key and job.work_type == "training")
        return any(
            not is_pipeline_item(state.work[job.work]) and self._is_worth_waiting_for(job) for job in training_jobs
        )

    def _is_worth_waiting_for(self, job: Job) -> bool:
        if not self._is_reachable(job.peer):
            return job.work_type != "selfplay" and self._keeps_item_during_lease(job)
        machine = self._world.machines[job.peer]
        # A node that hangs still sends heartbeats, so only the start limit reveals it.
        return job.job in machine.processes or job.job in machine.uploads or machine.defect is Defect.HANGS

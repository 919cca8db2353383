"""An agent's periodic tasks: updating the node's facts and readiness, deleting old files and recording losses."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from dataclasses import dataclass, field

from msgspec.structs import replace

from executors.agent.departure import NodeShutdownCoordinator
from executors.agent.events import AgentEvents
from executors.agent.gpu_monitor import GpuMonitor
from executors.agent.heartbeat_sender import HeartbeatSender
from executors.agent.node_facts import NodeFactsCollector
from executors.agent.node_programs import limit_program_status
from executors.agent.reconcile import JobStartLimiter, LocalJobPhase
from executors.agent.resources import NodeResources
from executors.agent.runner.job_runners import JobRunnerRegistry
from executors.agent.runner.steps.losses import record_losses
from executors.agent.runtime_state import AgentRuntimeState
from executors.agent.self_check import SelfCheck
from executors.engines.learner_libraries import list_missing_libraries
from executors.jobs import secrets_file
from executors.jobs.logs import JobLogReader
from executors.machine.gpu.idle import GpuIdleTracker
from executors.tracking import run_directories
from statemachine.feature_levels import DISK_USE_REPORTS
from statemachine.replica import ReplicaError
from statemachine.types import NotReadyCode

#: Intervals for reading the loss values of training jobs and for checking one old loss file.
LOSS_POLL_INTERVAL_S, LOSS_REPAIR_INTERVAL_S = 3.0, 60.0


@dataclass(kw_only=True)
class NodeMaintenance:
    """Keeps the heartbeat's description of the node current. Use it only from the agent's event loop."""

    resources: NodeResources
    runtime: AgentRuntimeState
    events: AgentEvents
    node: NodeFactsCollector
    gpu_monitor: GpuMonitor
    self_check: SelfCheck
    start_limits: JobStartLimiter
    runners: JobRunnerRegistry
    heartbeat: HeartbeatSender
    departure: NodeShutdownCoordinator
    logs: JobLogReader
    _idle_gpus: GpuIdleTracker = field(default_factory=GpuIdleTracker, init=False)

    async def run(self) -> None:
        resources = self.resources
        while True:
            if not resources.identity.store_peer:  # An SSH host has another interpreter.
                self.heartbeat.missing_libraries = await resources.run_in_disk_pool(list_missing_libraries)
            await asyncio.sleep(resources.options.upkeep_every_s)
            await self._update_facts()
            active_jobs = [(runner.job.work, runner.folder.path) for runner in self.runners.values()]
            await self.node.drain_suspect_gpus_and_delete_old_files(self.logs, active_jobs)
            self.events.reconcile_requested.set()

    async def _update_facts(self) -> None:
        resources = self.resources
        facts = await self.node.collect_facts(self.runners.job_ids_by_gpu())
        self.heartbeat.load = self.node.load
        with suppress(ReplicaError):
            is_supported = await resources.replica.read(lambda state: state.cluster.supports(DISK_USE_REPORTS))
            self.heartbeat.disk_percent = self.node.disk_percent if is_supported else None
        self._update_gpu_idle_times()
        secrets_error = await resources.run_in_disk_pool(
            secrets_file.describe_secrets_file_error, resources.options.program_env_file
        )
        view_error = self.start_limits.describe_stale_cluster_view()
        not_ready, not_ready_code = self._choose_not_ready_reason(facts.not_ready, secrets_error[:256], view_error)
        if (state := resources.replica.live_state()) is not None:
            self.runtime.program_failures.allow_refetch_from_new_sources(state)
            templates = {**state.templates(), **state.index.pinned_templates}
            await resources.run_in_disk_pool(self.runtime.program_failures.clear_resolved_failures, templates)
        self.heartbeat.gpu_sharing = self.gpu_monitor.gpu_sharing
        self.heartbeat.not_ready_code = not_ready_code
        self.start_limits.reported_view_reason = view_error
        self.heartbeat.update_facts(replace(facts, not_ready=not_ready), self._build_program_status())

    def _choose_not_ready_reason(
        self, disk_error: str, secrets_error: str, view_error: str
    ) -> tuple[str, NotReadyCode]:
        """Return the most important reason why the node accepts no jobs. The text is empty if the node is ready."""
        fault = secrets_error or self.self_check.not_ready_reason or view_error
        reasons = (
            self.departure.find_departure_reason(),
            (disk_error, NotReadyCode.OTHER),
            self.departure.find_scheduled_refusal(),
        )
        return next(((text, code) for text, code in reasons if text), (fault, NotReadyCode.OTHER))

    def _update_gpu_idle_times(self) -> None:
        running = {
            runner.job.job: runner.job.gpus for runner in self.runners.values() if runner.phase is LocalJobPhase.RUNNING
        }
        limit_s = self.runtime.timing.gpu_idle_ms / 1000
        self._idle_gpus.update(self.gpu_monitor.telemetry, running, self.resources.clock.boot_s(), limit_s)
        self.heartbeat.idle_gpus = self._idle_gpus.overdue

    def add_program_status_to_heartbeat(self) -> None:
        self.heartbeat.update_facts(self.heartbeat.facts, self._build_program_status())

    def _build_program_status(self) -> dict[str, str]:
        """Return the status of templates and code versions for the heartbeat."""
        state = self.resources.replica.live_state()
        if state is None:
            return {}
        projects = self.resources.store.projects
        built_versions = projects.built_version_digests if projects is not None else set()
        built_versions -= self.runtime.versions_with_unusable_torch
        failures = self.runtime.program_failures.list_current_failures(self.resources.clock.boot_s())
        return limit_program_status(failures | dict.fromkeys(sorted(built_versions), ""), state)

    async def record_training_losses(self) -> None:
        """Record the loss values of running training jobs, and repair old loss files one at a time."""
        clock = self.resources.clock
        last_repair_s = clock.boot_s()
        repair_steps = run_directories.repair_idle_event_files(
            self.resources.data_dir / run_directories.FOLDER, clock.wall_ms
        )
        while True:
            await clock.sleep(LOSS_POLL_INTERVAL_S)
            for runner in [runner for runner in self.runners.values() if runner.is_alive]:
                await record_losses(runner)
            if clock.boot_s() - last_repair_s >= LOSS_REPAIR_INTERVAL_S:
                last_repair_s = clock.boot_s()
                await self.resources.run_in_disk_pool(next, repair_steps)

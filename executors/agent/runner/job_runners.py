"""The collection of job runners on this node."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Collection, Coroutine
from functools import partial
from pathlib import Path
from typing import Any

import msgspec

from executors.agent.events import AgentEvents
from executors.agent.gpu_monitor import GpuMonitor
from executors.agent.reconcile import OVERDUE_S, ActionKind, JobAction, JobStartLimiter, LocalJobPhase
from executors.agent.resources import NodeResources
from executors.agent.runner.job_runner import JobRunner
from executors.agent.runner.reboots import recover_results_of_earlier_boots
from executors.agent.runtime_state import AgentRuntimeState
from executors.agent.state_db import suppress_state_db_errors
from executors.backoff import Backoff
from executors.engines.version_players import extract_code_version_prefix
from executors.jobs.model_inputs import TREE_BY_INPUT
from executors.results.outcome import Failure
from statemachine.commands import Command
from statemachine.commands.jobs import ReleaseJob
from statemachine.queries import Assignment
from statemachine.schema.jobs import Desired

log = logging.getLogger(__name__)


class JobRunnerRegistry(dict[tuple[str, int], JobRunner]):
    """Job runners by (job ID, fencing token). They are started and stopped as each reconciliation pass plans."""

    def __init__(
        self,
        resources: NodeResources,
        runtime: AgentRuntimeState,
        events: AgentEvents,
        gpu_monitor: GpuMonitor,
        limits: JobStartLimiter,
        halt: asyncio.Event,
    ) -> None:
        super().__init__()
        self.resources = resources
        self.runtime = runtime
        self.events = events
        self.gpu_monitor = gpu_monitor
        self.tasks: dict[tuple[str, int], asyncio.Task[None]] = {}
        #: The jobs that were assigned to this node in the last view of the cluster state.
        self.assigned: frozenset[tuple[str, int]] = frozenset()
        self._start_limits = limits
        self._halt = halt

    async def reattach_to_jobs(self) -> None:
        """Reattach to the jobs of this node's previous process. Kill and discard jobs that cannot be resumed."""
        resources = self.resources
        await resources.run_in_disk_pool(recover_results_of_earlier_boots, resources)
        for record in resources.state_db.list_job_records():
            runner = None
            if record.process.boot_id == resources.boot_id:  # No process survives a reboot.
                try:
                    runner = await JobRunner.reattach_to_recorded_job(resources, self.runtime, self.events, record)
                except msgspec.MsgspecError as error:
                    # Another release wrote this record. Kill the process, so that it cannot run in parallel with the
                    # work item's next job.
                    log.error("event=not_adopted job=%s error=%s", record.job, error)
                    await resources.driver.kill_shim_and_job(Path(record.folder), record.process)
            if runner is None:
                resources.state_db.delete_job_record(record.job, record.fence)
                continue
            self[runner.key] = runner
            self.gpu_monitor.record_job_started_on_gpus(runner.job.gpus)
        for runner in self.values():
            if runner.phase is not LocalJobPhase.REPORTED:
                self._start_runner_task(runner, runner.run())
        if self:
            log.info("event=adopted jobs=%d", len(self))

    def perform_action(self, action: JobAction, assignment: Assignment | None) -> None:
        key = (action.job, action.fence)
        runner = self.get(key)
        if action.kind is ActionKind.START and assignment is not None:
            self._start_limits.record_job_start()
            new_runner = self[key] = JobRunner(self.resources, self.runtime, self.events, assignment)
            self._start_runner_task(new_runner, self._run_new_job(new_runner))
        elif action.kind is ActionKind.RESTART and runner is not None:
            self._start_limits.record_job_start()
            self.gpu_monitor.record_job_started_on_gpus(runner.job.gpus)
            runner.permit_restart()
        elif action.kind in (ActionKind.RELEASE, ActionKind.GIVE_UP) and runner is not None:
            runner.release_to_cluster(action.reason)
        elif action.kind in (ActionKind.RELEASE, ActionKind.LOST) and assignment is not None:
            new_runner = self[key] = JobRunner(self.resources, self.runtime, self.events, assignment)
            command: Command = ReleaseJob(*key, action.reason)
            if action.kind is ActionKind.LOST:
                error_class = "lost" if assignment.job.desired is Desired.RUN else "stopped"
                command = Failure(error_class, action.reason).build_fail_job_command(
                    assignment.job, self.resources.clock.wall_ms()
                )
            self._start_runner_task(new_runner, new_runner.report_result_and_clean_up(command))
        elif runner is None:
            return
        elif action.kind is ActionKind.STOP:
            runner.stop("asked" if assignment is None or assignment.job.desired is Desired.STOP else "timeout")
        elif action.kind is ActionKind.KILL and key in self.assigned:
            runner.kill()
        else:
            runner.kill_unassigned_job()

    async def _run_new_job(self, runner: JobRunner) -> None:
        if runner.job.gpus:
            await self.gpu_monitor.prepare_gpus_for_job(runner.job.gpus, self.job_ids_by_gpu())
        await runner.run()

    def _start_runner_task(self, runner: JobRunner, steps: Coroutine[Any, Any, None]) -> None:
        task = asyncio.create_task(steps, name=f"job {runner.job.job}")
        self.tasks[runner.key] = task
        task.add_done_callback(partial(self._on_runner_done, runner))

    def _on_runner_done(self, runner: JobRunner, task: asyncio.Task[None]) -> None:
        """Handle a finished runner task. Log an unexpected exception and report it as the failure of that job only."""
        self.tasks.pop(runner.key, None)
        self.events.reconcile_requested.set()
        if task.cancelled() or task.exception() is None or self._halt.is_set():
            return
        log.error("event=job_fault job=%s", runner.job.job, exc_info=task.exception())
        fault = Failure("infrastructure", f"internal error in the node's agent: {task.exception()!r}")
        runner.phase = LocalJobPhase.ENDED
        self._start_runner_task(runner, self._fail_job_after_fault(runner, fault))

    async def _fail_job_after_fault(self, runner: JobRunner, fault: Failure) -> None:
        """Kill a job's processes and report its failure. Retry each step that raises another unexpected exception."""
        pauses = Backoff(0.1, 60.0).retry_delays()
        are_processes_killed = False
        while True:
            try:
                # The report requeues the work item, whose next job must not run beside this job.
                if not are_processes_killed:
                    await runner.kill_and_wait_for_processes()
                    are_processes_killed = True
                command = fault.build_fail_job_command(runner.job, self.resources.clock.wall_ms())
                await runner.report_result_and_clean_up(command)
                return
            except Exception:
                # The error is a bug of unknown kind. Ending this task would block the work item on this node for good.
                log.exception("event=job_fault job=%s", runner.job.job)
            await asyncio.sleep(next(pauses))
            if are_processes_killed and runner.key not in self.assigned:
                # Only the cleanup remains, which must not block the item. The job directory expires like any other.
                runner.phase = LocalJobPhase.REPORTED
                return

    def remove_finished_runners(self, assigned: Collection[tuple[str, int]]) -> None:
        """Remove the runners of jobs that the cluster state shows as finished."""
        for key, runner in list(self.items()):
            if runner.phase is LocalJobPhase.REPORTED and key not in assigned and key not in self.tasks:
                del self[key]
                template, succeeded = runner.assignment.work.spec.template, not runner.error_class
                if not runner.assignment.work.is_ad_hoc:  # An arbitrary command is no evidence for or against a GPU.
                    self.gpu_monitor.suspects.record_job_outcome(
                        runner.job, template, succeeded=succeeded, has_cuda_error=runner.failed_with_cuda_error
                    )
                with suppress_state_db_errors(*key):
                    self.resources.state_db.delete_job_record(*key)
                self.record_job_finished_on_gpus(runner.job.gpus)

    def record_job_finished_on_gpus(self, gpus: Collection[str]) -> None:
        """Record that a job on these GPUs has finished. GPUs that another job uses or is about to use remain in use."""
        users = (other for other in self.values() if other.is_alive or other.phase is LocalJobPhase.PREPARING)
        shared = {uuid for other in users for uuid in other.job.gpus}
        self.gpu_monitor.record_job_ended_on_gpus(set(gpus) - shared)

    def job_ids_by_gpu(self) -> dict[str, list[str]]:
        """Return the IDs of the jobs on each GPU that is in use."""
        jobs_by_gpu: dict[str, list[str]] = {}
        for runner in self.values():
            for uuid in runner.job.gpus:
                jobs_by_gpu.setdefault(uuid, []).append(runner.job.job)
        return jobs_by_gpu

    def runners_with_renewable_leases(self) -> list[JobRunner]:
        """Return the running jobs that were still assigned to this node in the last view of the cluster state."""
        return [
            runner
            for key, runner in self.items()
            if runner.is_alive and not runner.stop_requests.disowned and key in self.assigned
        ]

    def list_ended_fences(self) -> list[int]:
        """Return the fences of the jobs whose programs have ended, and whose results are yet to be reported."""
        return [runner.job.fence for runner in self.values() if runner.phase is LocalJobPhase.ENDED]

    def list_code_versions_in_use(self) -> set[str]:
        """Return the code versions that unfinished jobs use. The versions of players are digest prefixes."""
        open_jobs = [runner for runner in self.values() if runner.phase is not LocalJobPhase.REPORTED]
        players = (
            runner.assignment.work.spec.params.get(f"participant_{side}", "") for runner in open_jobs for side in "ab"
        )
        return {*(runner.job.version or "" for runner in open_jobs), *map(extract_code_version_prefix, players)} - {""}

    def list_models_in_use(self) -> set[str]:
        """Return the digests of the models that play in unfinished jobs."""
        open_jobs = (runner for runner in self.values() if runner.phase is not LocalJobPhase.REPORTED)
        return {file.digest for runner in open_jobs for file in runner.assignment.inputs if file.name in TREE_BY_INPUT}

    def announce_node_stop(self) -> None:
        """Tell the runners that a SIGTERM to their shims belongs to the shutdown of the node."""
        for runner in self.values():
            runner.stop_requests.node_is_stopping.set()

    def stop_all_jobs(self, reason: str) -> None:
        self.announce_node_stop()
        for runner in list(self.values()):
            if (
                runner.phase in (LocalJobPhase.PREPARING, LocalJobPhase.WAITING)
                and not runner.stop_requests.release_reason
            ):
                runner.release_to_cluster(reason)
            elif runner.phase is LocalJobPhase.RUNNING:
                runner.stop_requests.node_stop_reason = reason
                runner.stop("asked")
            if self.runtime.preemption_notice and (left_s := self.resources.options.notice.left_s) is not None:
                # Reserve half of the remaining time for sending the checkpoint to another node.
                runner.stop_requests.stop_by_s = min(
                    runner.stop_requests.stop_by_s, self.resources.clock.boot_s() + left_s / 2 - OVERDUE_S
                )

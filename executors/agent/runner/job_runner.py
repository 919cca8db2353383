"""Runs one job on this node through these phases:

    PREPARING  fetch the inputs and checkpoint, create the job directory and start the shim
    RUNNING    report `running` and replicate checkpoints until the shim exits (a reattached job may start here)
    STOPPING   like RUNNING, but the job process has been asked to stop
    WAITING    the job process failed; return to PREPARING after the restart delay
    ENDED      determine the outcome, store the outputs and report the result until the cluster responds
    REPORTED   keep the job until the local cluster state shows it as finished

`step_order` lists the steps that run before and after the job process. `reconcile` decides whether a job runs on this
node, and `restart_policy` decides whether a failed process is restarted.
"""

from __future__ import annotations

import asyncio
import logging
import math
import threading

import msgspec

from executors.agent.concurrency import run_in_background
from executors.agent.events import AgentEvents
from executors.agent.reconcile import LocalJob, LocalJobPhase
from executors.agent.resources import NodeResources
from executors.agent.runner.reboots import sync_result_if_report_is_late
from executors.agent.runner.step_order import POST_RUN_STEPS, PRE_RUN_STEPS
from executors.agent.runner.steps.checkpoint_replication import replicate_checkpoints
from executors.agent.runner.steps.checkpoints import (
    has_item_completed,
    save_checkpoint,
)
from executors.agent.runner.steps.failure_reports import build_failure_command, prepare_report_of_unstarted_job
from executors.agent.runner.steps.losses import attach_loss_file
from executors.agent.runner.steps.program import start_program
from executors.agent.runner.steps.progress import JobProgressTracker
from executors.agent.runner.steps.restarts import wait_for_restart
from executors.agent.runner.steps.run_time import attach_run_time
from executors.agent.runner.steps.shared_lines import report_lines_while_last_line_runs
from executors.agent.runner.steps.start_lease import extend_lease_during_downloads
from executors.agent.runner.steps.step import JobOutcome, JobStartError, LocalRestartState, PreparedJob
from executors.agent.runner.steps.stop_requests import JobPreparationCancelled, JobStopRequests
from executors.agent.runner.unknown_jobs import is_job_unknown, report_unknown_job
from executors.agent.runtime_state import AgentRuntimeState
from executors.agent.state_db import JobRecord, suppress_state_db_errors
from executors.backoff import Backoff
from executors.jobs.job_dir import CheckpointDirectory, JobDir
from executors.process.control import ProcessIdentity
from executors.results.outcome import Failure
from executors.results.output_errors import may_be_gpu_fault
from executors.results.stopped_jobs import convert_refusal_to_stop
from executors.threads import run_in_thread_pool
from executors.tracking.recorder import LossRecorder
from statemachine.commands import Command
from statemachine.commands.jobs import CompleteJob, FailJob, ReportJob
from statemachine.errors import Code, Done, Rejected, Result
from statemachine.queries import Assignment
from statemachine.replica import ReplicaError
from statemachine.schema.jobs import Actual

log = logging.getLogger(__name__)

#: Rejection codes after which there is nothing more to report about a job.
_SETTLED = frozenset({Code.STALE_FENCE, Code.NOT_FOUND, Code.ILLEGAL_TRANSITION})

_decode_assignment = msgspec.msgpack.Decoder(Assignment).decode
_decode_failure = msgspec.msgpack.Decoder(Failure).decode


class JobRunner:
    """Runs one job under one fencing token. Call its methods from the agent's event loop."""

    def __init__(
        self, resources: NodeResources, runtime: AgentRuntimeState, events: AgentEvents, assignment: Assignment
    ) -> None:
        self.resources = resources
        self.runtime = runtime
        self.events = events
        self.assignment = assignment
        self.job = assignment.job
        self.checkpoint = CheckpointDirectory(resources.data_dir, self.job.work, resources.store.blobs)
        self.phase = LocalJobPhase.PREPARING
        self.process: ProcessIdentity | None = None
        #: Time at which the job process was first started.
        self.started_at_s = 0.0
        self.is_uploading = False
        self.stop_requests = JobStopRequests()
        self.restarts = LocalRestartState()
        #: Error class of the job's failure, or empty if the job did not fail.
        self.error_class = ""
        #: Whether the job failed with a CUDA error that a faulty GPU could have caused.
        self.failed_with_cuda_error = False
        #: The start of the job and a heartbeat can renew the lease at once, in different threads.
        self._lease_lock = threading.Lock()
        self._starting_report: asyncio.Future[Result | None] | None = None
        self.switch_to_latest_job_dir()

    def switch_to_latest_job_dir(self) -> None:
        """Switch to the job directory of the latest start. Each restart has its own directory."""
        self.folder = JobDir(self.resources.data_dir, *self.key, self.job.work, self.restarts.started_restart_count)
        self.progress = JobProgressTracker(self.folder, self.assignment.template)
        self.losses = (
            None
            if self.job.rank
            else LossRecorder.create_for_training_job(self.resources.data_dir, self.folder, self.assignment)
        )

    @classmethod
    async def reattach_to_recorded_job(
        cls, resources: NodeResources, runtime: AgentRuntimeState, events: AgentEvents, record: JobRecord
    ) -> JobRunner | None:
        """Reattach to a job that an earlier node process started, and return its runner.

        If the job process never ran, kill any leftover processes and return None. Raises msgspec.MsgspecError.
        """
        runner = cls(resources, runtime, events, _decode_assignment(record.assignment))
        runner.started_at_s, runner.stop_requests.stop_cause = record.started_at_s, record.stop_cause
        failure = _decode_failure(record.failure) if record.failure else None
        runner.restarts = LocalRestartState(record.restarts, failure, record.due_s)
        runner.switch_to_latest_job_dir()
        if record.is_reported or record.due_s:
            runner.phase = LocalJobPhase.REPORTED if record.is_reported else LocalJobPhase.WAITING
            return runner
        driver, path = resources.driver, runner.folder.path
        runner.process = await driver.find_running_shim(path, record.process)
        if runner.process is None:
            runner.phase = LocalJobPhase.ENDED
            if record.process.pid == 0 and not await driver.has_exit_record(path):
                await driver.kill_leftover_processes(path)
                if runner.restarts.failure is None:
                    return None
                runner.phase = LocalJobPhase.WAITING  # The job ran before, so it cannot be released. Retry the restart.
            return runner
        if record.process.pid == 0:
            resources.state_db.record_shim_process(*runner.key, runner.process)
        runner.phase = LocalJobPhase.RUNNING
        if record.stop_cause:
            runner.phase = LocalJobPhase.STOPPING
            runner.stop_requests.stop_by_s = resources.clock.boot_s() + runner.grace_s
            # The earlier node process may have died before sending the signal.
            driver.request_job_stop(path, runner.process)
        return runner

    # --- Properties ---

    @property
    def key(self) -> tuple[str, int]:
        return self.job.job, self.job.fence

    @property
    def grace_s(self) -> float:
        """The time between SIGTERM and SIGKILL. It is at most half a lease, so that a fresh lease never triggers a
        stop.
        """
        template = self.assignment.template
        grace_ms = (template.grace_ms if template else 0) or self.runtime.timing.grace_ms
        return min(grace_ms, self.job.lease_ms / 2) / 1000

    @property
    def lease_ends_s(self) -> float:
        """The time at which the shim must stop the job process unless the lease is renewed.

        This is infinite until the cluster has responded to this node process. The responses then determine who owns the
        job.
        """
        if not self.runtime.last_heartbeat_s:
            return math.inf
        return self._compute_shim_deadline_s() - self.resources.options.margin_s

    def _compute_shim_deadline_s(self) -> float:
        lease_end_s = self.runtime.last_heartbeat_s + self.job.lease_ms / 1000
        if not self.job.outlasts_lease:
            return lease_end_s
        # The shim enforces the time limit if the agent cannot. It stops the job a grace period and a margin early.
        time_limit_s = self.started_at_s + self.job.timeout_ms / 1000
        return max(lease_end_s, time_limit_s + self.grace_s + self.resources.options.margin_s)

    @property
    def is_alive(self) -> bool:
        return self.phase in (LocalJobPhase.RUNNING, LocalJobPhase.STOPPING)

    def local_job_state(self) -> LocalJob:
        """Return the job's local state, which `reconcile` compares with the cluster's assignments."""
        return LocalJob(
            *self.key,
            work=self.job.work,
            phase=self.phase,
            started_at_s=self.started_at_s,
            stop_by_s=self.stop_requests.stop_by_s,
            gpus=self.job.gpus,
            ordered_at_s=self.stop_requests.ordered_at_s,
            due_s=self.restarts.due_s,
            lease_ends_s=self.lease_ends_s,
            is_uploading=self.is_uploading,
            is_disowned=self.stop_requests.disowned,
        )

    # --- Requests from the agent ---

    def stop(self, cause: str) -> None:
        """Stop the job process gracefully. `cause` is `asked` or `timeout`."""
        self.stop_requests.stop_cause = cause
        self.phase = LocalJobPhase.STOPPING
        self.stop_requests.stop_by_s = self.resources.clock.boot_s() + self.grace_s
        with suppress_state_db_errors(*self.key):
            self.resources.state_db.record_stop_cause(*self.key, cause)
        if self.process is not None:
            self.resources.driver.request_job_stop(self.folder.path, self.process)

    def kill(self) -> None:
        """Kill the job process immediately. If the shim ignored an earlier request, kill the shim too."""
        is_repeated = self.is_alive and self.stop_requests.ordered_at_s > 0
        self.stop_requests.ordered_at_s = self.resources.clock.boot_s()
        if self.process is None:
            return
        if is_repeated:
            self.resources.driver.force_kill(self.folder.path, self.process)
        else:
            self.resources.driver.request_job_kill(self.folder.path, self.process)

    async def kill_and_wait_for_processes(self) -> None:
        """Kill the shim and the job's processes, and wait until they have exited."""
        driver = self.resources.driver
        self.kill()
        # An error may have interrupted a start or restart before the shim's identity was recorded.
        unknown_shim = ProcessIdentity(self.resources.boot_id, pid=0, ticks=0)
        shim = await driver.find_running_shim(self.folder.path, unknown_shim) or self.process
        if shim is not None:
            await driver.kill_shim_and_job(self.folder.path, shim)
        elif self.started_at_s:
            await driver.kill_leftover_processes(self.folder.path)

    def kill_unassigned_job(self) -> None:
        """End a job that is no longer assigned to this node, without reporting or publishing its results.

        A job that the cluster does not know gets its grace period. The successor of any other may already be running.
        """
        requests = self.stop_requests
        may_stop_gracefully = self.is_alive and not requests.disowned and is_job_unknown(self)
        requests.disowned = True
        requests.interrupt_current_step()
        if not may_stop_gracefully:
            self.kill()
        elif self.phase is LocalJobPhase.RUNNING:
            self.stop("asked")

    def release_to_cluster(self, reason: str) -> None:
        """Release the job back to the cluster before its process starts. If an earlier start failed, report that
        failure.
        """
        self.stop_requests.release_reason = reason
        self.stop_requests.ordered_at_s = self.resources.clock.boot_s()
        self.stop_requests.interrupt_current_step()

    def permit_restart(self) -> None:
        """Allow a waiting job to restart its process."""
        if not self.stop_requests.cancel_reason:
            self.restarts.permitted.set()

    def renew_lease(self) -> None:
        """Send the deadline that follows from the last heartbeat to the shim. Blocking."""
        self._send_deadline_to_shim(self._compute_shim_deadline_s())

    def limit_to_one_more_lease(self) -> None:
        """Let the shim stop a job that outlasts its lease, unless an agent renews the lease again. Blocking."""
        if self.is_alive and self.job.outlasts_lease:
            lease_end_s = self.resources.clock.boot_s() + self.job.lease_ms / 1000
            self._send_deadline_to_shim(min(lease_end_s, self._compute_shim_deadline_s()))

    def _send_deadline_to_shim(self, deadline_s: float) -> None:
        try:
            with self._lease_lock:
                self.resources.driver.renew_lease(self.folder.path, deadline_s)
        except OSError as error:
            # The shim stops the job when the previous lease expires, as the cluster expects.
            log.warning("event=lease_not_written job=%s error=%s", self.job.job, error)

    # --- Job lifecycle ---

    async def run(self) -> None:
        """Run the job from its current phase until the cluster has acknowledged its result."""
        while True:
            if self.phase is LocalJobPhase.WAITING:
                await wait_for_restart(self)
            if self.phase is LocalJobPhase.PREPARING:
                try:
                    with self.resources.store.blobs.pin_files(self._list_input_and_checkpoint_digests()):
                        await self._prepare_and_start_process()
                except (JobPreparationCancelled, JobStartError) as reason:
                    self.phase = LocalJobPhase.ENDED
                    await self.report_result_and_clean_up(await prepare_report_of_unstarted_job(self, reason))
                    return
            async with run_in_background(sync_result_if_report_is_late(self)):
                if self.is_alive:
                    await self._wait_for_process_exit()
                outcome = await self._run_post_run_steps()
                if self.phase is not LocalJobPhase.WAITING:
                    await self.report_result_and_clean_up(
                        build_failure_command(self, outcome.failure, outcome) if outcome.failure else outcome.report
                    )
                    return

    def _list_input_and_checkpoint_digests(self) -> list[str]:
        digests = [file.digest for file in self.assignment.inputs]
        if self.assignment.checkpoint:
            digests.append(self.assignment.checkpoint.digest)
        return digests

    async def _prepare_and_start_process(self) -> None:
        """Run the preparation steps and start the job process. Raises JobPreparationCancelled and JobStartError."""
        prepared = PreparedJob()
        digests = self._list_input_and_checkpoint_digests()
        if self.assignment.packed:
            digests.append(self.assignment.packed.digest)
        try:
            with self.resources.store.blobs.waiting_jobs.track_job(self.job.job, self.resources.peer, digests):
                async with extend_lease_during_downloads(self):
                    for step in PRE_RUN_STEPS:
                        await step(self, prepared)
                        self.stop_requests.raise_if_cancelled()
        except OSError as error:
            raise JobStartError("infrastructure", f"cannot store the job's inputs: {error}") from error
        await start_program(self, prepared)
        if self.job.outlasts_lease and not self.stop_requests.disowned:
            # The shim starts with the ordinary lease, so that no program starts long after the last heartbeat.
            await run_in_thread_pool(self.resources.start_pool, self.renew_lease)

    async def _run_post_run_steps(self) -> JobOutcome:
        """Run the `POST_RUN_STEPS` steps and return the outcome. If a restart is scheduled, the phase becomes
        `WAITING`.
        """
        self.phase = LocalJobPhase.ENDED
        self.events.reconcile_requested.set()
        outcome, exited_at_s = JobOutcome(), self.resources.clock.boot_s()
        for step in POST_RUN_STEPS:
            await step(self, outcome)
            if outcome.skip_remaining_steps:
                break
        if outcome.report is not None:
            output_ms = round(1_000 * (self.resources.clock.boot_s() - exited_at_s))
            outcome.report = msgspec.structs.replace(outcome.report, output_ms=output_ms)
        return outcome

    def report_starting(self) -> None:
        """Report `starting` in the background. If the fencing token turns out to be stale, the job is disowned."""
        if self._starting_report is None:
            command = ReportJob(*self.key, Actual.STARTING, self.resources.clock.wall_ms())
            self._starting_report = asyncio.ensure_future(self.report_to_cluster(command))

    async def _wait_for_process_exit(self) -> None:
        """Report the job as running, and wait for its shim to exit."""
        if self.restarts.failure is None and not self.stop_requests.disowned:
            await self.report_to_cluster(ReportJob(*self.key, Actual.RUNNING, self.resources.clock.wall_ms()))
        if self.process is not None:
            async with (
                run_in_background(replicate_checkpoints(self)),
                run_in_background(report_lines_while_last_line_runs(self)),
            ):
                await self.resources.driver.wait_for_shim_exit(self.folder.path, self.process)

    # --- Reporting ---

    async def report_result_and_clean_up(self, command: Command | None) -> None:
        """Report the job's result, unless the job is no longer assigned to this node, and clean up."""
        resources = self.resources
        self.phase = LocalJobPhase.ENDED
        if self._starting_report is not None:
            self._starting_report.cancel()
        outputs = [output.digest for output in command.outputs] if isinstance(command, CompleteJob) else []
        if isinstance(command, FailJob) and command.results:
            outputs = [command.results.digest]
        loss_files: list[str] = []
        if isinstance(command, CompleteJob | FailJob) and self.started_at_s and not self.stop_requests.disowned:
            command = await attach_loss_file(self, await attach_run_time(self, command))
            loss_files = [command.loss_file.digest] if command.loss_file else []
        with resources.store.blobs.pin_files(outputs + loss_files):
            result = None
            if command is not None and not self.stop_requests.disowned:
                result = await self.report_to_cluster(command)
            if isinstance(result, Rejected) and isinstance(command, CompleteJob) and result.code not in _SETTLED:
                # The cluster rejected the result itself. Report a failure, so that the job is not retried indefinitely.
                error_class = "infrastructure" if result.code == Code.INTERNAL else "no_output"
                failure = Failure(
                    error_class, f"the cluster rejected the job's result: {result.detail}", command.exit_code
                )
                if command.stopped:
                    failure = convert_refusal_to_stop(failure, self.stop_requests.stop_cause)
                    await save_checkpoint(self)
                await self.report_result_and_clean_up(build_failure_command(self, failure))
                return
            published = _is_result_accepted(command, result)
            succeeded = published or (self.job.rank > 0 and isinstance(command, CompleteJob))
            if published:
                self.runtime.completed_jobs += 1
            if published or (outputs and isinstance(result, Done) and self.assignment.work.is_ad_hoc):
                self.events.files_registered.emit(outputs)
        if isinstance(result, Rejected):
            log.warning("event=report_refused job=%s code=%s detail=%s", self.job.job, result.code, result.detail)
        if self.started_at_s and (self.stop_requests.disowned or isinstance(result, Rejected)):
            await report_unknown_job(self)
        self.error_class = "" if succeeded else "unknown"
        if isinstance(command, FailJob):
            self.error_class = command.error_class
            self.failed_with_cuda_error = may_be_gpu_fault(command.error_class, command.error)
            if command.error_class != "stopped":
                self.runtime.failed_jobs += 1
        with suppress_state_db_errors(*self.key):
            resources.state_db.mark_job_reported(*self.key)
        await resources.driver.delete_job_files(
            self.folder, checkpoint=self.job.work if published or self.job.rank or has_item_completed(self) else ""
        )
        self.phase = LocalJobPhase.REPORTED
        self.events.reconcile_requested.set()

    async def report_to_cluster(self, command: Command) -> Result | None:
        """Propose a command, retrying until the cluster responds. Return None if the job is no longer assigned here."""
        pauses = Backoff(0.1, 5.0).retry_delays()
        while not self.stop_requests.disowned:
            try:
                (result,) = await self.resources.replica.propose([command])
            except ReplicaError as error:
                pause_s = next(pauses)
                log.info("event=report_waits job=%s retry_s=%.1f error=%s", self.job.job, pause_s, error)
                await asyncio.sleep(pause_s)
                continue
            if isinstance(result, Rejected) and result.code == Code.STALE_FENCE:
                self.kill_unassigned_job()
            return result
        return None


def _is_result_accepted(command: Command | None, result: Result | None) -> bool:
    """Return whether the cluster accepted the job's result. It does not if the work item had already finished."""
    if not isinstance(command, CompleteJob) or not isinstance(result, Done):
        return False
    return isinstance(result.value, dict) and bool(result.value.get("published"))

"""One job on this node: prepare, start, wait, judge, publish, report.

    PREPARING  fetch inputs and checkpoint, make the job directory, start the shim
    RUNNING    report `running`, replicate checkpoints until the shim ends      (an adopted job may begin here)
    STOPPING   the same, after the program was told to end
    WAITING    its program failed and starts again in a while: back to PREPARING
    ENDED      judge, store the outputs, report until answered
    REPORTED   kept until the committed jobs show its end

What happens before and after the program are steps of one concern each, in `BEFORE` and `AFTER`. `reconcile` decides
whether a job runs here at all, `restart_policy` whether a failed program starts again.
"""

from __future__ import annotations

import asyncio
import logging
import math
from collections.abc import Awaitable, Callable
from dataclasses import replace

import msgspec

from executors.agent.context import AgentContext
from executors.agent.reconcile import LocalJob, Phase
from executors.agent.runner.restart_policy import after_restarts
from executors.agent.runner.steps.checkpoint_replication import replicating_checkpoints
from executors.agent.runner.steps.checkpoints import restore_checkpoint, save_after_failure, save_checkpoint
from executors.agent.runner.steps.inputs import fetch_inputs
from executors.agent.runner.steps.losses import keep_losses
from executors.agent.runner.steps.orders import Cancelled, Orders
from executors.agent.runner.steps.players import prepare_players
from executors.agent.runner.steps.program import make_folder, require_template, start_program
from executors.agent.runner.steps.progress import ProgressReports
from executors.agent.runner.steps.project import prepare_project
from executors.agent.runner.steps.restarts import confirm_restart, restart, wait_for_restart
from executors.agent.runner.steps.results import collect, judge, publish, refuse_repeated_games
from executors.agent.runner.steps.step import End, JobContext, LocalRestarts, NotStarted, Prepared
from executors.agent.state_db import JobRecord
from executors.backoff import Backoff
from executors.jobs.job_dir import Checkpoint, JobDir
from executors.process.control import ProcessIdentity
from executors.results.outcome import Failure, fails_over_cuda
from executors.tracking.recorder import LossRecorder
from statemachine.commands import Command
from statemachine.commands.jobs import CompleteJob, FailJob, ReleaseJob, ReportJob
from statemachine.errors import Code, Done, Rejected, Result
from statemachine.queries import Assignment
from statemachine.replica import ReplicaError
from statemachine.schema.jobs import Actual

log = logging.getLogger(__name__)

#: answers after which there is nothing left to report about a job
_SETTLED = frozenset({Code.STALE_FENCE, Code.NOT_FOUND, Code.ILLEGAL_TRANSITION})

#: characters of the reason with which a job is handed back
MAX_REASON = 256

_decode_assignment = msgspec.msgpack.Decoder(Assignment).decode
_decode_failure = msgspec.msgpack.Decoder(Failure).decode

#: before a program starts, in this order; each may raise Cancelled, NotStarted and OSError
BEFORE: tuple[Callable[[JobContext, Prepared], Awaitable[None]], ...] = (
    require_template,
    fetch_inputs,
    prepare_project,
    prepare_players,
    restore_checkpoint,
    confirm_restart,
    make_folder,
)
#: after it has ended, in this order
AFTER: tuple[Callable[[JobContext, End], Awaitable[None]], ...] = (
    collect,
    keep_losses,
    judge,
    restart,
    save_after_failure,
    refuse_repeated_games,
    publish,
)


class JobRunner:
    """Runs one job under one fence. The agent's loop calls all methods."""

    def __init__(self, context: AgentContext, assignment: Assignment) -> None:
        self.context = context
        self.assignment = assignment
        self.job = assignment.job
        self.checkpoint = Checkpoint(context.data_dir, self.job.work, context.blobs)
        self.phase = Phase.PREPARING
        self.process: ProcessIdentity | None = None
        #: when its program was first started
        self.started_at_s = 0.0
        self.orders = Orders()
        self.restarts = LocalRestarts()
        #: an error of the agent itself was reported as its end
        self.fault_reported = False
        #: how it failed; empty when it did not
        self.error_class = ""
        #: it failed with a CUDA error that may be the device's fault
        self.over_cuda = False
        self._starting_report: asyncio.Future[Result | None] | None = None
        self.use_job_dir()

    def use_job_dir(self) -> None:
        """Use the directory of the last start. Each start has its own."""
        self.folder = JobDir(self.context.data_dir, *self.key, self.job.work, self.restarts.begun)
        self.progress = ProgressReports(self.folder, self.assignment.template)
        self.losses = LossRecorder.of(self.context.data_dir, self.folder, self.assignment)

    @classmethod
    async def adopt(cls, context: AgentContext, record: JobRecord) -> JobRunner | None:
        """The runner of a job that an earlier node process started; None when its program never ran.

        What is left of one that never ran is ended. Raises msgspec.MsgspecError.
        """
        runner = cls(context, _decode_assignment(record.assignment))
        runner.started_at_s, runner.orders.stop_cause = record.started_at_s, record.stop_cause
        failure = _decode_failure(record.failure) if record.failure else None
        runner.restarts = LocalRestarts(record.restarts, failure, record.due_s)
        runner.use_job_dir()
        if record.reported or record.due_s:
            runner.phase = Phase.REPORTED if record.reported else Phase.WAITING
            return runner
        driver, path = context.driver, runner.folder.path
        runner.process = await driver.find(path, record.process)
        if runner.process is None:
            runner.phase = Phase.ENDED
            if record.process.pid == 0 and not await driver.has_ended(path):
                await driver.end_leftovers(path)
                if runner.restarts.failure is None:
                    return None
                runner.phase = Phase.WAITING  # it ran before, so it cannot be handed back: its restart is made again
            return runner
        if record.process.pid == 0:
            context.state_db.handle(*runner.key, runner.process)
        runner.phase = Phase.RUNNING
        if record.stop_cause:
            runner.phase = Phase.STOPPING
            runner.orders.stop_by_s = context.clock.boot_s() + runner.grace_s
            driver.stop(path, runner.process)  # the earlier node process may have died before it did
        return runner

    # --- what it is ------------------------------------------------------------------------------

    @property
    def key(self) -> tuple[str, int]:
        return self.job.job, self.job.fence

    @property
    def grace_s(self) -> float:
        """SIGTERM to SIGKILL; at most half a lease, so that a fresh lease never calls for a stop."""
        template = self.assignment.template
        grace_ms = (template.grace_ms if template else 0) or self.context.timing.grace_ms
        return min(grace_ms, self.job.lease_ms / 2) / 1000

    @property
    def lease_ends_s(self) -> float:
        """When the shim would have to end the program.

        Unknown until the cluster has answered this node process; its answers say then whose the job is.
        """
        if not self.context.heard_s:
            return math.inf
        return self.context.heard_s + self.job.lease_ms / 1000 - self.context.options.margin_s

    @property
    def is_alive(self) -> bool:
        return self.phase in (Phase.RUNNING, Phase.STOPPING)

    def local_job(self) -> LocalJob:
        """The job as `reconcile` compares it with the committed ones."""
        return LocalJob(
            *self.key,
            work=self.job.work,
            phase=self.phase,
            started_at_s=self.started_at_s,
            stop_by_s=self.orders.stop_by_s,
            gpus=self.job.gpus,
            ordered_at_s=self.orders.ordered_at_s,
            due_s=self.restarts.due_s,
            lease_ends_s=self.lease_ends_s,
        )

    # --- orders of the agent ---------------------------------------------------------------------

    def stop(self, cause: str) -> None:
        """End the program with its grace. `cause` is `asked` or `timeout`."""
        self.orders.stop_cause = cause
        self.phase = Phase.STOPPING
        self.orders.stop_by_s = self.context.clock.boot_s() + self.grace_s
        self.context.note(lambda job, fence: self.context.state_db.stopping(job, fence, cause), self.key)
        if self.process is not None:
            self.context.driver.stop(self.folder.path, self.process)

    def kill(self) -> None:
        """End the program at once; a shim that ignored an earlier kill is killed as well."""
        again, self.orders.ordered_at_s = self.is_alive and self.orders.ordered_at_s > 0, self.context.clock.boot_s()
        if self.process is not None:
            driver = self.context.driver
            (driver.force_kill if again else driver.kill)(self.folder.path, self.process)

    def disown(self) -> None:
        """End a job that is not this node's any more. Nothing of it is reported or published."""
        self.orders.disowned = True
        self.orders.interrupt()
        self.kill()

    def release(self, reason: str) -> None:
        """Hand the job back before its program starts; after a failed start report that failure."""
        self.orders.release_reason = reason
        self.orders.ordered_at_s = self.context.clock.boot_s()
        self.orders.interrupt()

    def restart(self) -> None:
        """Start the program of a waiting job again."""
        if not self.orders.cancel_reason:
            self.restarts.permitted.set()

    def renew(self, ends_at_s: float) -> None:
        """Tell the shim the new end of the lease."""
        try:
            self.context.driver.renew(self.folder.path, ends_at_s)
        except OSError as error:
            # The shim ends the program with the old lease, as the cluster will assume.
            log.warning("event=lease_not_written job=%s error=%s", self.job.job, error)

    # --- the life of a job -----------------------------------------------------------------------

    async def run(self) -> None:
        """See the job through to its answered report, from whatever phase it is in."""
        while True:
            if self.phase is Phase.WAITING:
                await wait_for_restart(self)
            if self.phase is Phase.PREPARING:
                try:
                    with self.context.blobs.pinned(self._files_in_use()):
                        await self._start()
                except (Cancelled, NotStarted) as reason:
                    await self._report_not_started(reason)
                    return
            if self.is_alive:
                await self._wait_for_end()
            end = await self._finish()
            if self.phase is not Phase.WAITING:
                await self.close(self._failure_report(end.failure) if end.failure else end.report)
                return

    def _files_in_use(self) -> list[str]:
        saved = self.assignment.checkpoint
        return [item.digest for item in (*self.assignment.inputs, *([saved] if saved else []))]

    async def _start(self) -> None:
        """Raises Cancelled and NotStarted."""
        start = Prepared()
        try:
            for step in BEFORE:
                await step(self, start)
                self.orders.check()
        except OSError as error:
            raise NotStarted("infrastructure", f"its inputs could not be stored: {error}") from error
        await start_program(self, start)

    async def _finish(self) -> End:
        """Find out how the program ended, and whether it starts again: then the phase is `WAITING`."""
        self.phase = Phase.ENDED
        self.context.wake()
        end = End()
        for step in AFTER:
            await step(self, end)
            if end.over:
                break
        return end

    def report_starting(self) -> None:
        """Nothing waits for the answer: one that says that the fence is over disowns the job by itself."""
        if self._starting_report is None:
            command = ReportJob(*self.key, Actual.STARTING, self.context.clock.wall_ms())
            self._starting_report = asyncio.ensure_future(self.report(command))

    async def _report_not_started(self, reason: Cancelled | NotStarted) -> None:
        """Hand back a job that never ran; one that ran before has failed."""
        self.phase = Phase.ENDED
        if self.restarts.failure is not None and not self.orders.disowned:
            await save_checkpoint(self)
        if isinstance(reason, NotStarted):
            await self.close(self._failure_report(reason.failure))
        elif self.restarts.failure is None:
            await self.close(ReleaseJob(*self.key, self.orders.cancel_reason[:MAX_REASON]))
        else:
            starts = self.restarts.begun
            log.info("event=job_not_restarted job=%s fence=%d restarts=%d reason=%s", *self.key, starts, reason)
            text = f"it was not started again ({reason}): {self.restarts.failure.error}"
            failure = replace(self.restarts.failure, error=after_restarts(starts, text))
            await self.close(failure.command(self.job, self.context.clock.wall_ms()))

    async def _wait_for_end(self) -> None:
        """Report that the program runs, and return when its shim has ended."""
        if self.restarts.failure is None and not self.orders.disowned:
            await self.report(ReportJob(*self.key, Actual.RUNNING, self.context.clock.wall_ms()))
        if self.process is not None:
            async with replicating_checkpoints(self):
                await self.context.driver.wait(self.folder.path, self.process)

    # --- report ----------------------------------------------------------------------------------

    async def close(self, command: Command | None) -> None:
        """Report the end of the job, unless it is another node's, and clean up."""
        context = self.context
        self.phase = Phase.ENDED
        if self._starting_report is not None:
            self._starting_report.cancel()
        outputs = [output.digest for output in command.outputs] if isinstance(command, CompleteJob) else []
        with context.blobs.pinned(outputs):
            result = await self.report(command) if command is not None and not self.orders.disowned else None
            if isinstance(result, Rejected) and isinstance(command, CompleteJob) and result.code not in _SETTLED:
                # The cluster refuses the result itself. Reported as a failure, it is not repeated for ever.
                kind = "infrastructure" if result.code == Code.INTERNAL else "no_output"
                refused = Failure(kind, f"its result was refused: {result.detail}", command.exit_code)
                await self.close(self._failure_report(refused))
                return
            published = _is_published(command, result)
            if published:
                context.completed += 1
                context.made(outputs)
        if isinstance(result, Rejected):
            log.warning("event=report_refused job=%s code=%s detail=%s", self.job.job, result.code, result.detail)
        self.error_class = "" if published else "unknown"
        if isinstance(command, FailJob):
            self.error_class = command.error_class
            self.over_cuda = fails_over_cuda(command.error_class, command.error)
            context.failed += command.error_class != "stopped"
        context.note(context.state_db.reported, self.key)
        await context.driver.clear(self.folder, checkpoint=self.job.work if published else "")
        self.phase = Phase.REPORTED
        context.wake()

    async def report(self, command: Command) -> Result | None:
        """Propose the command until it is answered; None when the job is another node's."""
        pauses = Backoff(0.1, 5.0).pauses()
        while not self.orders.disowned:
            try:
                (result,) = await self.context.propose([command])
            except ReplicaError as error:
                pause_s = next(pauses)
                log.info("event=report_waits job=%s retry_s=%.1f error=%s", self.job.job, pause_s, error)
                await asyncio.sleep(pause_s)
                continue
            if isinstance(result, Rejected) and result.code == Code.STALE_FENCE:
                self.disown()
            return result
        return None

    def _failure_report(self, failure: Failure) -> FailJob:
        """The command that reports a failure, with the restarts that came before it."""
        failure = replace(failure, error=after_restarts(self.restarts.count, failure.error))
        return failure.command(self.job, self.context.clock.wall_ms())


def _is_published(command: Command | None, result: Result | None) -> bool:
    """Whether the cluster counted the job's result; it does not when the item was ended before."""
    if not isinstance(command, CompleteJob) or not isinstance(result, Done):
        return False
    return isinstance(result.value, dict) and bool(result.value.get("published"))

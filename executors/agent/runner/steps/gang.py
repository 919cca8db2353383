"""Steps for a member of a gang, which runs one work item on several nodes. They do nothing for other jobs."""

from __future__ import annotations

import asyncio
import contextlib
import socket
from collections.abc import Callable

from msgspec.structs import replace

from executors.agent.runner.steps.step import JobContext, JobOutcome, JobStartError, PreparedJob
from executors.agent.runner.steps.stop_requests import JobPreparationCancelled
from executors.jobs.error_summary import PEER_ERROR
from executors.machine.gang_network import find_interface_address
from executors.pacing import PollTimer
from executors.results.outcome import Failure, Success
from statemachine.commands.gangs import ReportMemberReady
from statemachine.errors import Rejected
from statemachine.replica import ReplicaError
from statemachine.schema.jobs import Desired, Job
from statemachine.settings.templates import Template

#: The longest pause between two checks of a member's row. Without one, every Raft log entry would trigger a check.
MAX_PAUSE_S = 0.05
#: How long a member that has lost its connection waits for another member to report the cause.
PEER_ERROR_DELAY_S = 15.0


async def discard_local_checkpoint(runner: JobContext, prepared: PreparedJob) -> None:
    """Delete checkpoint files that an earlier attempt left on this node, so that all members resume from the same ones.

    Rank 0 may have saved files that it could not register, and the other ranks' files are never registered.
    """
    if runner.job.gang:
        await runner.resources.run_in_disk_pool(runner.checkpoint.discard)


async def wait_at_gang_start_barrier(runner: JobContext, prepared: PreparedJob) -> None:
    """Report that this member is prepared, and wait for the others. The job then has the rendezvous address."""
    if not runner.job.gang:
        return
    resources, checkpoint = runner.resources, runner.assignment.checkpoint
    interface = resources.options.gang_interface
    address = await resources.run_in_disk_pool(find_interface_address, interface)
    if not address:
        raise JobStartError("infrastructure", f"the node's gang_interface {interface!r} has no IPv4 address")
    command = ReportMemberReady(*runner.key, checkpoint.digest if checkpoint else "")
    # The socket keeps the port free until the barrier opens. It never accepts a connection.
    with socket.socket() as port_holder:
        if not runner.job.rank:
            try:
                port_holder.bind((address, 0))
            except OSError as error:
                raise JobStartError("infrastructure", f"cannot reserve a port on {address}: {error}") from error
            command = replace(command, address=address, port=port_holder.getsockname()[1])
        response = await runner.stop_requests.await_interruptible_step(runner.report_to_cluster(command))
        runner.stop_requests.raise_if_cancelled()
        if isinstance(response, Rejected):
            raise JobStartError("infrastructure", f"cannot join the start barrier: {response.detail}")
        runner.job = await runner.stop_requests.await_interruptible_step(_wait_for_other_members(runner))
    runner.assignment = replace(runner.assignment, job=runner.job)


async def _wait_for_other_members(runner: JobContext) -> Job:
    """Return this member's row once the barrier is open. If the gang is stopped, the agent interrupts the wait."""
    return await _wait_for_job(runner, lambda job: bool(job.gang and job.gang.may_start) and job.desired is Desired.RUN)


async def _wait_for_job(runner: JobContext, condition: Callable[[Job], bool]) -> Job:
    """Return this member's row once the row meets a condition."""
    resources, name = runner.resources, runner.job.job
    timer = PollTimer(MAX_PAUSE_S)
    while True:
        with contextlib.suppress(ReplicaError):
            job, index = await resources.replica.read_with_index(lambda state: state.jobs.get(name))
            if job is not None and condition(job):
                return job
            await resources.replica.wait_for_index(index + 1, resources.options.tick_s)
        await asyncio.sleep(timer.compute_pause_s())


def copy_template_without_outputs(template: Template) -> Template:
    """Return the template for a rank other than 0, from which no outputs are collected."""
    return replace(template, outputs=(), summary="", result=())


async def adjust_gang_member_outcome(runner: JobContext, outcome: JobOutcome) -> None:
    """Turn a partial result into a stop, so that the gang resumes from its checkpoint. Only rank 0 needs a result."""
    if not runner.job.gang:
        return
    if outcome.success is not None and outcome.success.stopped:
        outcome.record_failure(Failure("stopped", "the job was stopped before it finished", outcome.success.exit_code))
    elif runner.job.rank and (outcome.failure is None or _failed_only_for_missing_result(outcome.failure)):
        outcome.success, outcome.failure = Success({}, {}, (), None, stopped=False, exit_code=0), None


async def delay_report_of_peer_error(runner: JobContext, outcome: JobOutcome) -> None:
    """Let the member that has caused a connection error report first, because the first failure counts as the cause.

    A failed program closes its connections before its launcher exits, so a healthy member can be the first to end.
    """
    if not runner.job.gang or outcome.failure is None or runner.stop_requests.stop_cause:
        return
    if PEER_ERROR.search(outcome.failure.error.partition("\n")[0]):
        with contextlib.suppress(TimeoutError, JobPreparationCancelled):
            async with runner.resources.clock.timeout(PEER_ERROR_DELAY_S):
                await runner.stop_requests.await_interruptible_step(_wait_until_gang_stops(runner))


async def _wait_until_gang_stops(runner: JobContext) -> None:
    await _wait_for_job(runner, lambda job: job.desired is Desired.STOP)


def _failed_only_for_missing_result(failure: Failure) -> bool:
    """Return whether the program exited with code 0 and failed only because it left no valid result."""
    return failure.error_class == "no_output" and not failure.exit_code

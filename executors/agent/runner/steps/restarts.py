"""Starting a failed program again on the same node.

failed -> restart_policy -> the cluster knows -> the state database knows -> wait -> still this node's -> start

All starts of a program belong to one job, one fence and one lease. A node process that dies in between goes on from the
state database; a restart that only the cluster knows is announced again under the same number.
"""

from __future__ import annotations

import contextlib
import logging
import random

import msgspec

from executors.agent.reconcile import Phase
from executors.agent.runner.restart_policy import FailedProgram, NoRestart, ended_by_itself, restart_delay_s
from executors.agent.runner.steps.orders import Cancelled
from executors.agent.runner.steps.step import End, JobContext, LocalRestarts, Prepared
from executors.agent.state_db import StateDbError
from executors.process import shim_client
from executors.results.outcome import Failure
from statemachine.commands.jobs import ReportJob, RestartJob
from statemachine.errors import Done, Result
from statemachine.schema.jobs import Actual, Desired

log = logging.getLogger(__name__)

#: characters of a failure that the cluster is told when the program starts again
MAX_RESTART_ERROR_CHARS = 1000

_encode = msgspec.msgpack.Encoder().encode


async def restart(runner: JobContext, end: End) -> None:
    """Have the failed program start again on this node, if its template and the cluster agree."""
    template = runner.assignment.template
    policy = template.restart if template else None
    if end.failure is None or not end.collected or policy is None:
        return
    context, path, failure, restarts = runner.context, runner.folder.path, end.failure, runner.restarts
    ended = await context.on_disk(shim_client.exit_record, path)
    try:
        gone = await runner.orders.interruptible(context.driver.end_leftovers(path))
    except Cancelled:
        return
    except OSError:
        gone = False  # its machine does not answer
    failed = FailedProgram(
        error_class=failure.error_class,
        restarts=restarts.count,
        by_itself=ended_by_itself(ended, runner.orders.stop_cause),
        gone=gone,
        lease_ends_s=runner.lease_ends_s,
        limit_s=runner.started_at_s + runner.job.timeout_ms / 1000 if runner.job.timeout_ms else 0.0,
    )
    now_s = context.clock.boot_s()
    try:
        delay_s = restart_delay_s(policy, failed, now_s, random.random())
        await _announce(runner, failure, now_s + delay_s)
    except (NoRestart, StateDbError) as reason:
        log.info("event=job_not_restarted job=%s fence=%d restarts=%d reason=%s", *runner.key, restarts.count, reason)
        return
    log.warning(
        "event=job_restart_waits job=%s fence=%d restart=%d of=%d wait_s=%.1f error_class=%s error=%s",
        *runner.key, runner.restarts.count, policy.attempts, delay_s, failure.error_class, failure.error[:200],
    )  # fmt: skip
    runner.phase, runner.process, end.over = Phase.WAITING, None, True
    context.freed(runner.job.gpus)
    context.wake()


async def _announce(runner: JobContext, failure: Failure, due_s: float) -> None:
    """Raises NoRestart when the cluster does not agree, and StateDbError."""
    count, error = runner.restarts.count + 1, failure.error[:MAX_RESTART_ERROR_CHARS] or "it failed without a word"
    command = RestartJob(*runner.key, count, failure.error_class, error, runner.context.clock.wall_ms())
    if obstacle := _obstacle(await runner.report(command)):
        raise NoRestart(obstacle)
    runner.context.state_db.waits(*runner.key, count, due_s, _encode(failure))
    runner.restarts = LocalRestarts(count, failure, due_s)


async def wait_for_restart(runner: JobContext) -> None:
    """Return when the program may start again, or when the job was taken away or handed back."""
    if not runner.orders.cancel_reason:
        with contextlib.suppress(Cancelled):
            await runner.orders.interruptible(runner.restarts.permitted.wait())
    runner.phase = Phase.PREPARING


async def confirm_restart(runner: JobContext, start: Prepared) -> None:
    """Ask whether a program that ran before may start again, and give it a directory of its own."""
    if runner.restarts.failure is None:
        return
    orders = runner.orders
    orders.release_reason = await orders.interruptible(_restart_obstacle(runner)) or orders.release_reason
    orders.check()
    used, runner.restarts.due_s = runner.folder, 0.0
    runner.use_job_dir()
    await runner.context.driver.clear(used)


async def _restart_obstacle(runner: JobContext) -> str:
    """Why the program must not start again, by the committed state; empty when it may.

    A job that was given to another node during the wait would otherwise run here until this node hears of it.
    """
    clock = runner.context.clock
    answer = await runner.report(ReportJob(*runner.key, Actual.RUNNING, clock.wall_ms()))
    lease_over = clock.boot_s() >= runner.lease_ends_s
    return _obstacle(answer) or ("its lease is over" if lease_over else "")


def _obstacle(answer: Result | None) -> str:
    """Why a job must not go on, by the answer to a report; empty when it may."""
    if not isinstance(answer, Done):
        return answer.detail if answer is not None else "it is not ours any more"
    return "told to stop" if answer.value == Desired.STOP else ""

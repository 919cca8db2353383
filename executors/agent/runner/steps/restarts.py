"""Restarts a failed job process on the same node.

After a failure, the runner consults `restart_policy`, reports the restart to the cluster and records it in the state
database. It then waits, confirms that the job is still assigned to this node, and starts the process.

All runs of the process share one job, one fencing token and one lease. If the node process dies between runs, the next
node process resumes from the state database. A restart that was reported to the cluster but not recorded locally is
reported again with the same number.
"""

from __future__ import annotations

import contextlib
import logging
import random

import msgspec

from executors.agent.reconcile import LocalJobPhase
from executors.agent.runner.restart_policy import (
    ProcessFailureDetails,
    RestartDenied,
    decide_restart_delay_s,
    exited_without_stop_request,
)
from executors.agent.runner.steps.step import JobContext, JobOutcome, LocalRestartState, PreparedJob
from executors.agent.runner.steps.stop_requests import JobPreparationCancelled
from executors.agent.state_db import StateDbError
from executors.process import shim_client
from executors.results.outcome import Failure
from statemachine.commands.jobs import ReportJob, RestartJob
from statemachine.errors import Done, Result
from statemachine.schema.jobs import Actual, Desired

log = logging.getLogger(__name__)

#: Maximum length of the error message that is reported to the cluster with a restart.
MAX_RESTART_ERROR_CHARS = 1000

_encode = msgspec.msgpack.Encoder().encode


async def schedule_local_restart(runner: JobContext, outcome: JobOutcome) -> None:
    """Schedule a restart of the failed process on this node, if the template and the cluster allow it."""
    template = runner.assignment.template
    # A member of a gang cannot rejoin the others, so the cluster restarts the whole gang.
    policy = template.restart if template and not runner.job.gang else None
    if outcome.failure is None or not outcome.collected or policy is None:
        return
    resources, path, failure, restarts = runner.resources, runner.folder.path, outcome.failure, runner.restarts
    exit_record = await resources.run_in_disk_pool(shim_client.read_exit_record, path)
    try:
        all_exited = await runner.stop_requests.await_interruptible_step(resources.driver.kill_leftover_processes(path))
    except JobPreparationCancelled:
        return
    except OSError:
        all_exited = False  # The job's machine is unreachable.
    failed = ProcessFailureDetails(
        error_class=failure.error_class,
        restarts=restarts.count,
        exited_without_request=exited_without_stop_request(exit_record, runner.stop_requests.stop_cause),
        all_processes_exited=all_exited,
        lease_ends_s=runner.lease_ends_s,
        limit_s=runner.started_at_s + runner.job.timeout_ms / 1000 if runner.job.timeout_ms else 0.0,
    )
    now_s = resources.clock.boot_s()
    try:
        delay_s = decide_restart_delay_s(policy, failed, now_s, random.random())
        await _report_restart(runner, failure, now_s + delay_s)
    except (RestartDenied, StateDbError) as reason:
        log.info("event=job_not_restarted job=%s fence=%d restarts=%d reason=%s", *runner.key, restarts.count, reason)
        return
    log.warning(
        "event=job_restart_waits job=%s fence=%d restart=%d of=%d wait_s=%.1f error_class=%s error=%s",
        *runner.key, runner.restarts.count, policy.attempts, delay_s, failure.error_class, failure.error[:200],
    )  # fmt: skip
    runner.phase = LocalJobPhase.WAITING
    runner.process = None
    outcome.skip_remaining_steps = True
    runner.events.gpus_freed.emit(runner.job.gpus)
    runner.events.reconcile_requested.set()


async def _report_restart(runner: JobContext, failure: Failure, due_s: float) -> None:
    """Report a restart to the cluster and record it locally. Raises RestartDenied and StateDbError."""
    count, error = runner.restarts.count + 1, failure.error[:MAX_RESTART_ERROR_CHARS] or "no error message"
    command = RestartJob(*runner.key, count, failure.error_class, error, runner.resources.clock.wall_ms())
    if obstacle := _extract_denial_reason(await runner.report_to_cluster(command)):
        raise RestartDenied(obstacle)
    runner.resources.state_db.record_pending_restart(*runner.key, count, due_s, _encode(failure))
    runner.restarts = LocalRestartState(count, failure, due_s)


async def wait_for_restart(runner: JobContext) -> None:
    """Wait until the job process may restart, or until the job is reassigned or released."""
    if not runner.stop_requests.cancel_reason:
        with contextlib.suppress(JobPreparationCancelled):
            await runner.stop_requests.await_interruptible_step(runner.restarts.permitted.wait())
    runner.phase = LocalJobPhase.PREPARING


async def confirm_restart_with_cluster(runner: JobContext, prepared: PreparedJob) -> None:
    """Before a restart, confirm with the cluster that the job may continue, and switch to a new job directory."""
    if runner.restarts.failure is None:
        return
    stop_requests = runner.stop_requests
    denial_reason = await stop_requests.await_interruptible_step(_check_restart_with_cluster(runner))
    if denial_reason:
        stop_requests.release_reason = denial_reason
    stop_requests.raise_if_cancelled()
    previous_dir = runner.folder
    runner.restarts.due_s = 0.0
    runner.switch_to_latest_job_dir()
    await runner.resources.driver.delete_job_files(previous_dir)


async def _check_restart_with_cluster(runner: JobContext) -> str:
    """Ask the cluster whether the process may restart. Return the reason if it must not, or an empty string.

    Without this check, a job that was reassigned during the restart delay would run here until this node learned of it.
    """
    clock = runner.resources.clock
    response = await runner.report_to_cluster(ReportJob(*runner.key, Actual.RUNNING, clock.wall_ms()))
    lease_expired = clock.boot_s() >= runner.lease_ends_s
    return _extract_denial_reason(response) or ("the job's lease has expired" if lease_expired else "")


def _extract_denial_reason(response: Result | None) -> str:
    """Return why a job must not continue, given the cluster's response to a report, or an empty string."""
    if response is None:
        return "the job is no longer assigned to this node"
    if not isinstance(response, Done):
        return response.detail
    return "stop requested" if response.value == Desired.STOP else ""

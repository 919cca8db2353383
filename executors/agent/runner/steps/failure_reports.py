"""Builds the report of a job that ends without a result."""

from __future__ import annotations

import logging
from dataclasses import replace

from msgspec import structs

from executors.agent.runner.restart_policy import add_restart_count_to_error
from executors.agent.runner.steps.checkpoints import save_checkpoint
from executors.agent.runner.steps.commands import end_logs_of_unstarted_command
from executors.agent.runner.steps.step import JobContext, JobOutcome, JobStartError
from executors.agent.runner.steps.stop_requests import JobPreparationCancelled
from executors.results.outcome import Failure
from executors.storage.file_copies import remove_tree
from statemachine.commands.jobs import FailJob, ReleaseJob
from statemachine.schema.jobs import Actual

log = logging.getLogger(__name__)

#: Maximum length of the reason given when a job is released back to the cluster.
MAX_REASON = 256


def build_failure_command(runner: JobContext, failure: Failure, outcome: JobOutcome | None = None) -> FailJob:
    """Build the command that reports a failure, including the number of preceding restarts."""
    failure = replace(failure, error=add_restart_count_to_error(runner.restarts.count, failure.error))
    command = failure.build_fail_job_command(runner.job, runner.resources.clock.wall_ms())
    return structs.replace(command, results=outcome.results, is_silent=outcome.is_silent) if outcome else command


async def prepare_report_of_unstarted_job(
    runner: JobContext, reason: JobPreparationCancelled | JobStartError
) -> FailJob | ReleaseJob:
    """Return the release of a job that never ran, or the failure of a job that ran before or could not be started."""
    previous_failure = runner.restarts.failure
    if previous_failure is not None and not runner.stop_requests.disowned:
        await save_checkpoint(runner)
    is_announced = bool(runner.assignment.work.command) and runner.job.actual is Actual.RUNNING
    if is_announced:
        await end_logs_of_unstarted_command(runner)
    if isinstance(reason, JobStartError):
        # The inputs may have filled the disk, and a voter with a full disk cannot record the failure.
        await runner.resources.run_in_disk_pool(remove_tree, runner.folder.path / "inputs")
        return build_failure_command(runner, reason.failure)
    if is_announced:
        # The cluster considers the command to be running, so it would refuse a release.
        return build_failure_command(runner, Failure("stopped", f"the command was not started: {reason}"))
    if previous_failure is None:
        return ReleaseJob(*runner.key, runner.stop_requests.cancel_reason[:MAX_REASON])
    restart_count = runner.restarts.started_restart_count
    log.info("event=job_not_restarted job=%s fence=%d restarts=%d reason=%s", *runner.key, restart_count, reason)
    message = f"the job was not restarted ({reason}): {previous_failure.error}"
    failure = replace(previous_failure, error=add_restart_count_to_error(restart_count, message))
    return failure.build_fail_job_command(runner.job, runner.resources.clock.wall_ms())

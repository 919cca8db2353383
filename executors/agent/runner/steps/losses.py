"""Records the loss values of a training job, while it runs and after it exits."""

from __future__ import annotations

import logging

from executors.agent.runner.steps.step import JobContext, JobOutcome, PreparedJob

log = logging.getLogger(__name__)


async def exclude_inherited_training_losses(runner: JobContext, prepared: PreparedJob) -> None:
    """Keep the losses that came with the training state or the code out of this run. A failure is only logged."""
    if runner.losses is None:
        return
    try:
        await runner.resources.run_in_disk_pool(runner.losses.exclude_losses_of_earlier_runs)
    except OSError as error:
        log.warning("event=losses_not_kept job=%s error=%s", runner.job.job, error)


async def record_losses(runner: JobContext, outcome: JobOutcome | None = None) -> None:
    """Record the loss values that a training job has reported since the last call. A failure is only logged."""
    resources, losses = runner.resources, runner.losses
    if losses is None:
        return
    now_s = resources.clock.wall_ms() / 1000
    try:
        await resources.run_in_disk_pool(losses.record_new_losses, now_s, ended=outcome is not None)
    except OSError as error:
        log.warning("event=losses_not_kept job=%s error=%s", runner.job.job, error)

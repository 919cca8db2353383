"""Records the loss values of a training job, and stores its curves as a file when it ends."""

from __future__ import annotations

import logging

from msgspec.structs import replace

from executors.agent.runner.steps.step import JobContext, JobOutcome, PreparedJob
from executors.tracking.reader import LossFileReader, encode_loss_file
from statemachine.commands.jobs import CompleteJob, FailJob, LossFile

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


async def attach_loss_file(runner: JobContext, report: CompleteJob | FailJob) -> CompleteJob | FailJob:
    """Store a training job's curves on this node, and name their file in its report. A failure is only logged."""
    if runner.losses is None:
        return report
    try:
        return replace(report, loss_file=await runner.resources.run_in_disk_pool(_store_loss_file, runner))
    except Exception as error:  # noqa: BLE001 - no fault in the curves may cost the job its result
        log.warning("event=losses_not_kept job=%s error=%s", runner.job.job, error)
        return report


def _store_loss_file(runner: JobContext) -> LossFile | None:
    resources = runner.resources
    points = LossFileReader(resources.data_dir).read_points(runner.job.config, runner.job.work)
    if not points:
        return None
    contents = encode_loss_file(points, resources.clock.wall_ms() / 1000)
    return LossFile(resources.store.blobs.add(contents), len(contents))

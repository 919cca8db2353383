"""Restores a work item's checkpoint before a job starts, and saves it if the job finishes without a result."""

from __future__ import annotations

import contextlib
import logging
from functools import partial

import msgspec

from executors.agent.runner.steps.inputs import fetch_input_file
from executors.agent.runner.steps.step import JobContext, JobOutcome, PreparedJob
from executors.agent.runner.steps.stop_requests import JobPreparationCancelled
from executors.jobs.checkpoint_archive import BadCheckpoint, find_truncated_checkpoint_file
from executors.storage.fetch import FetchFailed
from statemachine import queries
from statemachine.commands.jobs import ReportCheckpointProblem, SaveCheckpoint
from statemachine.errors import Done
from statemachine.feature_levels import CHECKPOINT_REPLICATION
from statemachine.queries import ResolvedInput
from statemachine.replica import ReplicaError
from statemachine.state import State
from statemachine.work import checkpoints

log = logging.getLogger(__name__)

#: Maximum length of a problem description that is reported to the cluster.
MAX_PROBLEM_CHARS = 512


async def restore_checkpoint(runner: JobContext, prepared: PreparedJob) -> None:
    """Restore the newest checkpoint that can be fetched and unpacked. If there is none, keep the local directory."""
    newest, restored, errors = runner.assignment.checkpoint, None, []
    # On a restart, keep the directory: the failed process left newer files there than the checkpoint it started from.
    if newest is not None and runner.restarts.failure is None:
        for candidate in await _list_restorable_checkpoints(runner, newest):
            try:
                await _fetch_and_unpack_checkpoint(runner, candidate)
            except (FetchFailed, BadCheckpoint) as error:
                log.warning("event=checkpoint_lost job=%s digest=%s error=%s", runner.job.job, candidate.digest, error)
                errors.append(f"{candidate.digest[:12]}: {error}")
            else:
                restored = candidate
                break
    # Update the assignment, because it determines which checkpoint an SSH host receives.
    runner.assignment = msgspec.structs.replace(runner.assignment, checkpoint=restored)
    if errors:
        outcome = f"resumes from the older checkpoint {restored.digest[:12]}" if restored else "starts without it"
        text = f"the latest checkpoint could not be restored, so the job {outcome} ({'; '.join(errors)})"
        await runner.stop_requests.await_interruptible_step(report_checkpoint_problem(runner, text, lost=True))


async def _list_restorable_checkpoints(runner: JobContext, newest: ResolvedInput) -> list[ResolvedInput]:
    """List the work item's checkpoints, newest first, with the nodes that store them."""
    with contextlib.suppress(ReplicaError):
        return await runner.resources.replica.read(partial(_locate_retained_checkpoints, work_id=runner.job.work)) or [
            newest
        ]
    return [newest]


def _locate_retained_checkpoints(state: State, work_id: str) -> list[ResolvedInput]:
    work = state.work.get(work_id)
    if work is None:
        return []
    retained = checkpoints.retained_checkpoints(state, work)
    return [queries.resolve_input(state, checkpoint.name, checkpoint.digest) for checkpoint in retained]


async def _fetch_and_unpack_checkpoint(runner: JobContext, saved: ResolvedInput) -> None:
    """Unpack a checkpoint, unless the directory is based on it. Raises FetchFailed, BadCheckpoint and OSError."""
    if not await runner.resources.run_in_disk_pool(runner.checkpoint.is_up_to_date_with_archive, saved.digest):
        runner.report_starting()
        packed = await runner.stop_requests.await_interruptible_step(fetch_input_file(runner, saved))
        await runner.resources.run_in_disk_pool(runner.checkpoint.unpack, packed, saved.digest)


async def save_checkpoint_after_failure(runner: JobContext, outcome: JobOutcome) -> None:
    if outcome.failure is not None and not runner.job.rank:
        await save_checkpoint(runner)


async def save_checkpoint(runner: JobContext) -> None:
    """Store and register the contents of the checkpoint directory, so that the work item's next job can resume."""
    resources, checkpoint = runner.resources, runner.checkpoint
    try:
        fetched = await runner.stop_requests.await_interruptible_step(
            resources.driver.fetch_checkpoint_archive(runner.folder)
        )
        if fetched is not None:
            await resources.run_in_disk_pool(checkpoint.unpack, fetched, "")
            await resources.run_in_disk_pool(fetched.unlink)  # The archive would count against the space for logs.
        await _reject_truncated_checkpoint(runner)
        packed = await resources.run_in_disk_pool(
            checkpoint.pack, links=resources.replica.feature_level >= CHECKPOINT_REPLICATION
        )
    except JobPreparationCancelled:
        return
    except (BadCheckpoint, OSError) as error:
        await report_checkpoint_not_saved(runner, str(error))
        return
    if packed is not None and await register_checkpoint(runner, *packed):
        await resources.run_in_disk_pool(checkpoint.record_saved_archive_digest, packed[0])
        runner.events.checkpoint_saved.emit()


async def _reject_truncated_checkpoint(runner: JobContext) -> None:
    """Raise BadCheckpoint if the process was killed while saving and the work item has an earlier checkpoint."""
    truncated = await runner.resources.run_in_disk_pool(find_truncated_checkpoint_file, runner.checkpoint.path)
    if truncated is None:
        return
    with contextlib.suppress(ReplicaError):
        if await runner.resources.replica.read(partial(_locate_retained_checkpoints, work_id=runner.job.work)):
            raise BadCheckpoint(f"{truncated.name} is truncated; the next attempt uses the previous checkpoint")


async def register_checkpoint(runner: JobContext, digest: str, size_bytes: int) -> bool:
    """Register a checkpoint archive under the job's fencing token. Return False if the cluster rejects it."""
    with runner.resources.store.blobs.pin_files([digest]):  # The cluster may take a long time to respond.
        accepted = isinstance(await runner.report_to_cluster(SaveCheckpoint(*runner.key, digest, size_bytes)), Done)
    if accepted:
        runner.events.files_registered.emit([digest])
    return accepted


async def report_checkpoint_not_saved(runner: JobContext, error: str) -> None:
    """Log why a checkpoint was not saved or uploaded, and report it to the cluster."""
    log.warning("event=checkpoint_not_saved job=%s error=%s", runner.job.job, error)
    await report_checkpoint_problem(runner, f"the checkpoint was not saved: {error}", lost=False)


async def report_checkpoint_problem(runner: JobContext, text: str, *, lost: bool) -> None:
    """Report a checkpoint problem as a cluster event, if the feature level supports it."""
    if runner.resources.replica.feature_level >= CHECKPOINT_REPLICATION:
        # The text may contain file names that are not valid UTF-8.
        printable = text.encode("utf-8", "replace").decode()[:MAX_PROBLEM_CHARS]
        await runner.report_to_cluster(ReportCheckpointProblem(*runner.key, lost, printable))

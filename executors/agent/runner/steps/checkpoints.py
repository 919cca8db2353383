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
from executors.jobs.checkpoint_contents import hash_archive_contents, hash_directory_contents
from executors.storage.fetch import FetchFailed
from statemachine import queries
from statemachine.artifacts.result_copies import get_store_node
from statemachine.commands.checkpoints import CheckpointContents, ReportResume, SaveCheckpoint2
from statemachine.commands.jobs import ReportCheckpointProblem
from statemachine.errors import Done
from statemachine.queries import ResolvedInput
from statemachine.replica import ReplicaError
from statemachine.schema.work import WorkStatus
from statemachine.state import State
from statemachine.work import checkpoints
from statemachine.work.availability import lacks_reliable_copy
from statemachine.work.overlaps import may_run_twice

log = logging.getLogger(__name__)

#: Maximum length of a problem description that is reported to the cluster.
MAX_PROBLEM_CHARS = 512


async def restore_checkpoint(runner: JobContext, prepared: PreparedJob) -> None:
    """Restore the best checkpoint that can be fetched and unpacked. If there is none, keep the local directory."""
    newest, restored, errors = runner.assignment.checkpoint, None, []
    await _discard_directory_after_fallback(runner)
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


async def _discard_directory_after_fallback(runner: JobContext) -> None:
    """Delete the checkpoint directory if the job does not resume from the last checkpoint that was saved.

    The directory may hold the skipped checkpoint, even if it is based on the one that the job restores.
    """
    records, chosen = runner.assignment.work.checkpoints, runner.assignment.checkpoint
    if not records or runner.restarts.failure is not None or (chosen and chosen.digest == records[0].digest):
        return
    await runner.resources.run_in_disk_pool(runner.checkpoint.discard)
    await runner.stop_requests.await_interruptible_step(runner.resources.driver.discard_checkpoint(runner.folder))


async def report_resumption(runner: JobContext, prepared: PreparedJob) -> None:
    """Tell the cluster which files the program finds, so that it can tell later whether the program has saved."""
    resources, work, restored = runner.resources, runner.assignment.work, runner.assignment.checkpoint
    is_first_start = work.grants == 1 and runner.restarts.failure is None
    if is_first_start or runner.job.rank:
        return
    try:
        hashes = await runner.stop_requests.await_interruptible_step(
            resources.driver.hash_checkpoint_contents(runner.folder)
        )
    except OSError as error:
        # The program may not need the unreadable file, so the job runs. Its failure cannot cause a fallback.
        log.warning("event=checkpoint_not_hashed job=%s error=%s", runner.job.job, error)
        return
    contents = CheckpointContents(*hashes)
    if contents.files or work.checkpoints:
        command = ReportResume(*runner.key, restored.digest if restored else "", contents)
        await runner.stop_requests.await_interruptible_step(runner.report_to_cluster(command))


async def _list_restorable_checkpoints(runner: JobContext, newest: ResolvedInput) -> list[ResolvedInput]:
    """List the work item's checkpoints, best first, with the nodes that store them."""
    with contextlib.suppress(ReplicaError):
        return await runner.resources.replica.read(partial(_locate_retained_checkpoints, work_id=runner.job.work)) or [
            newest
        ]
    return [newest]


def _locate_retained_checkpoints(state: State, work_id: str) -> list[ResolvedInput]:
    work = state.work.get(work_id)
    if work is None:
        return []
    digests = checkpoints.list_digests_to_restore(state, work)
    return [queries.resolve_input(state, checkpoints.KIND, digest) for digest in digests]


def is_checkpoint_stranded(state: State, digest: str) -> bool:
    """Return whether a checkpoint of the pipeline exists only on the unreliable node that saved it.

    A job does not wait for such a checkpoint. It does wait for an uploaded one, whose holder may be restarting.
    """
    artifact = state.artifacts.get(digest)
    job = state.jobs.get(artifact.job) if artifact is not None else None
    if artifact is None or job is None or not may_run_twice(state.work[job.work]):
        return False
    return {*artifact.holders} <= {job.peer, get_store_node(state, job)} and lacks_reliable_copy(state, digest)


async def _fetch_and_unpack_checkpoint(runner: JobContext, saved: ResolvedInput) -> None:
    """Unpack a checkpoint, unless the directory is based on it. Raises FetchFailed, BadCheckpoint and OSError."""
    if not await runner.resources.run_in_disk_pool(runner.checkpoint.is_up_to_date_with_archive, saved.digest):
        with contextlib.suppress(ReplicaError):
            if await runner.resources.replica.read(partial(is_checkpoint_stranded, digest=saved.digest)):
                raise FetchFailed("the node that saved it became unreachable before uploading it")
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
        packed = await resources.run_in_disk_pool(checkpoint.pack)
        is_registered = packed is not None and await register_checkpoint(runner, *packed, final=True)
    except JobPreparationCancelled:
        return
    except (BadCheckpoint, OSError) as error:
        await report_checkpoint_not_saved(runner, str(error))
        return
    if packed is not None and is_registered:
        # A preempted machine needs its last seconds for the upload, and not for a sync of the directory.
        if not runner.runtime.preemption_notice:
            with contextlib.suppress(OSError):  # Without the marker, the next job unpacks the archive.
                await resources.run_in_disk_pool(checkpoint.record_saved_archive_digest, packed[0])
        runner.events.checkpoint_saved.emit()


async def _reject_truncated_checkpoint(runner: JobContext) -> None:
    """Raise BadCheckpoint if the process was killed while saving and the work item has an earlier checkpoint.

    Without this check, the cluster would fall back to the earlier checkpoint only after another job has failed.
    """
    resources, directory = runner.resources, runner.checkpoint.path
    truncated = await resources.run_in_disk_pool(find_truncated_checkpoint_file, directory)
    if truncated is None:
        return
    with contextlib.suppress(ReplicaError):
        job = await resources.replica.read(lambda state: state.jobs.get(runner.job.job))
        if job is not None and job.resumed:
            _, binary_files = await resources.run_in_disk_pool(hash_directory_contents, directory)
            if binary_files == job.resumed.initial_contents.binary_files:
                return  # The job started from this file. The cluster falls back only if it learns that.
        if await resources.replica.read(partial(_locate_retained_checkpoints, work_id=runner.job.work)):
            raise BadCheckpoint(f"{truncated.name} is truncated; the next attempt uses the previous checkpoint")


async def register_checkpoint(runner: JobContext, digest: str, size_bytes: int, *, final: bool) -> bool:
    """Register a stored archive under the job's fencing token. Return False if the cluster rejects it.

    `final` means that the program has ended. Raises OSError.
    """
    resources, blobs = runner.resources, runner.resources.store.blobs
    with blobs.pin_files([digest]):  # The cluster may take a long time to respond.
        hashes = await resources.run_in_disk_pool(hash_archive_contents, blobs.path_for_digest(digest))
        command = SaveCheckpoint2(*runner.key, digest, size_bytes, CheckpointContents(*hashes), final)
        result = await runner.report_to_cluster(command)
        accepted = isinstance(result, Done) and (bool(result.value) or await _is_registered(runner, digest))
    if accepted:
        runner.events.files_registered.emit([digest])
    return accepted


async def _is_registered(runner: JobContext, digest: str) -> bool:
    """Tell a repeated registration from one that the cluster has ignored, such as that of a replaced job."""
    with contextlib.suppress(ReplicaError):
        return await runner.resources.replica.read_linearizable(lambda state: digest in state.artifacts)
    return False


async def report_checkpoint_not_saved(runner: JobContext, error: str) -> None:
    """Log why a checkpoint was not saved or uploaded, and report it to the cluster."""
    log.warning("event=checkpoint_not_saved job=%s error=%s", runner.job.job, error)
    await report_checkpoint_problem(runner, f"the checkpoint was not saved: {error}", lost=False)


async def report_checkpoint_problem(runner: JobContext, text: str, *, lost: bool) -> None:
    """Report a checkpoint problem as a cluster event."""
    # The text may contain file names that are not valid UTF-8.
    printable = text.encode("utf-8", "replace").decode()[:MAX_PROBLEM_CHARS]
    await runner.report_to_cluster(ReportCheckpointProblem(*runner.key, lost, printable))


def has_item_completed(runner: JobContext) -> bool:
    """Return whether the job's item has completed, possibly through a replacement, and so needs no checkpoint."""
    state = runner.resources.replica.live_state()
    work = state.work.get(runner.job.work) if state is not None else None
    return work is not None and work.status is WorkStatus.COMPLETED

"""Steps that collect, validate and publish the outputs of a job process."""

from __future__ import annotations

import contextlib
import logging
from collections.abc import Sequence
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import IO, cast

from msgspec import structs

from executors.agent.artifacts.output_uploads import OutputUploader
from executors.agent.runner.steps.gang import copy_template_without_outputs
from executors.agent.runner.steps.step import JobContext, JobOutcome
from executors.agent.runner.steps.stop_requests import JobPreparationCancelled
from executors.game_records import duplicates, importer
from executors.jobs.input_files import STATE_DIR
from executors.jobs.job_dir import JobDir
from executors.process import shim_client
from executors.results import finished_jobs, output_files, stopped_jobs
from executors.results.finished_jobs import determine_command_outcome
from executors.results.linked_input_errors import add_linked_inputs_advice
from executors.results.outcome import Failure, Success
from executors.results.output_errors import explain_missing_gpu
from executors.results.result_format import MAX_METRICS, ResultOutput
from executors.storage import directory_archive
from executors.storage.store import BlobStore
from executors.storage.tar_extraction import TreeArchiveError
from executors.storage.upload import UploadFailed
from statemachine.commands import encode_command, explain_invalid_command
from statemachine.commands.jobs import CompleteJob
from statemachine.replica import ReplicaError
from statemachine.schema.artifacts import RECORDS, SWEEP_RESULTS, TRAINING_STATE
from statemachine.schema.jobs import Job
from statemachine.settings.projects import COMMIT
from statemachine.settings.templates import OutputRule
from statemachine.types import Output

log = logging.getLogger(__name__)


async def collect_job_outputs(runner: JobContext, outcome: JobOutcome) -> None:
    """Copy the job's outputs into the local job directory, unless the job is no longer assigned to this node."""
    template, driver, path = runner.assignment.template, runner.resources.driver, runner.folder.path
    if not runner.stop_requests.disowned and template is not None:
        if runner.assignment.work.is_ad_hoc:
            template = structs.replace(template, outputs=(OutputRule("**/*", SWEEP_RESULTS, optional=True),))
        try:
            await runner.stop_requests.await_interruptible_step(driver.collect_outputs(path, template))
        except JobPreparationCancelled:
            pass
        except OSError as error:
            outcome.record_failure(Failure("infrastructure", f"cannot fetch the job's outputs: {error}"))
            outcome.collected = False
    if runner.stop_requests.disowned:
        await driver.kill_leftover_processes(path)
        outcome.failure, outcome.skip_remaining_steps = None, True


async def set_job_outcome(runner: JobContext, outcome: JobOutcome) -> None:
    if outcome.collected:
        verdict = await runner.resources.run_in_disk_pool(determine_job_success_or_failure, runner)
        if isinstance(verdict, Failure):
            failure = await runner.resources.run_in_disk_pool(add_linked_inputs_advice, verdict, runner.folder.path)
            if runner.stop_requests.node_stop_reason and failure.error_class in ("stopped", "preempted"):
                # Events show only the start of an error.
                failure = replace(failure, error=f"{runner.stop_requests.node_stop_reason}; {failure.error}")
            outcome.record_failure(failure)
        else:
            outcome.success = verdict


def determine_job_success_or_failure(runner: JobContext) -> Success | Failure:
    """Determine a job's outcome from its exit status, its result and its template's requirements. Blocking."""
    template, resources = runner.assignment.template, runner.resources
    assert template is not None  # A job cannot start without a template.
    if runner.job.rank:
        template = copy_template_without_outputs(template)
    run_result_command = partial(resources.driver.run_result_command, runner.folder.path, template)
    work, is_preempted = runner.assignment.work, bool(runner.runtime.preemption_notice)
    if _has_shim_enforced_time_limit(runner):
        runner.stop_requests.stop_cause = "timeout"
    if work.is_ad_hoc:
        stop_cause = runner.stop_requests.stop_cause
        verdict = determine_command_outcome(runner.folder.path, work, template, stop_cause, notice=is_preempted)
        return verdict.mask_secrets(runner.folder.path)
    verdict = finished_jobs.determine_job_outcome(
        runner.folder,
        work,
        template,
        runner.stop_requests.stop_cause,
        run_result_command,
        notice=is_preempted,
        timeout_ms=runner.job.timeout_ms,
        gang_rank=runner.job.rank if runner.job.gang else None,
        is_result_optional=runner.assignment.is_result_optional,
    ).mask_secrets(runner.folder.path)
    if isinstance(verdict, Failure):
        return explain_missing_gpu(verdict, runner.job.needs, runner.job.gpus)
    return verdict


def _has_shim_enforced_time_limit(runner: JobContext) -> bool:
    """Return whether the shim has stopped a job whose only deadline is its time limit. Blocking."""
    elapsed_ms = 1000 * (runner.resources.clock.boot_s() - runner.started_at_s)
    if not runner.job.outlasts_lease or elapsed_ms < runner.job.timeout_ms:
        return False
    exit_record = shim_client.read_exit_record(runner.folder.path)
    return exit_record is not None and exit_record.cause == "lease"


async def reject_duplicate_games(runner: JobContext, outcome: JobOutcome) -> None:
    """Fail a job whose games duplicate the games of another work item."""
    if outcome.success is None:
        return
    moves = outcome.success.metrics.get(duplicates.MOVES)
    if not moves:
        return
    work = runner.assignment.work
    with contextlib.suppress(ReplicaError):
        if duplicate_error := await runner.resources.replica.read(
            lambda state: duplicates.describe_duplicate_games_error(state, work, moves)
        ):
            outcome.record_failure(Failure("no_output", duplicate_error, outcome.success.exit_code))


async def publish_job_result(runner: JobContext, outcome: JobOutcome) -> None:
    if outcome.success is not None:
        resources, commit = runner.resources, runner.folder.source_commit
        if commit and not runner.job.version:
            other_metrics = list(outcome.success.metrics.items())[: MAX_METRICS - 1]
            outcome.success = replace(outcome.success, metrics={**dict(other_metrics), COMMIT: commit})
        now_ms = resources.clock.wall_ms()
        template = runner.assignment.template
        has_state = template is not None and template.state and not runner.job.rank
        paths = [runner.folder.path / "out" / output.path for output in outcome.success.outputs]
        await resources.store.blobs.make_room_for_archives([*paths, runner.folder.path / STATE_DIR])
        report = await resources.run_in_disk_pool(
            _store_outputs, outcome.success, runner.job, runner.folder, resources.store.blobs, now_ms, has_state
        )
        if isinstance(report, Failure):
            if outcome.success.stopped:
                report = stopped_jobs.convert_refusal_to_stop(report, runner.stop_requests.stop_cause)
            outcome.record_failure(report)
        else:
            outcome.report = report


async def upload_outputs_before_reporting(runner: JobContext, outcome: JobOutcome) -> None:
    if outcome.failure and outcome.results:
        await upload_job_outputs(runner, (outcome.results,))  # The command's own failure is the one to report.
    elif (
        outcome.report
        and outcome.report.outputs
        and (failure := await upload_job_outputs(runner, outcome.report.outputs))
    ):
        outcome.record_failure(failure)


async def upload_job_outputs(runner: JobContext, outputs: Sequence[Output]) -> Failure | None:
    """Copy the outputs that must not be lost with this node to another machine or to the bucket.

    If no target accepts them, a permanent node completes the job anyway. An ephemeral node fails the job, because its
    result could be counted and then lost with this node's disk.
    """
    resources = runner.resources
    uploader = OutputUploader(resources.store, resources.replica, resources.clock, runner.assignment)
    digests = [output.digest for output in outputs]
    runner.is_uploading = True
    with resources.store.blobs.pin_files(digests), contextlib.suppress(JobPreparationCancelled):
        try:
            if not runner.stop_requests.disowned:
                await runner.stop_requests.await_interruptible_step(uploader.upload_outputs(outputs))
        except UploadFailed as error:
            log.warning("event=outputs_not_uploaded job=%s error=%s", runner.job.job, error)
            if resources.options.ephemeral:
                return Failure("infrastructure", f"cannot upload the job's outputs: {error}")
        finally:
            runner.is_uploading = False
    return None


def _store_outputs(
    success: Success, job: Job, folder: JobDir, blobs: BlobStore, at_ms: int, has_state: bool = False
) -> CompleteJob | Failure:
    """Move the outputs into the artifact store and return the command that reports them. Blocks while hashing."""
    files = [(output, folder.find_output_path(output.path)) for output in success.outputs]
    state = folder.path / STATE_DIR
    # A stopped program may have left its state half written. The state of an SSH host arrives as an archive.
    if has_state and not success.stopped and output_files.is_directory_output(state):
        files.append((ResultOutput("state", TRAINING_STATE), state))
    outputs = []
    for output, path in files:
        if path is None:
            return Failure("no_output", f"result.json lists the output {output.path!r}, which is not in out/")
        try:
            if path.is_dir():
                digest, size = pack_directory_into_store(path, blobs, keep_order=path == state)
            else:
                digest, size = blobs.add_local_file(path)
        except TreeArchiveError as error:
            return Failure("no_output", f"cannot store the directory {output.path!r}: {error}", success.exit_code)
        except OSError as error:
            return Failure("infrastructure", f"cannot store the output {output.path!r}: {error}")
        outputs.append(Output(output.path, digest, size, output.kind, output.counts))
    command = CompleteJob(
        job.job,
        job.fence,
        counts=success.counts,
        metrics=success.metrics,
        # Each file needs a game count, because a training job reads the newest files until it has enough games.
        outputs=_add_game_counts_to_outputs(success.counts.get("games", 0), outputs),
        match=success.match,
        stopped=success.stopped,
        exit_code=success.exit_code,
        at_ms=at_ms,
    )
    if problem := explain_invalid_command(encode_command(command)):
        return Failure("no_output", f"cannot report the job's result: {problem}", success.exit_code)
    return command


def pack_directory_into_store(directory: Path, blobs: BlobStore, *, keep_order: bool = False) -> tuple[str, int]:
    """Pack a directory into the artifact store, and return the digest and size of the archive."""
    writer = blobs.writer()
    try:
        directory_archive.pack(directory, cast("IO[bytes]", writer), keep_order=keep_order)
        return writer.commit(), writer.size_bytes
    finally:
        writer.abandon()  # This has no effect after a successful commit.


def _add_game_counts_to_outputs(games: int, outputs: Sequence[Output]) -> tuple[Output, ...]:
    """Divide a job's games among its games files that have no count, and likewise among its records."""
    as_games = [structs.replace(output, kind="games") for output in outputs if output.kind == RECORDS]
    record_counts = {
        output.path: output.counts for output in importer.apportion_game_count_by_file_size(games, as_games)
    }
    return tuple(
        structs.replace(output, counts=record_counts[output.path]) if output.kind == RECORDS else output
        for output in importer.apportion_game_count_by_file_size(games, outputs)
    )

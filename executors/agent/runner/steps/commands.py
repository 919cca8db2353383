"""Steps for a job that runs a user's command: a command of `run`, or lines of a sweep.

Both kinds start, end and keep their results in the same way. Only a command of `run` announces its start, because it
must never run twice. `shared_lines` adds the steps for a job with several lines.
"""

from __future__ import annotations

import asyncio
import contextlib
import sys
from collections.abc import Sequence

import msgspec
from msgspec.structs import replace

from executors.agent.runner.steps.step import JobContext, JobOutcome, JobStartError, PreparedJob
from executors.backoff import Backoff
from executors.process.shim_client import ExitRecord, OutputPattern
from executors.results import command_results, sweep_lines
from executors.results.command_results import CommandResults
from executors.results.finished_jobs import EXIT_NOT_FOUND
from executors.results.outcome import Failure
from executors.results.secret_positions import store_results
from executors.storage.errors import BlobError
from statemachine.commands.jobs import ReportJob
from statemachine.errors import Done
from statemachine.feature_levels import COMMAND_RESULTS
from statemachine.replica import ReplicaError
from statemachine.schema.artifacts import SWEEP_RESULTS
from statemachine.schema.jobs import Actual, Desired
from statemachine.types import Output

#: The name under which the dashboard downloads an archive of results.
ARCHIVE_NAME = "results.tar"
STORAGE_ERRORS = (OSError, BlobError)


async def set_command(runner: JobContext, prepared: PreparedJob) -> None:
    """Put the command into the rendered template. It is never rendered itself, so it cannot contain placeholders."""
    work, order, template = runner.assignment.work, prepared.order, prepared.template
    if not work.is_ad_hoc or order is None or template is None:
        return
    out = f"{order.env['RINGRIFT_JOB_DIR']}/out"
    argv = work.command.argv if work.command else order.argv
    if work.line:
        argv = (*argv, sweep_lines.render_line(work, runner.folder.path))
    if template.tree:
        try:
            await runner.resources.run_in_disk_pool(command_results.record_tree_versions, runner.folder.path)
        except OSError as error:
            raise JobStartError("infrastructure", f"cannot create the job directory: {error}") from error
    prepared.order = replace(
        order,
        argv=argv,
        env={**order.env, **prepared.command_variables, "RINGRIFT_OUT": out},
        cwd=order.cwd if template.tree else out,
        max_log_bytes=sys.maxsize,  # The output is a result.
        outputs=(OutputPattern("out", SWEEP_RESULTS, is_required=False, is_directory=True, is_rule=False),),
    )


async def announce_command_start(runner: JobContext, prepared: PreparedJob) -> None:
    """Report a command as running before it starts, so that the cluster never requeues a command that has started."""
    if not runner.assignment.work.command:
        return
    runner.job = replace(runner.job, actual=Actual.RUNNING)
    response = await runner.report_to_cluster(ReportJob(*runner.key, Actual.RUNNING, runner.resources.clock.wall_ms()))
    if not isinstance(response, Done) or response.value != Desired.RUN:
        raise JobStartError("stopped", "the job was asked to stop before its command started")


async def end_logs_of_unstarted_command(runner: JobContext) -> None:
    """Write the exit record that no shim will write, because readers of the job's logs wait for that file."""
    record = msgspec.json.encode(ExitRecord(EXIT_NOT_FOUND, 0, "spawn"))
    with contextlib.suppress(OSError):  # The job may have failed because the disk is full.
        await runner.resources.run_in_disk_pool((runner.folder.path / "exit.json").write_bytes, record)


def build_command_not_found_error(program: str, node: str) -> JobStartError:
    return JobStartError("user", f"the program {program!r} was not found on {node}", EXIT_NOT_FOUND)


async def store_command_results(runner: JobContext, outcome: JobOutcome) -> None:
    """Add the results of the job's command, or of its last line, to the report of any outcome."""
    work = runner.assignment.work
    if not work.is_ad_hoc:
        return
    keeps_all_results = await does_cluster_keep_all_results(runner)
    if not keeps_all_results and (work.command or outcome.failure):
        return
    try:
        results = await runner.resources.run_in_disk_pool(
            command_results.select_results_of_last_command, runner.folder.path, outcome.last_line or work.work
        )
        if not results.entries:
            outcome.is_silent = keeps_all_results
            return
        archive = await store_archive(runner, [results])
    except STORAGE_ERRORS as error:
        _record_storage_error(outcome, error)
        return
    if keeps_all_results:
        archive = replace(archive, counts={"files": results.file_count}, omitted=results.summarize_omissions())
        outcome.results = archive
    if outcome.report is not None:
        outcome.report = replace(outcome.report, outputs=(archive,))


def _record_storage_error(outcome: JobOutcome, error: Exception) -> None:
    text = f"cannot store the results: {error}"
    if failure := outcome.failure:
        outcome.record_failure(Failure(failure.error_class, f"{text}; {failure.error}", failure.exit_code))
    else:
        outcome.record_failure(Failure("infrastructure" if isinstance(error, OSError) else "no_output", text))
    outcome.report = None


async def does_cluster_keep_all_results(runner: JobContext) -> bool:
    """Wait for the cluster state if this node has none yet, because a guess could discard the results."""
    pauses = Backoff(0.1, 5.0).retry_delays()
    while not runner.stop_requests.disowned:
        with contextlib.suppress(ReplicaError):
            return await runner.resources.replica.read(lambda state: state.cluster.supports(COMMAND_RESULTS))
        await asyncio.sleep(next(pauses))
    return False


async def store_archive(runner: JobContext, results: Sequence[CommandResults]) -> Output:
    """Store the results of commands as one archive, because a file for each line would be far slower."""
    blobs = runner.resources.store.blobs
    entries = {path: entry for result in results for path, entry in result.list_archive_entries().items()}
    await blobs.make_room_for_result(sum(entry.size_bytes for entry in entries.values()))
    digest, size_bytes = await runner.resources.run_in_disk_pool(store_results, entries, runner.folder.path, blobs)
    return Output(ARCHIVE_NAME, digest, size_bytes, SWEEP_RESULTS)

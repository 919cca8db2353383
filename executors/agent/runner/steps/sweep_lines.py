"""Steps for a job that runs lines of a sweep. `statemachine.jobs.shared_jobs` describes the rules of a shared job."""

from __future__ import annotations

import asyncio
import logging
import sys
from collections.abc import Sequence
from functools import partial
from itertools import batched
from pathlib import Path

import msgspec
from msgspec.structs import replace

from executors.agent.runner.steps.results import pack_directory_into_store, upload_job_outputs
from executors.agent.runner.steps.step import JobContext, JobOutcome, PreparedJob, release_unrunnable_job
from executors.pacing import PollTimer
from executors.process import line_runner
from executors.process.shim_client import OutputPattern
from executors.results import sweep_lines
from executors.results.outcome import Failure
from executors.storage.errors import BlobError
from executors.storage.store import BlobStore
from executors.storage.tar_extraction import TreeArchiveError
from executors.text.shell_lines import insert_input_paths
from statemachine.commands.sweeps import MAX_LINE_ERROR_CHARS, MAX_LINES_PER_COMMAND, LineOutcome, ReportLines
from statemachine.jobs.shared_jobs import SHARING_WINDOW_MS
from statemachine.schema.artifacts import SWEEP_RESULTS
from statemachine.types import Output

log = logging.getLogger(__name__)

#: This many outcomes fit into one command even if each has the longest error.
MAX_OUTCOMES_WITH_ERRORS = 100
#: Marks a job whose lines have been reported, so that their results are not packed again.
REPORTED_FILE = "lines.reported"
_STORAGE_ERRORS = (OSError, BlobError, TreeArchiveError)


async def release_lines_on_ssh_host(runner: JobContext, prepared: PreparedJob) -> None:
    if runner.assignment.work.is_of_sweep and runner.resources.identity.store_peer:
        text = "a sweep cannot run on an SSH host; install a node on the host"
        release_unrunnable_job(runner, runner.assignment.work.spec.template, text, lasting=True)


async def set_lines(runner: JobContext, prepared: PreparedJob) -> None:
    """Complete the template's shell command with the job's line, or let the line runner start that shell."""
    work, order, folder = runner.assignment.work, prepared.order, runner.folder.path
    if order is None or not work.is_of_sweep:
        return
    if work.line:
        argv = (*order.argv, insert_input_paths(work.line, [file.name for file in work.spec.inputs], folder))
    else:
        lines = runner.assignment.lines.items()
        named_lines = [(sweep_lines.get_result_directory(folder, name).name, text) for name, text in lines]
        data = msgspec.json.encode({"shell": order.argv, "window_s": SHARING_WINDOW_MS / 1000, "lines": named_lines})
        await runner.resources.run_in_disk_pool((folder / line_runner.ORDER_FILE).write_bytes, data)
        argv = (sys.executable, "-X", "utf8", "-I", "-S", line_runner.__file__, str(folder))
    outputs = (OutputPattern("out", SWEEP_RESULTS, is_required=False, is_directory=True, is_rule=False),)
    prepared.order = replace(order, argv=argv, outputs=outputs)


async def report_lines_while_last_line_runs(runner: JobContext) -> None:
    """Report the other lines as soon as a shared job has its last line, which may run for days."""
    if not runner.assignment.work.shares:
        return
    await asyncio.sleep(SHARING_WINDOW_MS / 1000)  # Most shared jobs end earlier, and then report all lines.
    timer = PollTimer()
    read_journal = partial(sweep_lines.read_journal, runner.folder.path)
    # Another process writes the journal, so there is no event to wait for.
    while not (await runner.resources.run_in_disk_pool(read_journal)).is_closed:  # noqa: ASYNC110
        await asyncio.sleep(timer.compute_pause_s())
    await _report_ended_lines(runner)


async def report_lines_of_ended_job(runner: JobContext, outcome: JobOutcome) -> None:
    """Report the other lines of a shared job, and add the results of the last line to the job's own report."""
    work, folder = runner.assignment.work, runner.folder.path
    if not work.is_of_sweep:
        return
    last_line = await _report_ended_lines(runner) if work.shares else work.work
    if outcome.report is None:
        return
    try:
        if await runner.resources.run_in_disk_pool(sweep_lines.gather_results_of_last_line, folder, last_line):
            outcome.report = replace(outcome.report, outputs=(await _store_results(runner, [last_line]),))
    except _STORAGE_ERRORS as error:
        error_class = "infrastructure" if isinstance(error, OSError) else "no_output"
        outcome.record_failure(Failure(error_class, f"cannot store the results: {error}"))
        outcome.report = None


async def _report_ended_lines(runner: JobContext) -> str:
    """Report the lines before the last one, unless that has been done. Return the work item of the last line."""
    resources, folder, template = runner.resources, runner.folder.path, runner.assignment.template
    assert template is not None  # A job cannot start without a template.
    names = list(runner.assignment.lines)
    journal = await resources.run_in_disk_pool(sweep_lines.read_journal, folder)
    last_line = names[len(journal.entries)]
    if await resources.run_in_disk_pool((folder / REPORTED_FILE).exists):
        return last_line
    outcomes = await resources.run_in_disk_pool(sweep_lines.list_outcomes, folder, names, journal, template)
    archive, outcomes = await _store_and_upload_results(runner, outcomes)
    digests = [archive.digest] if archive else []
    batch_size = MAX_OUTCOMES_WITH_ERRORS if any(outcome.error for outcome in outcomes) else MAX_LINES_PER_COMMAND
    *batches, last_batch = list(batched(outcomes, batch_size, strict=False)) or [()]
    with resources.store.blobs.pin_files(digests):
        for batch in batches:
            await runner.report_to_cluster(ReportLines(*runner.key, batch, archive))
        await runner.report_to_cluster(ReportLines(*runner.key, last_batch, archive, last_line))
        runner.events.files_registered.emit(digests)
    try:
        await resources.run_in_disk_pool((folder / REPORTED_FILE).touch)
    except OSError as error:
        log.info("event=lines_not_marked job=%s error=%s", runner.job.job, error)  # A second report has no effect.
    return last_line


async def _store_and_upload_results(
    runner: JobContext, outcomes: list[LineOutcome]
) -> tuple[Output | None, list[LineOutcome]]:
    """Return the archive of the lines' results, and their outcomes. If it cannot be stored, its lines run again."""
    names = [outcome.work for outcome in outcomes if outcome.has_results]
    if not names:
        return None, outcomes
    try:
        archive = await _store_results(runner, names)
        failure = await upload_job_outputs(runner, (archive,))
    except _STORAGE_ERRORS as error:
        failure = Failure("infrastructure", f"cannot store the results: {error}")
    if failure is None:
        return archive, outcomes
    error_text = failure.error[:MAX_LINE_ERROR_CHARS]
    return None, [
        LineOutcome(outcome.work, outcome.run_ms, 0, failure.error_class, error_text)
        if outcome.has_results
        else outcome
        for outcome in outcomes
    ]


async def _store_results(runner: JobContext, names: Sequence[str]) -> Output:
    """Store the result directories of several lines as one archive, because a file for each would be far slower."""
    blobs = runner.resources.store.blobs
    directories = [sweep_lines.get_result_directory(runner.folder.path, name) for name in names]
    await blobs.make_room_for_archives(directories)
    digest, size_bytes = await runner.resources.run_in_disk_pool(_pack_results, directories, blobs)
    return Output(line_runner.RESULTS_DIR, digest, size_bytes, SWEEP_RESULTS)


def _pack_results(directories: Sequence[Path], blobs: BlobStore) -> tuple[str, int]:
    for directory in directories:
        sweep_lines.discard_unstorable_entries(directory)
    return pack_directory_into_store(directories[0].parent, blobs, only=[path.name for path in directories])

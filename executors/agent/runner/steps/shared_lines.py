"""Steps for a job that several lines of a sweep share. `statemachine.jobs.shared_jobs` describes its rules.

The job's last line is handled like any other command, by the steps in `commands`.
"""

from __future__ import annotations

import asyncio
import logging
import sys
from collections.abc import Sequence
from functools import partial
from itertools import batched

from msgspec.structs import replace

from executors.agent.runner.steps import commands
from executors.agent.runner.steps.results import upload_job_outputs
from executors.agent.runner.steps.step import JobContext, JobOutcome, PreparedJob, release_unrunnable_job
from executors.agent.runner.steps.stop_requests import JobPreparationCancelled
from executors.pacing import PollTimer
from executors.process import line_runner
from executors.results import sweep_lines
from executors.results.outcome import Failure
from statemachine.commands.sweeps import MAX_LINE_ERROR_CHARS, MAX_LINES_PER_COMMAND, LineOutcome, ReportLines
from statemachine.jobs.shared_jobs import SHARING_WINDOW_MS
from statemachine.replica import ReplicaError
from statemachine.types import Output

log = logging.getLogger(__name__)

#: This many outcomes fit into one command even if each has the longest texts.
MAX_OUTCOMES_WITH_TEXTS = 64
#: Marks a job whose lines have been reported, so that their results are not packed again.
REPORTED_FILE = "lines.reported"


async def release_lines_on_ssh_host(runner: JobContext, prepared: PreparedJob) -> None:
    if runner.assignment.work.is_of_sweep and runner.resources.identity.store_peer:
        text = "a sweep cannot run on an SSH host; install a node on the host"
        release_unrunnable_job(runner, runner.assignment.work.spec.template, text, lasting=True)


async def set_line_runner(runner: JobContext, prepared: PreparedJob) -> None:
    """Let the line runner start the template's shell for each line."""
    order, folder, resources = prepared.order, runner.folder.path, runner.resources
    if order is None or not runner.assignment.work.shares:
        return
    try:
        lines = await resources.replica.read(lambda state: [state.work[name] for name in runner.assignment.lines])
    except (ReplicaError, KeyError) as error:
        runner.release_to_cluster(f"cannot read the job's lines: {error}")
        raise JobPreparationCancelled(runner.stop_requests.cancel_reason) from error
    await resources.run_in_disk_pool(sweep_lines.write_order, folder, order.argv, SHARING_WINDOW_MS / 1000, lines)
    prepared.order = replace(order, argv=(sys.executable, "-X", "utf8", "-I", "-S", line_runner.__file__, str(folder)))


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
    if runner.assignment.work.shares:
        outcome.last_line = await _report_ended_lines(runner)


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
    has_texts = any(outcome.error or outcome.omitted for outcome in outcomes)
    batch_size = MAX_OUTCOMES_WITH_TEXTS if has_texts else MAX_LINES_PER_COMMAND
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
        results = await runner.resources.run_in_disk_pool(sweep_lines.select_results, runner.folder.path, names)
        archive = await commands.store_archive(runner, results)
        failure = await upload_job_outputs(runner, (archive,))
    except commands.STORAGE_ERRORS as error:
        failure = Failure("infrastructure", f"cannot store the results: {error}")
    if failure is not None:
        return None, _fail_lines_with_results(outcomes, failure)
    summaries = {result.work: result.summarize_omissions() for result in results if result.omissions}
    if summaries and await commands.does_cluster_keep_all_results(runner):
        outcomes = [replace(outcome, omitted=summaries.get(outcome.work, "")) for outcome in outcomes]
    return archive, outcomes


def _fail_lines_with_results(outcomes: Sequence[LineOutcome], failure: Failure) -> list[LineOutcome]:
    error_text = failure.error[:MAX_LINE_ERROR_CHARS]
    return [
        LineOutcome(outcome.work, outcome.run_ms, 0, failure.error_class, error_text)
        if outcome.has_results
        else outcome
        for outcome in outcomes
    ]

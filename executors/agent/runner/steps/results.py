"""What a program left: fetched, judged, and published."""

from __future__ import annotations

import contextlib
from dataclasses import replace
from functools import partial

from executors.agent.node_programs import TOLD_LEVEL
from executors.agent.runner.steps.orders import Cancelled
from executors.agent.runner.steps.step import End, JobContext
from executors.game_records import duplicates, importer
from executors.jobs.job_dir import JobDir
from executors.results import collect as job_results
from executors.results.outcome import MAX_METRICS, Failure, Success
from executors.storage.store import BlobStore
from statemachine.commands import command_problem, encode_command
from statemachine.commands.jobs import CompleteJob
from statemachine.replica import ReplicaError
from statemachine.schema.jobs import Job
from statemachine.settings.projects import COMMIT
from statemachine.types import Output


async def collect(runner: JobContext, end: End) -> None:
    """Bring what the program left into the job directory, unless it is another node's job now."""
    template, driver, path = runner.assignment.template, runner.context.driver, runner.folder.path
    if not runner.orders.disowned and template is not None:
        try:
            await runner.orders.interruptible(driver.collect(path, template))
        except Cancelled:
            pass
        except OSError as error:
            end.failed(Failure("infrastructure", f"what it left could not be fetched: {error}"))
            end.collected = False
    if runner.orders.disowned:
        await driver.end_leftovers(path)
        end.failure, end.over = None, True


async def judge(runner: JobContext, end: End) -> None:
    if end.collected:
        verdict = await runner.context.on_disk(verdict_on, runner)
        if isinstance(verdict, Failure):
            end.failed(verdict)
        else:
            end.success = verdict


def verdict_on(runner: JobContext) -> Success | Failure:
    """How the program ended, by its exit, its result and the requirements of its template; blocks."""
    template, context = runner.assignment.template, runner.context
    assert template is not None  # nothing starts without one
    ask = partial(context.driver.run_result_command, runner.folder.path, template)
    work, notice = runner.assignment.work, bool(context.notice)
    return job_results.judge_job(runner.folder, work, template, runner.orders.stop_cause, ask, notice=notice)


async def refuse_repeated_games(runner: JobContext, end: End) -> None:
    """Games that another item had already are no success."""
    moves, work = end.success.metrics.get(duplicates.MOVES) if end.success else None, runner.assignment.work
    if end.success is None or not moves:
        return
    with contextlib.suppress(ReplicaError):
        if copied := await runner.context.read(lambda state: duplicates.played_before(state, work, moves)):
            end.failed(Failure("no_output", copied, end.success.exit_code))


async def publish(runner: JobContext, end: End) -> None:
    if end.success is not None:
        context, commit = runner.context, runner.folder.commit
        if commit and not runner.job.version and context.feature_level >= TOLD_LEVEL:
            others = list(end.success.metrics.items())[: MAX_METRICS - 1]
            end.success = replace(end.success, metrics={**dict(others), COMMIT: commit})
        now_ms = context.clock.wall_ms()
        report = await context.on_disk(_store_outputs, end.success, runner.job, runner.folder, context.blobs, now_ms)
        if isinstance(report, Failure):
            end.failed(report)
        else:
            end.report = report


def _store_outputs(success: Success, job: Job, folder: JobDir, blobs: BlobStore, at_ms: int) -> CompleteJob | Failure:
    """Move the outputs into the store; returns the command that reports them. Blocks on hashing."""
    outputs = []
    for output in success.outputs:
        path = folder.output(output.path)
        if path is None:
            return Failure("no_output", f"its result.json names the output {output.path!r}, which is not in out/")
        try:
            digest, size = blobs.adopt(path)
        except OSError as error:
            return Failure("infrastructure", f"its output {output.path!r} could not be stored: {error}")
        outputs.append(Output(output.path, digest, size, output.kind, output.counts))
    command = CompleteJob(
        job.job,
        job.fence,
        counts=success.counts,
        metrics=success.metrics,
        # A training reads as many of the newest files as have enough games.
        outputs=importer.shared(success.counts.get("games", 0), outputs),
        match=success.match,
        stopped=success.stopped,
        exit_code=success.exit_code,
        at_ms=at_ms,
    )
    if problem := command_problem(encode_command(command)):
        return Failure("no_output", f"its result cannot be reported: {problem}", success.exit_code)
    return command

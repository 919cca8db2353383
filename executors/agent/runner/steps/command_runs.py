"""Steps for a job that runs a command line. `statemachine.work.command_runs` describes the rules of such jobs."""

from __future__ import annotations

import contextlib
import sys

import msgspec
from msgspec.structs import replace

from executors.agent.runner.steps.step import JobContext, JobStartError, PreparedJob
from executors.process.shim_client import ExitRecord
from executors.results.finished_jobs import EXIT_NOT_FOUND
from statemachine.commands.jobs import ReportJob
from statemachine.errors import Done
from statemachine.schema.jobs import Actual, Desired


async def set_command_line(runner: JobContext, prepared: PreparedJob) -> None:
    """Put the command into the rendered template. It is never rendered itself, so it cannot contain placeholders."""
    command, order = runner.assignment.work.command, prepared.order
    if command and order is not None:
        variables = {**order.env, **prepared.command_variables}
        # Rotating a log would drop output that the user has not received yet.
        prepared.order = replace(order, argv=command.argv, env=variables, max_log_bytes=sys.maxsize)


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

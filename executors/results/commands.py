"""Determines the outcome of a job that ran a command line. Only the exit status counts, and no result is read."""

from __future__ import annotations

import errno
from dataclasses import replace
from pathlib import Path

from executors.jobs import logs
from executors.process import shim_client
from executors.results import classification, exit_status, outcome
from executors.results.finished_jobs import LAST_LINES
from executors.results.outcome import Failure, Success
from statemachine.schema.work import Work
from statemachine.settings.templates import Template

#: The exit codes of a shell for a program that cannot be executed, and for one that does not exist.
EXIT_NOT_EXECUTABLE, EXIT_NOT_FOUND = 126, 127


def determine_command_outcome(
    folder: Path, work: Work, template: Template, stop_cause: str, *, notice: bool
) -> Success | Failure:
    """Return the outcome of a finished command. Blocks. The arguments are those of `classify_job_outcome`."""
    ended = shim_client.read_exit_record(folder)
    if ended is not None and ended.cause == "exited":
        stop_cause = ""  # The command finished before the stop request reached it.
        if exit_status.has_exited_successfully(ended, template):
            return outcome.build_success_without_result()
    last_output = logs.read_last_output_lines(folder, LAST_LINES)
    failure = classification.classify_job_outcome(ended, None, work, template, stop_cause, last_output, notice=notice)
    assert isinstance(failure, Failure)  # Every success has a result.
    if ended is not None and ended.cause == "spawn":
        is_missing = f"[Errno {errno.ENOENT}]" in ended.error
        return replace(failure, exit_code=EXIT_NOT_FOUND if is_missing else EXIT_NOT_EXECUTABLE)
    if ended is not None and ended.cause == "lease":
        return replace(failure, error_class="lost")  # The exit code is a response to the stop, not the command's own.
    return replace(failure, recurring_class="")

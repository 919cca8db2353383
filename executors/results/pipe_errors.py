"""Recognizes the failures of programs that need regular files as stdout and stderr."""

from __future__ import annotations

import re
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path

from executors.jobs import logs
from executors.process.job_output import runs_nodejs
from executors.results.outcome import Failure
from statemachine.settings.templates import Template

SEARCHED_LINES = 30
_SET_OPTION = 'set `stdio = "files"` in the template, or in the stage of ringrift.toml'
FILE_OPERATION_ADVICE = (
    f"The job's output goes to pipes. If the program syncs or seeks stdout or stderr, {_SET_OPTION}."
)
OWN_LOG_ADVICE = f"With pipes, a job's log files exist only after it has ended. To read them earlier, {_SET_OPTION}."
NODEJS_ADVICE = f"Node.js can drop its last output to a pipe at `process.exit`. If output is missing, {_SET_OPTION}."
#: These hints go into the first line of the error, because alerts, events and `run` show only that line.
FILE_OPERATION_HINT = 'if it syncs or seeks stdout or stderr, set `stdio = "files"`'
OWN_LOG_HINT = 'to read its own log, set `stdio = "files"`'
NODEJS_HINT = 'if its last output is missing, set `stdio = "files"`'
COMMAND_HINT = "if it syncs or seeks stdout or stderr, which are pipes, redirect them to a file"

_END_OF_FIRST_CLAUSE = re.compile(r"(?=[:;] |\n|$)")
_PIPE_ERROR = re.compile(r"illegal seek|invalid seek|\bESPIPE\b|not seekable|SyncFailedException", re.IGNORECASE)
_MISSING_LOG = re.compile(r"^(?=.*\bstd(?:out|err)\.log\b).*no such file", re.IGNORECASE | re.MULTILINE)
#: `fsync` fails on a pipe with EINVAL, which has many other causes.
_INVALID_ARGUMENT = re.compile(r"invalid argument|\bEINVAL\b", re.IGNORECASE)
_SYNC_CALL = re.compile(r"\b(?:fsync|fdatasync|sync(?:ing|_all|_data)?\b)", re.IGNORECASE)


def add_pipe_advice(failure: Failure, folder: Path, template: Template) -> Failure:
    """Name the option `stdio` in the error of a job that had pipes, if they typically cause that error. Blocks."""
    if failure.error_class not in ("user", "no_output"):
        return failure
    if _has_failed_file_operation(folder, template.argv):
        return replace(failure, error=f"{_insert_hint(failure.error, FILE_OPERATION_HINT)}\n{FILE_OPERATION_ADVICE}")
    if _MISSING_LOG.search(logs.read_last_output_lines(folder, SEARCHED_LINES)):
        return replace(failure, error=f"{_insert_hint(failure.error, OWN_LOG_HINT)}\n{OWN_LOG_ADVICE}")
    if failure.error_class == "no_output" and template.summary and runs_nodejs(template.argv):
        return replace(failure, error=f"{_insert_hint(failure.error, NODEJS_HINT)}\n{NODEJS_ADVICE}")
    return failure


def add_pipe_hint_to_command(failure: Failure, folder: Path, argv: Sequence[str]) -> Failure:
    """Like `add_pipe_advice`, for a command of `run`, which has no option `stdio`. Blocks."""
    if failure.error_class == "user" and _has_failed_file_operation(folder, argv):
        return replace(failure, error=_insert_hint(failure.error, COMMAND_HINT))
    return failure


def _has_failed_file_operation(folder: Path, argv: Sequence[str]) -> bool:
    last_output = logs.read_last_output_lines(folder, SEARCHED_LINES)
    # The traceback of `python -c` may not show the failed line.
    calls_sync = any(_SYNC_CALL.search(text) for text in (last_output, *argv))
    return bool(_PIPE_ERROR.search(last_output) or (calls_sync and _INVALID_ARGUMENT.search(last_output)))


def _insert_hint(error: str, hint: str) -> str:
    """Put the hint before the program's own message, which may be cut off in a summary."""
    return _END_OF_FIRST_CLAUSE.sub(f" ({hint})", error, count=1)

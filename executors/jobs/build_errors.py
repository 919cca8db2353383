"""Builds the error message of a failed build, whose cause is usually the first compiler error and not the last line."""

from __future__ import annotations

import errno
import os
import re

from executors.jobs import error_summary
from executors.text import terminal

MAX_COMMAND_CHARS, MAX_CAUSE_CHARS = 100, 300

#: Matches the diagnostics of GCC, Clang, rustc, Go and linkers.
_COMPILER_ERROR = re.compile(
    r"^\S+?:\d+(?::\d+)?: (?:fatal )?error: .*|^error(?:\[E\d+\])?: .*\n +--> .*|^\S+\.go:\d+:\d+: .*|"
    r"^.{0,300}undefined (?:reference to|symbol).*",
    re.MULTILINE | re.IGNORECASE,
)
#: Matches a line in which a build tool reports only that one of its commands failed.
_FOLLOW_UP = re.compile(r"g?make(?:\[\d+\])?: (?:\*\*\* .*Error \d+|Leaving directory)|ninja: build stopped|collect2: ")
_DISK_ERRORS = tuple(os.strerror(number) for number in (errno.ENOSPC, errno.EDQUOT))


def summarize_build_failure(command: str, exit_description: str, output: str) -> str:
    """Return a line with the command and the cause of its failure, followed by the last lines of its output."""
    is_script = "\n" in command or len(command) > MAX_COMMAND_CHARS
    subject = "the build script" if is_script else f"the build command `{command}`"
    headline = f"{subject} failed with {exit_description}"
    output = terminal.strip_escape_codes(output).strip()
    if not output:
        return headline
    last_lines = output.splitlines()[-error_summary.MAX_LINES :]
    cause = _find_cause(output, last_lines)[:MAX_CAUSE_CHARS]
    if cause == output:
        return f"{headline}: {cause}"
    return shorten_build_error("\n".join([f"{headline}: {cause}", *last_lines]), error_summary.MAX_CHARS)


def _find_cause(output: str, last_lines: list[str]) -> str:
    if compiler_error := _COMPILER_ERROR.search(output):
        return " ".join(compiler_error[0].split())
    own_lines = [line for line in last_lines if not _FOLLOW_UP.match(line)] or last_lines
    return error_summary.find_error_line(own_lines) or own_lines[-1].strip()


def shorten_build_error(message: str, max_chars: int) -> str:
    """Return the first line of a message, and as many of its last lines as fit."""
    headline, _, log_end = message.partition("\n")
    remaining_chars = max_chars - len(headline) - 1
    if not log_end or remaining_chars <= 0:
        return headline[:max_chars]
    return f"{headline}\n{error_summary.truncate_to_last_lines(log_end, remaining_chars)}"


def find_disk_error(output: str) -> str:
    """Return the message of a full disk or an exceeded quota if the output contains one, or an empty string."""
    return next((message for message in _DISK_ERRORS if message in output), "")

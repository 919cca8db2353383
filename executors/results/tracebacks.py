"""Finds Python tracebacks in a job's output."""

from __future__ import annotations

from executors.jobs.error_summary import PEER_ERROR, TRACEBACK, find_error_line

#: A reported failure is outdated if this many lines follow it, because the job has then survived the failure.
FINAL_LINES = 60


def find_last_traceback(lines: list[str]) -> int | None:
    """Return the index of the line with which the last traceback starts."""
    return next((index for index in reversed(range(len(lines))) if TRACEBACK in lines[index]), None)


def find_last_exception(lines: list[str]) -> str:
    """Return the exception line of the last traceback, or "" if there is no traceback."""
    return "" if find_last_traceback(lines) is None else find_error_line(lines)


def find_final_exception(lines: list[str]) -> str:
    """Return the exception line of the last traceback if it is among the `FINAL_LINES`, or ""."""
    exception = find_last_exception(lines)
    return exception if any(exception in line for line in lines[-FINAL_LINES:]) else ""


def remove_last_traceback(lines: list[str]) -> list[str]:
    """Return the lines that precede the last traceback, or all lines if there is none."""
    return lines[: find_last_traceback(lines)]


def remove_peer_errors(lines: list[str]) -> list[str]:
    """Remove the final tracebacks in which workers report that they have lost another worker."""
    while PEER_ERROR.search(find_last_exception(lines)):
        lines = remove_last_traceback(lines)
    return lines

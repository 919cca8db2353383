"""Determines how a failed job's program ended if a launcher or a parent process stood between it and the shim. No I/O.

Only its parent receives the exit status of a process, so the evidence is what the parent prints:

    parent                                    evidence
    torchrun                                  its report (see `torchrun`), or its SignalException
    DataLoader, subprocess, torch's spawn     the last exception
    sh, bash                                  a line such as "Killed"
    bash, for a pipeline without pipefail     none; the shim reports if the pipeline lost a process at an OOM kill

The kernel's count of OOM kills includes those of other jobs. It explains a kill, but is no evidence of one.
"""

from __future__ import annotations

import re
import signal
from collections.abc import Sequence
from typing import NamedTuple

from msgspec.structs import replace

from executors.jobs import error_summary
from executors.process.shim_client import ExitRecord
from executors.results import output_errors, torchrun, tracebacks
from executors.results.exit_status import CRASH_SIGNALS, get_terminating_signal
from executors.results.torchrun import ReportedExit

#: The part of each log to examine. A report of torchrun can contain a traceback for each of its workers.
MAX_LINES, MAX_BYTES = 2000, 256 * 1024
#: A report is outdated if more lines follow it, because the job has then survived the failure.
MAX_LATER_LINES = 60
#: An error within this many lines before a shell reports a kill indicates that the script was cleaning up.
CLEANUP_LINES = 8
#: Maximum number of nested launchers, such as a wrapper around torchrun around a trainer with a DataLoader.
MAX_DEPTH = 4

#: The C library's descriptions of signals, which shells and the DataLoader print.
_SIGNALS_BY_DESCRIPTION = {
    "Hangup": signal.SIGHUP,
    "Quit": signal.SIGQUIT,
    "Illegal instruction": signal.SIGILL,
    "Aborted": signal.SIGABRT,
    "Bus error": signal.SIGBUS,
    "Floating point exception": signal.SIGFPE,
    "Killed": signal.SIGKILL,
    "Segmentation fault": signal.SIGSEGV,
    "Terminated": signal.SIGTERM,
}
_DESCRIPTION = "|".join(_SIGNALS_BY_DESCRIPTION)
#: bash names the line and the process, except for SIGTERM.
_DETAILED_SHELL_REPORT = re.compile(
    rf": (?:line \d+: )? {{0,8}}\d+ ({_DESCRIPTION})  |^ +\d+ ({_DESCRIPTION}) +(?:\(core dumped\) )?\| "
)
#: dash prints only the description, also directly behind a progress bar.
_SHELL_REPORT = re.compile(
    rf"{_DETAILED_SHELL_REPORT.pattern}|(?:^|(?<=[\]\d%.]))({_DESCRIPTION})(?: \(core dumped\))?$"
)
#: An argument that names a shell or a shell script.
_SHELL_ARGUMENT = re.compile(r"(?:^|[/.])(?:ba|da)?sh$")
#: A script's own message about a failed command, such as "Error: training failed".
_SCRIPT_COMPLAINT = re.compile(r"\b(?:failed|exited|died|killed|exit (?:code|status))\b", re.IGNORECASE)
_DATA_LOADER_SIGNAL = re.compile(rf"DataLoader worker \(pid \d+\) is killed by signal: ({_DESCRIPTION})")
#: Exceptions that say that a child process has died, but not how.
_LOST_CHILD = re.compile(r"DataLoader worker \(pid\(s\) [\d, ]+\) exited unexpectedly|BrokenProcessPool")
_SIGNAL_NUMBER = re.compile(r"(?:died with <Signals\.\w+: |SignalException: Process \d+ got signal: )(\d{1,2})\b")
_SIGNAL_NAME = re.compile(r"ProcessExitedException: process \d+ terminated with signal (SIG[A-Z]+)")
_EXIT_STATUS = re.compile(r"returned non-zero exit status (\d{1,3})\.$")
#: A wrapper that calls `sys.exit(child.returncode)` exits with 256 minus the number of the signal.
_NEGATED_SIGNALS = {256 - signal.SIGKILL: signal.SIGKILL, 256 - signal.SIGTERM: signal.SIGTERM}


class ProgramExit(NamedTuple):
    """The exit record and the output that a program would have left without its launcher."""

    record: ExitRecord
    stderr: str
    stdout: str
    #: False if the only evidence is a shell's message, which may concern a helper process that the script killed.
    is_certain: bool


def find_program_exit(
    ended: ExitRecord, argv: Sequence[str], stderr: str, stdout: str, *, was_stopped: bool = False
) -> ProgramExit | None:
    """Return how the program of a failed job ended, or None if nothing indicates that `ended` is a launcher's.

    If the job `was_stopped`, a signal says nothing, because the launcher may have been terminated while it was exiting.
    """
    if was_stopped and ended.code != 128 + signal.SIGKILL:
        ended = replace(ended, code=1, signal=0)
    stderr_lines, stdout_lines = stderr.splitlines(), stdout.splitlines()
    if ended.signal or ended.cause == "spawn" or error_summary.blames_player(stderr_lines + stdout_lines):
        return None
    had_oom_kill = ended.oom_kills > 0
    # A shell's messages reach stdout only through `2>&1`, whereas any program may print a word such as "Killed" there.
    stdout_report = _SHELL_REPORT if any(map(_SHELL_ARGUMENT.search, argv)) else _DETAILED_SHELL_REPORT
    if found := _find_innermost_exit(stderr_lines, _SHELL_REPORT, had_oom_kill):
        reported, is_certain = found
        stderr = "\n".join(reported.lines)
    elif not _has_unrelated_error(stderr_lines) and (
        found := _find_innermost_exit(stdout_lines, stdout_report, had_oom_kill)
    ):
        reported, is_certain = found
        stdout = "\n".join(reported.lines)
    else:
        return _find_unreported_exit(ended, stderr, stdout)
    record = _build_exit_record(ended, reported.status)
    if get_terminating_signal(ended) not in (0, get_terminating_signal(record)):
        return None  # The exit code describes another, later process.
    return ProgramExit(record, stderr, stdout, is_certain or record.oom)


def _build_exit_record(ended: ExitRecord, status: int) -> ExitRecord:
    record = replace(ended, code=max(status, 0), signal=max(-status, 0), cause="exited")
    return replace(record, oom=get_terminating_signal(record) == signal.SIGKILL and ended.oom_kills > 0)


def _find_unreported_exit(ended: ExitRecord, stderr: str, stdout: str) -> ProgramExit | None:
    """Return how the program ended if its parent has printed no exit status."""
    stderr_lines, stdout_lines = stderr.splitlines(), stdout.splitlines()
    number = get_terminating_signal(ended)
    status = -number or ended.code
    if status and (lines := torchrun.find_output_without_report(stderr_lines, status)) is not None:
        return ProgramExit(_build_exit_record(ended, status), "\n".join(lines), stdout, is_certain=True)

    if ended.code in _NEGATED_SIGNALS and not _ends_with_own_error(stderr_lines, CLEANUP_LINES):
        status = -_NEGATED_SIGNALS[ended.code]
    elif ended.code == 0 and any(map(_ends_with_shared_memory_error, (stderr_lines, stdout_lines))):
        status = 1  # A pipeline or a later command has hidden Python's exit code.
    elif ended.oom_in_pipeline and not number:
        if any(_ends_with_own_error(output, MAX_LATER_LINES) for output in (stderr_lines, stdout_lines)):
            return None
        status = -signal.SIGKILL
    else:
        return None
    return ProgramExit(_build_exit_record(ended, status), stderr, stdout, is_certain=True)


def _find_innermost_exit(
    lines: list[str], shell_report: re.Pattern[str], had_oom_kill: bool
) -> tuple[ReportedExit, bool] | None:
    """Follow the reports of nested launchers to the process that failed first. Also return whether that is certain."""
    innermost = None
    for _ in range(MAX_DEPTH):
        reports = (torchrun.find_failed_worker(lines), _find_child_in_exception(lines, had_oom_kill))
        reported = next((report for report in reports if report and _is_current(report, had_oom_kill)), None)
        if reported is None:
            break
        innermost, lines = reported, reported.lines
        if reported.status < 0:
            break
    if innermost is not None:
        return innermost, True
    reported = _find_shell_report(lines, shell_report)
    return (reported, False) if reported and _is_current(reported, had_oom_kill) else None


def _is_current(reported: ReportedExit, had_oom_kill: bool) -> bool:
    """Return whether a reported failure explains the job's failure, considering what the job printed afterwards."""
    if len(reported.later_lines) > MAX_LATER_LINES:
        return False
    is_oom_kill = had_oom_kill and reported.status == -signal.SIGKILL
    return is_oom_kill or not _has_unrelated_error(reported.later_lines)


def _find_child_in_exception(lines: list[str], had_oom_kill: bool) -> ReportedExit | None:
    """Return how the child process ended about which the last Python exception complains."""
    start = tracebacks.find_last_traceback(lines)
    if start is None:
        return None
    exception = error_summary.find_error_line(lines)
    end = next((index for index in range(start, len(lines)) if exception in lines[index]), start)
    output, later_lines = lines[:start], lines[end + 1 :]
    if _LOST_CHILD.search(exception):
        # The DataLoader names the signal in the exception that precedes this one.
        if _DATA_LOADER_SIGNAL.search(cause := tracebacks.find_last_exception(output)):
            exception, output = cause, output[: tracebacks.find_last_traceback(output)]
        elif had_oom_kill:
            return ReportedExit(-signal.SIGKILL, output, later_lines)
    if match := _DATA_LOADER_SIGNAL.search(exception):
        number = _SIGNALS_BY_DESCRIPTION[match[1]]
        # After a crash, the exception is the best description, and that of a bus error mentions shared memory.
        return ReportedExit(-number, [*output, exception] if number in CRASH_SIGNALS else output, later_lines)
    if match := _SIGNAL_NUMBER.search(exception):
        return ReportedExit(-int(match[1]), torchrun.remove_shutdown_output(output), later_lines)
    if (match := _SIGNAL_NAME.search(exception)) and match[1] in signal.Signals.__members__:
        return ReportedExit(-signal.Signals[match[1]], tracebacks.remove_peer_errors(output), later_lines)
    if match := _EXIT_STATUS.search(exception):
        status = int(match[1])
        if encoded_signal := get_terminating_signal(ExitRecord(status, 0, "exited")):
            return ReportedExit(-encoded_signal, output, later_lines)
        # If the wrapper captured the child's output, its exception is the only description of the failure.
        if any(error_summary.is_error_message(line) for line in output[-CLEANUP_LINES:]):
            return ReportedExit(status, output, later_lines)
    return None


def _find_shell_report(lines: list[str], pattern: re.Pattern[str]) -> ReportedExit | None:
    """Return the last signal that a shell has reported, unless the script has probably sent that signal itself."""
    for index in reversed(range(max(len(lines) - MAX_LATER_LINES - 1, 0), len(lines))):
        match = pattern.search(lines[index])
        if match is None:
            continue
        number = _SIGNALS_BY_DESCRIPTION[next(filter(None, match.groups()))]
        if number not in CRASH_SIGNALS and _ends_with_own_error(lines[:index], CLEANUP_LINES):
            return None
        return ReportedExit(-number, lines[:index], lines[index + 1 :])
    return None


def _ends_with_own_error(lines: list[str], line_count: int) -> bool:
    """Return whether one of the last `line_count` lines is an error, other than the loss of another worker."""
    errors = [line for line in lines[-line_count:] if error_summary.is_error_message(line)]
    errors.append(tracebacks.find_final_exception(lines, line_count))
    return any(error and not error_summary.PEER_ERROR.search(error) for error in errors)


def _ends_with_shared_memory_error(lines: list[str]) -> bool:
    return output_errors.reports_exhausted_shared_memory(tracebacks.find_final_exception(lines, CLEANUP_LINES))


def _has_unrelated_error(lines: list[str]) -> bool:
    """Return whether the output ends with an error that the death of an earlier command does not explain."""
    if tracebacks.find_last_traceback(lines) is not None:
        return tracebacks.has_independent_exception(lines)
    return any(
        (error_summary.is_error_message(line) or line.endswith(" not found"))
        and not (tracebacks.is_follow_up_error(line) or _SCRIPT_COMPLAINT.search(line))
        for line in lines[-MAX_LATER_LINES:]
    )

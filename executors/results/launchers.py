"""Determines how a failed job's program ended if a launcher or a parent process stood between it and the shim. No I/O.

Only its parent receives the exit status of a process. The evidence is therefore the job's own exit status, torchrun's
root cause (see `torchrun`), and a signal that the last lines name: in a Python exception, or in a shell's message such
as "Killed". Anything else is the program's failure.

The kernel's count of OOM kills includes those of other jobs. It explains a kill, but is no evidence of one.
"""

from __future__ import annotations

import re
import signal
from typing import NamedTuple

from msgspec.structs import replace

from executors.jobs import error_summary
from executors.process.shim_client import ExitRecord
from executors.results import torchrun, tracebacks
from executors.results.exit_status import CRASH_SIGNALS, get_terminating_signal
from executors.results.torchrun import ReportedExit

#: The part of each log to examine. A report of torchrun can contain a traceback for each of its workers.
MAX_LINES, MAX_BYTES = 2000, 256 * 1024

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
#: bash names the line and the process. dash prints only the description, also directly behind a progress bar.
_SHELL_REPORT = re.compile(
    rf": (?:line \d+: )? {{0,8}}\d+ ({_DESCRIPTION})  |^ +\d+ ({_DESCRIPTION}) +(?:\(core dumped\) )?\| "
    rf"|(?:^|(?<=[\]\d%.]))({_DESCRIPTION})(?: \(core dumped\))?$"
)
#: The exceptions of the DataLoader, of subprocess, and of torch's launchers.
_EXCEPTION_REPORT = re.compile(
    rf"DataLoader worker \(pid \d+\) is killed by signal: (?P<description>{_DESCRIPTION})"
    r"|(?:died with <Signals\.\w+: |SignalException: Process \d+ got signal: )(?P<number>\d{1,2})\b"
    rf"|ProcessExitedException: process \d+ terminated with signal (?P<name>{'|'.join(signal.Signals.__members__)})\b"
    r"|returned non-zero exit status (?P<code>\d{1,3})\.$"
)
#: Exceptions that say that a child process has died, but not how.
_LOST_CHILD = re.compile(r"DataLoader worker \(pid\(s\) [\d, ]+\) exited unexpectedly|BrokenProcessPool")
#: A wrapper that calls `sys.exit(child.returncode)` exits with 256 minus the number of the signal.
_NEGATED_SIGNALS = {256 - signal.SIGKILL: signal.SIGKILL, 256 - signal.SIGTERM: signal.SIGTERM}


class ProgramExit(NamedTuple):
    """The exit record and the output that a program would have left without its launcher."""

    record: ExitRecord
    stderr: str
    stdout: str
    #: See `ReportedExit`.
    is_certain: bool


def find_program_exit(ended: ExitRecord, stderr: str, stdout: str, *, was_stopped: bool = False) -> ProgramExit | None:
    """Return how the program of a failed job ended, or None if nothing indicates that `ended` is a launcher's.

    If the job `was_stopped`, a signal says nothing, because the launcher may have been terminated while it was exiting.
    """
    if was_stopped and ended.code != 128 + signal.SIGKILL:
        ended = replace(ended, code=1, signal=0)
    stderr_lines, stdout_lines = stderr.splitlines(), stdout.splitlines()
    if ended.signal or ended.cause == "spawn" or error_summary.blames_player(stderr_lines + stdout_lines):
        return None
    if reported := _find_reported_exit(stderr_lines, ended):
        stderr = "\n".join(reported.lines)
    elif tracebacks.find_final_exception(stderr_lines):
        return None
    elif reported := _find_reported_exit(stdout_lines, ended):  # The script has used `2>&1`.
        stdout = "\n".join(reported.lines)
    elif ended.code in _NEGATED_SIGNALS:
        reported = ReportedExit(-_NEGATED_SIGNALS[ended.code], [])
    else:
        return None
    record = replace(ended, code=max(reported.status, 0), signal=max(-reported.status, 0), cause="exited")
    number = get_terminating_signal(record)
    if get_terminating_signal(ended) not in (0, number):
        return None  # The exit code describes another, later process.
    is_oom_kill = number == signal.SIGKILL and ended.oom_kills > 0
    return ProgramExit(replace(record, oom=is_oom_kill), stderr, stdout, reported.is_certain or is_oom_kill)


def _find_reported_exit(lines: list[str], ended: ExitRecord) -> ReportedExit | None:
    number = get_terminating_signal(ended)
    if worker := torchrun.find_failed_worker(lines, -number or ended.code):
        # The worker may itself be the parent of a killed process, such as a DataLoader's.
        child = _find_child_in_exception(worker.lines, ended) if worker.status > 0 else None
        return child or worker
    if tracebacks.find_final_exception(lines):
        return _find_child_in_exception(lines, ended)
    # A script that outlives a kill exits with 0 or 1. Any other code is the failure of another command.
    return _find_shell_report(lines) if ended.code in (0, 1) or number else None


def _find_child_in_exception(lines: list[str], ended: ExitRecord) -> ReportedExit | None:
    """Return how the child process ended about which the last Python exception complains."""
    has_lost_child = _LOST_CHILD.search(tracebacks.find_last_exception(lines)) is not None
    if has_lost_child:
        # The DataLoader does not always name the signal. If it does, that is in the preceding exception.
        lines = tracebacks.remove_last_traceback(lines)
    exception = tracebacks.find_last_exception(lines)
    match = _EXCEPTION_REPORT.search(exception)
    if match is None:
        return ReportedExit(-signal.SIGKILL, lines) if has_lost_child and ended.oom_kills else None
    output = tracebacks.remove_last_traceback(lines)
    if match["description"]:
        number = _SIGNALS_BY_DESCRIPTION[match["description"]]
        # After a crash, the exception is the best description, and that of a bus error mentions shared memory.
        return ReportedExit(-number, [*output, exception] if number in CRASH_SIGNALS else output)
    if match["number"]:
        return ReportedExit(-int(match["number"]), torchrun.remove_shutdown_output(output))
    if match["name"]:
        return ReportedExit(-signal.Signals[match["name"]], tracebacks.remove_peer_errors(output))
    code = int(match["code"])
    if encoded_signal := get_terminating_signal(ExitRecord(code, 0, "exited")):
        return ReportedExit(-encoded_signal, output)
    # If the wrapper captured the child's output, its exception is the only description of the failure.
    has_child_error = any(map(error_summary.is_error_message, output[-error_summary.MAX_LINES :]))
    return ReportedExit(code, output) if has_child_error else None


def _find_shell_report(lines: list[str]) -> ReportedExit | None:
    """Return the last signal that a shell has reported in the last lines."""
    for index in reversed(range(len(lines))[-tracebacks.FINAL_LINES :]):
        if match := _SHELL_REPORT.search(lines[index]):
            number = _SIGNALS_BY_DESCRIPTION[next(filter(None, match.groups()))]
            return ReportedExit(-number, lines[:index], is_certain=False)
    return None

"""Reads from the output of `torchrun` which worker failed first, and how.

torchrun exits with code 1 however a worker ends. Its output then has these parts:

    the output of the workers
    log lines, as torchrun terminates the remaining workers, and whatever these workers print in response
    torchrun's own traceback, which ends in ChildFailedError
    a report with one entry per failed or terminated worker; the last entry is the "root cause"
"""

from __future__ import annotations

import re
import signal
from typing import NamedTuple

from executors.jobs.error_summary import PEER_ERROR, TRACEBACK, is_error_message
from executors.results import tracebacks

_REPORT_START = "errors.ChildFailedError:"
_ROOT_CAUSE = "Root Cause (first observed failure):"
_EXIT_CODE = re.compile(r"^  exitcode +: (-?\d{1,3}) \(pid: (\d{1,10})\)", re.MULTILINE)
#: Present only if the worker's main function has the decorator `record`.
_RECORDED_TRACEBACK = f"  traceback : {TRACEBACK}"
_FAILURE_LOG = "failed (exitcode: "
_SHUTDOWN_LOG = re.compile(r"Sending process \d+ closing signal|Received \S{1,20} death signal|failed \(exitcode: ")


class ReportedExit(NamedTuple):
    """The end of a program, according to the output of its launcher."""

    #: The exit code, or the negated number of the terminating signal.
    status: int
    #: The program's output, without that of the launcher.
    lines: list[str]
    #: False if the only evidence is a shell's message, which may concern a helper process that the script killed.
    is_certain: bool = True


def find_failed_worker(lines: list[str], job_status: int) -> ReportedExit | None:
    """Return how the worker ended that caused the last failure of torchrun, or None if the last lines show none."""
    if job_status and any(_FAILURE_LOG in line for line in lines[-2:]):
        # The built-in trainer replaces the report with one line, and exits with the worker's status.
        return ReportedExit(job_status, _select_worker_output(remove_shutdown_output(lines), job_status))
    start = next((index for index in reversed(range(len(lines))) if _REPORT_START in lines[index]), len(lines))
    report, _, root_cause = "\n".join(lines[start:]).partition(_ROOT_CAUSE)
    root_cause, is_complete, later_output = root_cause.partition("\n===")
    workers = _EXIT_CODE.findall(root_cause) + _EXIT_CODE.findall(report)
    if not is_complete or not workers or later_output.count("\n") > tracebacks.FINAL_LINES:
        return None
    earlier_lines = tracebacks.remove_last_traceback(lines[:start])
    statuses = [_discount_shutdown_signal(int(status), pid, "\n".join(earlier_lines)) for status, pid in workers]
    output = remove_shutdown_output(earlier_lines)
    if not tracebacks.find_last_exception(output) and _RECORDED_TRACEBACK in root_cause:
        frames = root_cause.partition(_RECORDED_TRACEBACK)[2].replace("\n  ", "\n")
        output += (TRACEBACK + frames).splitlines()
    status = statuses[0]
    if PEER_ERROR.search(tracebacks.find_last_exception(output)):
        # torchrun dates a kill by when it notices the kill, so its root cause can be a worker that lost the killed one.
        status = next(filter(_is_unrelated_to_peer_errors, statuses), status)
    return ReportedExit(status, _select_worker_output(output, status))


def _discount_shutdown_signal(status: int, pid: str, shutdown_log: str) -> int:
    """Return a worker's status, or 1 if torchrun has sent the signal, as it does to a worker that is still exiting."""
    # A killed process that is still releasing its memory also gets torchrun's SIGTERM.
    action = "Unable to shutdown" if status == -signal.SIGKILL else "Sending"
    return 1 if status < 0 and f"{action} process {pid} " in shutdown_log else status


def _select_worker_output(output: list[str], status: int) -> list[str]:
    """Remove the errors of the workers that lost the failed one, unless nothing else describes the failure."""
    own_output = tracebacks.remove_peer_errors(output)
    has_own_error = tracebacks.find_last_exception(own_output) or any(map(is_error_message, own_output[-1:]))
    return own_output if has_own_error or _is_unrelated_to_peer_errors(status) else output


def _is_unrelated_to_peer_errors(status: int) -> bool:
    """Return whether a worker ended by a signal that a lost connection does not cause. NCCL aborts in that case."""
    return status < 0 and status != -signal.SIGABRT


def remove_shutdown_output(lines: list[str]) -> list[str]:
    """Return the output up to the moment at which torchrun began to terminate its workers for the last time."""
    failure_indexes = [index for index, line in enumerate(lines) if _FAILURE_LOG in line]
    # With --max-restarts, or in a script that calls torchrun twice, the output contains earlier failures.
    start = failure_indexes[-2] + 1 if len(failure_indexes) > 1 else 0
    end = next((index for index in range(start, len(lines)) if _SHUTDOWN_LOG.search(lines[index])), len(lines))
    return lines[start:end]

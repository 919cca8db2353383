"""Classifies a finished job as a success or a failure from its exit status, result.json and template. No I/O.

condition                                                    outcome
exit code 0 (or one mapped to `verdict`), valid result       Success
exit code 0, and the item needs no result                    Success (see `finished_jobs`)
stopped, with a valid result that `stopped_jobs` accepts     Success(stopped=True)
anything else                                                Failure(error_class, text)

A match that is stopped, also by its time limit, follows the rules of `stopped_matches`. If a launcher started
the program, `launchers` supplies the program's own exit status and output. If the shim was killed, `killed_shims` may
change the class.

error class      cause
user             the program rejected its arguments, crashed, killed itself, misused CUDA, or does not exist
infrastructure   the shim was killed or could not start the program, a disk failed, or the GPU is occupied
oom              the host or a GPU ran out of memory
shared_memory    /dev/shm is too small
cuda             the GPU, its driver or its libraries failed
preempted        a signal terminated the program while the provider was preempting the machine
timeout          the job exceeded its time limit
no_output        the exit code indicates success, but there is no valid result
lost             the job had started, but none of its processes exists on this node any more
stopped          the job was asked to stop, and none of its work counts
"""

from __future__ import annotations

import errno
import re
import signal

from msgspec import structs

from executors.jobs import output_patterns
from executors.jobs.error_summary import summarize_process_failure
from executors.process.shim_client import ExitRecord
from executors.results import output_errors
from executors.results.exit_status import (
    CRASH_SIGNALS,
    describe_exit,
    get_exit_code,
    get_terminating_signal,
    has_exited_successfully,
    was_program_stopped,
)
from executors.results.killed_shims import NO_EXIT_RECORD_ERROR
from executors.results.outcome import Failure, Success
from executors.results.output_errors import OUT_OF_MEMORY_ADVICE, Cause, find_cause
from executors.results.validation import parse_and_validate_result_file
from statemachine.schema.work import Work
from statemachine.settings.templates import Template
from statemachine.work.shared_memory import SHARED_MEMORY

#: Appended to the error when the program was terminated by a signal that the cluster did not send.
UNKNOWN_SENDER = (
    "; the cluster did not send this signal, but the program may have (`kill 0` in a script also kills the script)"
)
#: The number of last lines of a log in which the cause of a failure is sought.
LAST_LINES = 20
NO_RESULT = (
    "the program exited with code 0 but wrote no result.json; write one before exiting, or set `summary` in the "
    "template to read the result from the program's output"
)

#: Launch errors that a retry cannot fix, such as a template command that does not exist or is not executable.
_NO_PROGRAM = re.compile(rf"\[Errno ({errno.ENOENT}|{errno.EACCES}|{errno.ENOEXEC}|{errno.ENOTDIR}|{errno.E2BIG})\]")


def classify_job_outcome(
    ended: ExitRecord | None,
    result: bytes | None,
    work: Work,
    template: Template,
    stop_cause: str = "",
    stderr: str = "",
    absent: str = NO_RESULT,
    stdout: str = "",
    notice: bool = False,
) -> Success | Failure:
    """Determine the outcome of a finished job. The result of an interrupted program is ignored; see `stopped_jobs`.

    `ended` is None if the shim wrote no exit record. `stop_cause` is why the agent stopped the job: `asked`, `timeout`,
    or empty if it did not. `stderr` and `stdout` hold the last lines of output, and `stdout` is examined only if
    `stderr` indicates a `user` error. `absent` is the error message for a missing result. `notice` means that the
    provider is preempting the machine.
    """
    code = get_exit_code(ended) if ended else 0
    if stop_cause == "timeout":
        return Failure(
            "timeout", summarize_process_failure("the job exceeded its time limit and was stopped", stderr), code
        )
    if ended is None:
        if stop_cause:
            # The stop signal ends a shim that has not installed its signal handlers, and thus has started no program.
            return Failure(
                "stopped", "the job was asked to stop and has no exit code; its program had not started, or was killed"
            )
        return Failure("infrastructure", NO_EXIT_RECORD_ERROR)
    if was_program_stopped(ended, stop_cause):
        if ended.cause == "lease" and not stop_cause:
            return Failure("stopped", "the job's lease expired while the cluster was unreachable", code)
        return Failure(
            "stopped", summarize_process_failure(f"the job was asked to stop; {describe_exit(ended)}", stderr), code
        )
    if has_exited_successfully(ended, template):
        return parse_and_validate_result_file(result, work, template, code, absent, whole=True)
    return classify_failed_exit(ended, template, stderr, stdout, notice)


def classify_failed_exit(ended: ExitRecord, template: Template, stderr: str, stdout: str, notice: bool) -> Failure:
    """Return the failure of a program that was not stopped. The arguments are those of `classify_job_outcome`."""
    failure = _classify_failure(ended, template, stderr, notice)
    if failure.error_class == "user" and stdout:
        # Some programs print hardware errors to stdout, and only library warnings to stderr.
        stdout_failure = _classify_failure(ended, template, stdout, notice)
        if stdout_failure.error_class != "user":
            return stdout_failure
    return failure


def classify_terminating_signal(number: int, *, notice: bool, out_of_memory: bool) -> str:
    """Return the error class for a program that neither the agent nor the shim stopped.

    `number` is the signal that terminated the program or that its exit code encodes (143 is SIGTERM), or 0 for any
    other exit code. `notice` means that the provider is preempting the machine. `out_of_memory` means that the kernel's
    OOM killer ran during the job.

        signal                        out of memory   notice   class
        SIGKILL                       yes             any      oom
        a crash (SIGSEGV, ...), 0     any             any      user
        any other                     no              yes      preempted
        any other                     no              no       user

    Without a preemption notice, the sender is usually the program itself: `kill 0` at the end of a script also kills
    the script. A `user` failure counts against the work item's attempts and is compared with its failures on other
    nodes.
    """
    if number == signal.SIGKILL and out_of_memory:
        return "oom"
    return "preempted" if notice and number and number not in CRASH_SIGNALS else "user"


def _classify_failure(ended: ExitRecord, template: Template, last_output: str, notice: bool) -> Failure:
    signal_number, exit_code = get_terminating_signal(ended), get_exit_code(ended)
    was_killed = bool(signal_number) and signal_number not in CRASH_SIGNALS
    error_class = _determine_error_class_from_exit(ended, template, last_output, notice)
    if error_class:
        cause = Cause(error_class, OUT_OF_MEMORY_ADVICE if error_class == "oom" else "")
    else:
        cause = find_cause(last_output)
    if cause.error_class == SHARED_MEMORY:
        description = output_errors.SHARED_MEMORY_SUMMARY
    elif was_killed:
        # A shell turns the signal into an exit code, which must not change the description.
        description = describe_exit(structs.replace(ended, signal=signal_number))
    else:
        description = describe_exit(ended)
    if cause.error_class == "user" and was_killed:
        description += UNKNOWN_SENDER
    error = summarize_process_failure(description, last_output, was_killed=was_killed)
    return Failure(cause.error_class, f"{error}\n{cause.advice}".rstrip("\n"), exit_code, cause.recurring_class)


def _determine_error_class_from_exit(ended: ExitRecord, template: Template, last_output: str, notice: bool) -> str:
    """Return the error class that the exit status or the template determines, or "" if the output must decide."""
    if ended.cause == "spawn":
        # An error without an errno does not come from the OS. It means that a command argument is invalid.
        return "user" if _NO_PROGRAM.search(ended.error) or "[Errno" not in ended.error else "infrastructure"
    if ended.signal == 0 and (meaning := template.exit_codes.get(ended.code, "verdict")) != "verdict":
        return meaning
    if template.transient and output_patterns.any_line_matches(template.transient, last_output):
        return "infrastructure"
    signal_class = classify_terminating_signal(get_terminating_signal(ended), notice=notice, out_of_memory=ended.oom)
    return "" if signal_class == "user" else signal_class

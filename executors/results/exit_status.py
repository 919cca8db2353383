"""Interprets a shim's exit record: the program's exit code, the terminating signal, and whether it was stopped."""

from __future__ import annotations

import signal

from executors.process.shim_client import ExitRecord
from statemachine.settings.templates import Template

#: The exit code of a workload that exits because of SIGTERM.
TERMINATED = 128 + signal.SIGTERM
#: Signals that result from a fault in the program. Other signals are sent explicitly, by the program or another
#: process.
CRASH_SIGNALS = frozenset(
    {
        signal.SIGSEGV, signal.SIGABRT, signal.SIGFPE, signal.SIGILL, signal.SIGBUS, signal.SIGSYS, signal.SIGTRAP,
        signal.SIGPIPE, signal.SIGALRM, signal.SIGXCPU, signal.SIGXFSZ,
    }
)  # fmt: skip
#: Signals that are recognized in an exit code of 128 + the signal number.
_EXIT_CODE_SIGNALS = CRASH_SIGNALS | {signal.SIGHUP, signal.SIGINT, signal.SIGQUIT, signal.SIGKILL, signal.SIGTERM}


def get_exit_code(ended: ExitRecord) -> int:
    """Return the exit code, or 128 + the signal number if a signal terminated the program."""
    return ended.code or (128 + ended.signal if ended.signal else 0)


def get_terminating_signal(ended: ExitRecord) -> int:
    """Return the signal that terminated a program or that its exit code encodes, or 0 if there is none."""
    encoded_signal = ended.code - 128
    return ended.signal or (encoded_signal if encoded_signal in _EXIT_CODE_SIGNALS else 0)


def has_exited_successfully(ended: ExitRecord, template: Template) -> bool:
    """Return whether the program exited with code 0, or with a code that the template maps to `verdict`."""
    return ended.signal == 0 and (ended.code == 0 or template.exit_codes.get(ended.code) == "verdict")


def was_program_stopped(ended: ExitRecord, stop_cause: str) -> bool:
    """Return whether the agent or the shim stopped the program."""
    return bool(stop_cause) or ended.cause in ("stop", "kill", "lease")


def has_finished_before_stop(ended: ExitRecord, template: Template) -> bool:
    """Return whether the program had exited successfully before the shim received any request to stop it."""
    return ended.cause == "exited" and has_exited_successfully(ended, template)


def was_program_interrupted(ended: ExitRecord, template: Template, stop_cause: str) -> bool:
    """Return whether the program was stopped, or ended because of a SIGTERM from outside the cluster."""
    was_terminated = get_exit_code(ended) == TERMINATED and not has_exited_successfully(ended, template)
    return was_terminated or was_program_stopped(ended, stop_cause)


def describe_exit(ended: ExitRecord) -> str:
    if ended.cause == "spawn":
        return ended.error
    if ended.oom:
        return "the kernel killed the program because memory ran out"
    number = get_terminating_signal(ended)
    if ended.signal:
        return f"the program was terminated by signal {number} ({_get_signal_name(number)})"
    return f"the program exited with code {ended.code}" + (f" ({_get_signal_name(number)})" if number else "")


def _get_signal_name(number: int) -> str:
    try:
        return signal.Signals(number).name
    except ValueError:
        return "unknown"

"""Whether a failed program starts again on its node, or is reported so that the cluster decides. Pure.

    it failed                               answer
    and its template has no policy          reported
    told to stop, or its lease was over     reported: it did not fail by itself
    and some of its processes remain        reported: two programs of one job never run side by side
    oom, preempted, timeout, no_output ...  reported: it would end like that again, or the machine is wanted back
    of a class the policy does not name     reported
    as often as the policy allows           reported
    and its lease is over                   reported: another node may have the job by now
    with too little of its time left        reported
    else                                    started again, after a wait that doubles, with jitter

The wait gives a passing fault time to pass. A verdict ("below threshold") is a result and never comes here.
"""

from __future__ import annotations

from dataclasses import dataclass

from executors.backoff import Backoff
from executors.process.shim_client import ExitRecord
from statemachine.settings.templates import Restart

#: failures that are never followed by a restart, whatever the template says, and why
NEVER = {
    "oom": "memory would run out again where it did",
    "preempted": "the machine is needed for something else",
    "timeout": "its time is over",
    "no_output": "it ended well and would make nothing again",
    "lost": "no process of it is left",
    "stopped": "it was told to stop",
}


class NoRestart(Exception):  # noqa: N818
    """Why a failed program is reported and not started again."""


@dataclass(frozen=True, slots=True)
class FailedProgram:
    """Times are boot-time seconds."""

    error_class: str
    #: restarts so far, under this job
    restarts: int
    #: neither the cluster nor the end of a lease ended it
    by_itself: bool
    #: no process of it remains
    gone: bool
    #: when the shim of a running program would have to end it
    lease_ends_s: float
    #: when the job's time is over; 0 is never
    limit_s: float = 0.0


def restart_delay_s(policy: Restart, failed: FailedProgram, now_s: float, draw: float) -> float:
    """Seconds until a failed program starts again. `draw` is a random number from 0 to 1. Raises NoRestart."""
    if not policy.attempts:
        raise NoRestart("its template asks for no restart")
    if not failed.by_itself:
        raise NoRestart("it was told to end")
    if not failed.gone:
        raise NoRestart("some of its processes did not disappear after SIGKILL")
    if failed.error_class in NEVER:
        raise NoRestart(f"{failed.error_class}: {NEVER[failed.error_class]}")
    if failed.error_class not in policy.on:
        raise NoRestart(f"its template asks for no restart after {failed.error_class}")
    if failed.restarts >= policy.attempts:
        raise NoRestart(f"it was started again {failed.restarts} times, as often as its template allows")
    if now_s >= failed.lease_ends_s:
        raise NoRestart("its lease is over")
    delay_s = backoff_s(policy, failed.restarts, draw)
    if failed.limit_s and now_s + delay_s >= failed.limit_s:
        raise NoRestart("its time would be over before it could start again")
    return delay_s


def backoff_s(policy: Restart, restarts: int, draw: float) -> float:
    """The wait before the next start: doubled with each restart up to the cap, then longer by the jitter."""
    wait_s = Backoff(policy.delay_ms / 1000, policy.cap_ms / 1000).pause_s(restarts + 1)
    return wait_s * (1 + policy.jitter_percent / 100 * draw)


def ended_by_itself(ended: ExitRecord | None, stop_cause: str) -> bool:
    """Whether a program exited, or could not be started, without an order. A killed shim leaves no record."""
    return not stop_cause and (ended is None or ended.cause in ("exited", "spawn"))


def after_restarts(restarts: int, error: str) -> str:
    """An error with the number of restarts that came before it."""
    if not restarts:
        return error
    return f"after {restarts} restart{'s' if restarts > 1 else ''} on its node: {error}"

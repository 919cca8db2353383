"""Pure functions that decide whether to restart a failed job process on its node or report the failure.

The failure is reported to the cluster if any of these conditions holds:

- The template has no restart policy.
- The process was stopped on request or because its lease expired.
- Some of the job's processes remain. Two runs of one job must never overlap.
- The error class is in `NON_RESTARTABLE_ERRORS` (oom, preempted, timeout, no_output, ...), because the failure would
  recur or the machine is being reclaimed.
- The policy does not list the error class.
- The policy's maximum number of restarts has been reached.
- The lease has expired, so another node may already be running the job.
- The job would time out before the restart.

Otherwise the process is restarted after an exponential backoff with jitter, which gives a transient fault time to
clear. A negative verdict such as "below threshold" is a result, not a failure, and never reaches this module.
"""

from __future__ import annotations

from dataclasses import dataclass

from executors.backoff import Backoff
from executors.process.shim_client import ExitRecord
from statemachine.settings.templates import Restart

#: Error classes that are never restarted, regardless of the template, with the reason for each.
NON_RESTARTABLE_ERRORS = {
    "oom": "the job would run out of memory again on this node",
    "preempted": "the machine is being reclaimed",
    "timeout": "the job has reached its timeout",
    "no_output": "the job exited successfully and would again produce no output",
    "lost": "none of the job's processes remain",
    "stopped": "the job was stopped on request",
}


class RestartDenied(Exception):  # noqa: N818
    """A failed job process must not be restarted. The message gives the reason."""


@dataclass(frozen=True, slots=True)
class ProcessFailureDetails:
    """The circumstances of a failed job process. Times are in seconds since boot."""

    error_class: str
    #: Number of times that this job has been restarted so far.
    restarts: int
    #: Whether the process exited without being stopped by the cluster or by an expired lease.
    exited_without_request: bool
    #: Whether all of the job's processes have exited.
    all_processes_exited: bool
    #: Time at which the shim would have to stop a running process because the lease expires.
    lease_ends_s: float
    #: Time at which the job times out, or 0 if it has no timeout.
    limit_s: float = 0.0


def decide_restart_delay_s(policy: Restart, failed: ProcessFailureDetails, now_s: float, draw: float) -> float:
    """Return the seconds to wait before a restart. `draw` is a random number in [0, 1]. Raises RestartDenied."""
    if not policy.attempts:
        raise RestartDenied("the template does not enable restarts")
    if not failed.exited_without_request:
        raise RestartDenied("the job was stopped on request")
    if not failed.all_processes_exited:
        raise RestartDenied("some of the job's processes survived SIGKILL")
    if failed.error_class in NON_RESTARTABLE_ERRORS:
        raise RestartDenied(f"{failed.error_class}: {NON_RESTARTABLE_ERRORS[failed.error_class]}")
    if failed.error_class not in policy.on:
        raise RestartDenied(f"the template does not enable restarts for error class {failed.error_class}")
    if failed.restarts >= policy.attempts:
        raise RestartDenied(f"the template's restart limit was reached (restarts: {failed.restarts})")
    if now_s >= failed.lease_ends_s:
        raise RestartDenied("the job's lease has expired")
    delay_s = compute_backoff_s(policy, failed.restarts, draw)
    if failed.limit_s and now_s + delay_s >= failed.limit_s:
        raise RestartDenied("the job would time out before the restart")
    return delay_s


def compute_backoff_s(policy: Restart, restarts: int, draw: float) -> float:
    """Return the restart delay, which doubles with each restart up to the maximum and is then extended by jitter."""
    wait_s = Backoff(policy.delay_ms / 1000, policy.cap_ms / 1000).compute_delay_s(restarts + 1)
    return wait_s * (1 + policy.jitter_percent / 100 * draw)


def exited_without_stop_request(ended: ExitRecord | None, stop_cause: str) -> bool:
    """Return whether a process exited or failed to start without a stop request. `ended` is None if the shim was
    killed.
    """
    return not stop_cause and (ended is None or ended.cause in ("exited", "spawn"))


def add_restart_count_to_error(restarts: int, error: str) -> str:
    """Prefix an error message with the number of restarts that preceded the error, if any."""
    if not restarts:
        return error
    return f"after {restarts} restart{'s' if restarts > 1 else ''} on the same node: {error}"

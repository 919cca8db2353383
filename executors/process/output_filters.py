"""Lets a filter, such as the `tee` in `exec > >(tee log)`, write its last lines after the program has exited.

The shim imports this module, so its rules apply here too. Without /proc, no filter is found.
"""

from __future__ import annotations

import os
import signal
import time

TYPE_CHECKING = False
if TYPE_CHECKING or __package__:
    from executors.process import job_output, leftover_processes, memory_samples
else:
    import job_output
    import leftover_processes
    import memory_samples

MAX_WAIT_S = 1.0
POLL_S = 0.005


def wait_for_filters(output: job_output.JobOutput, guard_pid: int) -> None:
    """Kill the job's other processes, so that they cannot print a later result and the filters reach their end."""
    pids = [pid for pid in memory_samples.list_descendants(os.getpid()) if pid != guard_pid]
    filter_pids = [pid for pid in pids if _is_filter(pid)]
    if not filter_pids:
        return
    # All processes are stopped first, because a shell runs its next command as soon as its child is killed.
    stopped_pids = _stop_processes(pids, filter_pids)
    # Children are killed first, because the kernel wakes a stopped process group that loses its parent.
    _signal_processes(stopped_pids[::-1], signal.SIGKILL)
    deadline_s = time.monotonic() + MAX_WAIT_S
    while any(map(leftover_processes.list_descriptors, filter_pids)) and time.monotonic() < deadline_s:
        output.copy_for(POLL_S)


def _stop_processes(pids: list[int], filter_pids: list[int]) -> list[int]:
    """Stop all processes except filters, including those that were forked after the listing. Return their PIDs.

    Parents come before their children, because a shell with job control continues when its child stops.
    """
    stopped_pids: list[int] = []
    pending_pids = [pid for pid in pids if pid not in filter_pids]
    while pending_pids:
        _signal_processes(pending_pids, signal.SIGSTOP)
        stopped_pids += pending_pids
        known_pids = {*stopped_pids, *filter_pids}
        descendants = dict.fromkeys(child for pid in pending_pids for child in memory_samples.list_descendants(pid))
        pending_pids = [pid for pid in descendants if pid not in known_pids and not _is_filter(pid)]
    return stopped_pids


def _signal_processes(pids: list[int], signal_number: int) -> None:
    for pid in pids:
        try:
            os.kill(pid, signal_number)
        except OSError:
            continue  # The process has exited, or belongs to another user.


def _is_filter(pid: int) -> bool:
    """Return whether a process reads from a pipe, other than the output of its own commands, as in `$(...)`.

    All descriptors count, because a filter that has just been forked does not have its pipe as stdin yet.
    """
    input_pipes = _find_pipes(pid, is_written=False)
    if not input_pipes:
        return False
    descendants = memory_samples.list_descendants(pid)
    output_pipes = _find_pipes(pid, is_written=True)
    if _is_program_with_piped_stdin(pid):
        # A command may read the input on the program's behalf, as in `sort < <(grep word)`.
        for descendant in descendants:
            input_pipes |= _find_pipes(descendant, is_written=False) - output_pipes
    for descendant in descendants:
        input_pipes -= _find_pipes(descendant, is_written=True)
    return bool(input_pipes)


def _is_program_with_piped_stdin(pid: int) -> bool:
    """A shell does not count, because it runs further commands after its input has ended."""
    try:
        executable_name = leftover_processes.read_executable_name(pid)
        stdin = leftover_processes.Descriptor(pid, "0")
    except OSError:
        return False  # The process has exited, or has no stdin.
    return stdin.target.startswith("pipe:") and executable_name not in leftover_processes.SHELLS


def _find_pipes(pid: int, is_written: bool) -> set[str]:
    """Return the identifiers of the unnamed pipes that a process has open for writing or for reading."""
    return {
        descriptor.target
        for descriptor in leftover_processes.list_descriptors(pid)
        if descriptor.target.startswith("pipe:") and descriptor.is_written == is_written
    }

"""Lets a filter, such as the `tee` in `exec > >(tee log)`, write its last lines after the program has exited.

The shim imports this module, so its rules apply here too. Without /proc, no filter is found.
"""

# pathlib would double the shim's start-up time.
# ruff: noqa: PTH115, PTH208

from __future__ import annotations

import os
import signal
import stat
import time

TYPE_CHECKING = False
if TYPE_CHECKING or __package__:
    from executors.process import job_output, memory_samples
else:
    import job_output
    import memory_samples

MAX_WAIT_S = 1.0
POLL_S = 0.005


def wait_for_filters(output: job_output.JobOutput, guard_pid: int) -> None:
    """Kill the job's other processes, so that they cannot print a later result and the filters reach their end."""
    pids = [pid for pid in memory_samples.list_descendants(os.getpid()) if pid != guard_pid]
    filter_pids = [pid for pid in pids if _reads_from_pipe(pid)]
    if not filter_pids:
        return
    # All processes are stopped first, because a shell runs its next command as soon as its child is killed.
    stopped_pids = _stop_processes(set(pids), set(filter_pids))
    _signal_processes(stopped_pids, signal.SIGKILL)
    deadline_s = time.monotonic() + MAX_WAIT_S
    while any(map(_has_open_files, filter_pids)) and time.monotonic() < deadline_s:
        output.copy_for(POLL_S)


def _stop_processes(pids: set[int], filter_pids: set[int]) -> set[int]:
    """Stop all processes except filters, including those that were forked after the listing. Return their PIDs."""
    stopped_pids: set[int] = set()
    pending_pids = pids - filter_pids
    while pending_pids:
        _signal_processes(pending_pids, signal.SIGSTOP)
        stopped_pids |= pending_pids
        descendants = {child for pid in pending_pids for child in memory_samples.list_descendants(pid)}
        pending_pids = {pid for pid in descendants - stopped_pids - filter_pids if not _reads_from_pipe(pid)}
    return stopped_pids


def _signal_processes(pids: set[int], signal_number: int) -> None:
    for pid in pids:
        try:
            os.kill(pid, signal_number)
        except OSError:
            continue  # The process has exited, or belongs to another user.


def _list_descriptor_paths(pid: int) -> list[str]:
    try:
        return [f"/proc/{pid}/fd/{name}" for name in os.listdir(f"/proc/{pid}/fd")]
    except OSError:
        return []


def _has_open_files(pid: int) -> bool:
    return bool(_list_descriptor_paths(pid))


def _reads_from_pipe(pid: int) -> bool:
    """All descriptors count, because a filter that has just been forked does not have its pipe as stdin yet."""
    for path in _list_descriptor_paths(pid):
        try:
            if os.readlink(path).startswith("pipe:") and os.lstat(path).st_mode & stat.S_IRUSR:
                return True
        except OSError:
            continue
    return False

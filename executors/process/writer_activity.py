"""Tells processes that still produce an output from those that have only inherited its descriptor.

The shim imports this module, so its rules apply here too.
"""

from __future__ import annotations

import os

TYPE_CHECKING = False
if TYPE_CHECKING:
    from executors.process.leftover_processes import LeftoverProcess

#: An idle runtime still wakes up for its timers, and CPU time is counted in ticks.
IDLE_CPU_SHARE, CPU_TOLERANCE_S = 0.01, 0.02


class WriterActivity:
    """Compares processes and their output files with their state at the time of construction."""

    def __init__(self, processes: list[LeftoverProcess], paths: set[str], now_s: float) -> None:
        self.started_at_s = now_s
        self._initial_cpu_s = {process.pid: process.cpu_s for process in processes}
        self._initial_versions = {path: _read_file_version(path) for path in paths}
        #: A process that waits for a core or for the disk uses no CPU time.
        self._always_running_pids = {process.pid for process in processes if process.is_running}

    def observe_activity(self, processes: list[LeftoverProcess], paths: set[str], now_s: float) -> bool:
        """Return whether one of the files has changed, or one of the processes has computed."""
        self._always_running_pids &= {process.pid for process in processes if process.is_running}
        if self._always_running_pids:
            return True
        if any(_read_file_version(path) != self._initial_versions.get(path) for path in paths):
            return True
        idle_cpu_s = CPU_TOLERANCE_S + IDLE_CPU_SHARE * (now_s - self.started_at_s)
        return any(process.cpu_s - self._initial_cpu_s.get(process.pid, 0.0) > idle_cpu_s for process in processes)


def _read_file_version(path: str) -> tuple[int, int]:
    try:
        status = os.stat(path)  # noqa: PTH116
    except OSError:
        return 0, 0
    return status.st_size, status.st_mtime_ns

"""Decides which of the processes that a program has left behind may finish, because an output depends on them.

    process                                                       if it outlasts the grace period
    has an output open for writing                                the job fails
    feeds such a process through a pipe, or is its ancestor       the job fails
    any process, if a required output does not exist              the job fails
    a filter at the end of its input that may open an output      it is killed

No other process delays the job, except briefly while it starts. The shim imports this module, so its rules apply here
too.
"""

from __future__ import annotations

import os
import time

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any

    from executors.process.leftover_processes import LeftoverProcess

if TYPE_CHECKING or __package__:
    from executors.process import leftover_processes, output_paths
else:
    import leftover_processes
    import output_paths

POLL_S = 0.02
#: The time after the program's exit in which a process that is still starting is given the chance to open its files.
MAX_START_UP_S = 2.0
#: These limits keep exit.json within the space that is reserved for it.
MAX_REPORTED_WRITERS, MAX_REPORTED_CHARS = 4, 300


class OutputWriters:
    """Follows the leftover processes of one program."""

    def __init__(self, job_dir: str, order: dict[str, Any], group: int, is_stopping: bool) -> None:
        self._job_dir = job_dir
        self._order = order
        self._group = group
        self._is_stopping = is_stopping
        self._start_up_ends_at_s = time.monotonic() + MAX_START_UP_S
        #: The output of each writer, by PID. A writer stays listed until it exits, because it may write more files.
        self._known_writers: dict[int, str] = {}
        #: The field `killed_writers` of exit.json, if the processes were killed now.
        self.unfinished: list[dict[str, Any]] = []

    def should_wait(self, guard_pid: int) -> bool:
        # A single scan misses a process that is forked or adopted during the scan.
        return self._scan_processes(guard_pid) or self._scan_processes(guard_pid)

    def _scan_processes(self, guard_pid: int) -> bool:
        processes = leftover_processes.list_leftover_processes(self._group, guard_pid)
        self.unfinished = []
        if not processes:
            return False
        outputs = output_paths.OutputPaths(self._job_dir, self._order)
        writers = self._find_writers(processes, outputs)
        is_start_up_time = time.monotonic() < self._start_up_ends_at_s
        starting_pids = {process.pid for process in processes if process.is_starting and is_start_up_time}
        filters = _find_filters_without_input(processes)
        is_undecided = bool(starting_pids) or any(_may_open_output(process, outputs) for process in filters)
        if not (writers or is_undecided or self._is_stopping) and (pattern := outputs.find_missing_output()):
            # The job would fail now, so waiting delays no successful job.
            writers = {process.pid: pattern for process in filters or processes}
        if not starting_pids:  # A daemon that is starting has not closed the descriptors that it inherited.
            self._known_writers = writers
        self.unfinished = _describe_writers(processes, writers, outputs)
        return bool(writers) or (is_undecided and bool(outputs.patterns))

    def _find_writers(self, processes: list[LeftoverProcess], outputs: output_paths.OutputPaths) -> dict[int, str]:
        """Return the output that depends on each process, by PID."""
        writers = {}
        for process in processes:
            open_outputs = filter(outputs.is_output, map(outputs.make_relative, process.written_paths))
            if path := min(open_outputs, default=self._known_writers.get(process.pid, "")):
                writers[process.pid] = path
        pending = [process for process in processes if process.pid in writers]
        while pending:
            writer = pending.pop()
            for process in processes:
                is_needed = process.pid == writer.parent_pid or process.written_pipes & writer.read_pipes
                if is_needed and process.pid not in writers:
                    writers[process.pid] = writers[writer.pid]
                    pending.append(process)
        return writers


def _find_filters_without_input(processes: list[LeftoverProcess]) -> list[LeftoverProcess]:
    """Return the processes whose stdin is a pipe that nothing writes to any more."""
    fed_pipes = {pipe for process in processes for pipe in process.written_pipes}
    return [process for process in processes if process.stdin_pipe and process.stdin_pipe not in fed_pipes]


def _may_open_output(process: LeftoverProcess, outputs: output_paths.OutputPaths) -> bool:
    """Distinguish a filter, as in `> >(...)`, from an engine that ignores the end of its input."""
    if process.is_subshell:
        return True
    for argument in process.arguments:
        path = os.path.join(f"/proc/{process.pid}/cwd", argument.rpartition("=")[2])  # noqa: PTH118
        try:
            if not os.access(path, os.F_OK) and outputs.is_output(outputs.make_relative(path)):
                return True
        except OSError:
            break  # The process has exited.
    return False


def _describe_writers(
    processes: list[LeftoverProcess], writers: dict[int, str], outputs: output_paths.OutputPaths
) -> list[dict[str, Any]]:
    """Return the fields of `shim_client.KilledWriter` for some of the unfinished files, declared outputs first."""
    process_names = {writers[process.pid]: process.name for process in processes if process.pid in writers}
    for process in processes:
        for path in map(outputs.make_relative, process.written_paths):
            if outputs.may_be_published_later(path):
                process_names.setdefault(path, process.name)
    return [
        {
            "path": path.encode(errors="replace").decode()[:MAX_REPORTED_CHARS],
            "process": name,
            "is_declared": path in writers.values(),
        }
        for path, name in list(process_names.items())[:MAX_REPORTED_WRITERS]
    ]

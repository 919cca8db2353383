"""Decides which of the processes that a program has left behind may finish, because an output depends on them.

    process                                                       if it outlasts the grace period
    has an output open for writing                                the job fails, unless all writers were idle
    feeds such a process through a pipe, or is its ancestor       the same
    any process, if a required output does not exist              the job fails
    a filter at the end of its input that may open an output      it is killed
    such a filter that compresses a log or a report               the same

Logs and reports do not otherwise count as outputs; see `output_paths`. No other process delays the job, except briefly
while it starts. The shim imports this module, so its rules apply here too.
"""

from __future__ import annotations

import os
import signal
import time

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable
    from typing import Any

    from executors.process.leftover_processes import LeftoverProcess

if TYPE_CHECKING or __package__:
    from executors.process import leftover_processes, output_paths, writer_activity
else:
    import leftover_processes
    import output_paths
    import writer_activity

POLL_S = 0.02
COMPRESSED_SUFFIXES = (".gz", ".xz", ".bz2", ".zst")
#: The time after the program's exit in which a process that is still starting is given the chance to open its files.
MAX_START_UP_S = 2.0
#: Processes are judged to be idle only after they have been observed for this long.
MIN_IDLE_S = 0.5
#: These limits keep exit.json within the space that is reserved for it.
MAX_REPORTED_WRITERS, MAX_REPORTED_CHARS = 4, 300


class OutputWriters:
    """Follows the leftover processes of one program."""

    def __init__(self, job_dir: str, order: dict[str, Any], group: int, is_stopping: bool, grace_s: float) -> None:
        self._job_dir = job_dir
        self._order = order
        self._group = group
        self._is_stopping = is_stopping
        self._start_up_ends_at_s = time.monotonic() + MAX_START_UP_S
        #: Until this time, filters pass on the program's last output and workers come to rest.
        self._settling_ends_at_s = time.monotonic() + min(MAX_START_UP_S, grace_s / 4)
        self._activity: writer_activity.WriterActivity | None = None
        #: All writers and their outputs if all writers are idle, or else empty.
        self._idle_writers: dict[LeftoverProcess, str] = {}
        self._killed_pids: set[int] = set()
        #: The name of a killed process, by the output that it held. These outputs are published nevertheless.
        self._killed_holders: dict[str, str] = {}
        self._auxiliary_holders: dict[str, str] = {}
        #: The output of each writer, by PID. A writer stays listed until it exits, because it may write more files.
        self._known_writers: dict[int, str] = {}
        #: The field `killed_writers` of exit.json, if the processes were killed now.
        self.unfinished: list[dict[str, Any]] = []

    def should_wait(self, guard_pid: int) -> bool:
        # A single scan misses a process that is forked or adopted during the scan.
        return self._scan_processes(guard_pid) or self._scan_processes(guard_pid)

    def are_writers_blocked(self) -> bool:
        """Return whether all writers are idle and wait for input, so that more time would change nothing."""
        pids = [process.pid for process in self._idle_writers]
        return bool(pids) and all(map(leftover_processes.is_waiting_for_input, pids))

    def kill_idle_writers(self) -> bool:
        """Kill the writers if all of them are idle, at most once. Return whether a process was killed.

        Filters are spared, because they write their buffers when their input ends.
        """
        fed_pipes = {pipe for process in self._idle_writers for pipe in process.written_pipes - process.read_pipes}
        holders = [process for process in self._idle_writers if process.stdin_pipe not in fed_pipes]
        for process in holders:
            self._killed_pids.add(process.pid)
            self._killed_holders[self._idle_writers[process]] = process.name
            try:
                os.kill(process.pid, signal.SIGKILL)
            except OSError:
                continue  # The process has exited.
        return bool(holders)

    def record_auxiliary_holders(self) -> None:
        """Call this when the wait is over, before the remaining processes are killed."""
        self._killed_holders.update(self._auxiliary_holders)

    def describe_killed_holders(self) -> list[str]:
        """Return lines for the job's log."""
        return [
            f"ringrift: killed the leftover process {name!a}, which kept {path[:MAX_REPORTED_CHARS]!a} open; "
            "the file is used as it is"
            for path, name in list(self._killed_holders.items())[:MAX_REPORTED_WRITERS]
        ]

    def _scan_processes(self, guard_pid: int) -> bool:
        processes = leftover_processes.list_leftover_processes(self._group, guard_pid)
        processes = [process for process in processes if process.pid not in self._killed_pids]
        self.unfinished = []
        self._idle_writers = {}
        self._auxiliary_holders = {}
        if not processes:
            return False
        outputs = output_paths.OutputPaths(self._job_dir, self._order)
        self._auxiliary_holders = _find_auxiliary_holders(processes, outputs)
        writers = self._find_writers(processes, outputs, outputs.is_output)
        # A result command may not list these files, so their holders get time only to prove that they are idle.
        possible_writers = writers or self._find_writers(processes, outputs, outputs.may_be_published_later)
        may_be_idle = self._observe_writers(processes, possible_writers, outputs)
        is_start_up_time = time.monotonic() < self._start_up_ends_at_s
        starting_pids = {process.pid for process in processes if process.is_starting and is_start_up_time}
        filters = _find_filters_without_input(processes)
        is_undecided = bool(starting_pids) or any(
            _may_open_output(process, outputs) or _is_compressing_output(process, outputs) for process in filters
        )
        if not (writers or is_undecided or self._is_stopping) and (pattern := outputs.find_missing_output()):
            # The job would fail now, so waiting delays no successful job.
            writers = {process.pid: pattern for process in filters or processes}
        if not starting_pids:  # A daemon that is starting has not closed the descriptors that it inherited.
            self._known_writers = writers
        self.unfinished = _describe_writers(processes, writers, outputs)
        return bool(writers) or may_be_idle or (is_undecided and bool(outputs.patterns))

    def _observe_writers(
        self, processes: list[LeftoverProcess], writers: dict[int, str], outputs: output_paths.OutputPaths
    ) -> bool:
        """Update `_idle_writers`. Return whether there are writers that are idle or may still prove to be idle."""
        if not writers or self._killed_pids:
            return False
        now_s = time.monotonic()
        observed = [process for process in processes if process.pid in writers or process.parent_pid in writers]
        open_paths = {outputs.make_relative(path) for process in observed for path in process.written_paths}
        paths = {f"{self._job_dir}/{path}" for path in (*writers.values(), *filter(outputs.is_output, open_paths))}
        if self._activity is None or now_s < self._settling_ends_at_s:
            self._activity = writer_activity.WriterActivity(observed, paths, now_s)
        is_active = self._activity.observe_activity(observed, paths, now_s)
        if now_s < self._activity.started_at_s + MIN_IDLE_S:
            return True
        # A subshell that waits for a command, such as `sleep`, may have further commands to run.
        if is_active or any(process.is_subshell for process in observed):
            return False
        if not self._is_stopping and outputs.find_missing_output():
            return False
        self._idle_writers = {process: writers[process.pid] for process in observed if process.pid in writers}
        return True

    def _find_writers(
        self, processes: list[LeftoverProcess], outputs: output_paths.OutputPaths, is_output: Callable[[str], bool]
    ) -> dict[int, str]:
        """Return the output that depends on each process, by PID."""
        writers = {}
        for process in processes:
            open_outputs = filter(is_output, map(outputs.make_relative, process.written_paths))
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


def _find_auxiliary_holders(processes: list[LeftoverProcess], outputs: output_paths.OutputPaths) -> dict[str, str]:
    """Return a process name for each log or report that is open for writing. Filters exit by themselves."""
    return {
        path: process.name
        for process in processes
        for path in map(outputs.make_relative, process.written_paths)
        if not process.stdin_pipe and outputs.is_published(path) and not outputs.is_output(path)
    }


def _find_filters_without_input(processes: list[LeftoverProcess]) -> list[LeftoverProcess]:
    """Return the processes whose stdin is a pipe that nothing writes to any more."""
    fed_pipes = {pipe for process in processes for pipe in process.written_pipes}
    return [process for process in processes if process.stdin_pipe and process.stdin_pipe not in fed_pipes]


def _is_compressing_output(process: LeftoverProcess, outputs: output_paths.OutputPaths) -> bool:
    """Even a log or a report is unreadable if its compressor is killed."""
    paths = map(outputs.make_relative, process.written_paths)
    return any(path.endswith(COMPRESSED_SUFFIXES) and outputs.is_published(path) for path in paths)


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

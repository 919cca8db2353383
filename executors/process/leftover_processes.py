"""Lets the processes that a program has left behind finish their work.

They have until one deadline, the end of the grace period. They are killed earlier once they have been quiet for
`QUIET_S`: no output was open for writing, changed or missing, and they did not compute. If the deadline comes first,
each output that is open, has changed or is missing counts as unfinished, and fails the job.

The shim imports this module, so its rules apply here too. Without /proc, no process is found.
"""

# pathlib would double the shim's start-up time.
# ruff: noqa: PTH115, PTH123, PTH208

from __future__ import annotations

import os
import signal
import stat

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any

if TYPE_CHECKING or __package__:
    from executors.process import memory_samples, output_paths
else:
    import memory_samples
    import output_paths

QUIET_S = 5.0
#: Replaces `QUIET_S` if the job publishes nothing but logs, or is being stopped. It suffices for `tee`.
FLUSH_S = 1.0
#: A daemon that only wakes up for its timers needs less than this share of one core.
QUIET_CPU_SHARE = 0.1
POLL_S = 0.01
#: The interval at which the outputs are examined, because they can have thousands of files.
OUTPUT_POLL_S = 0.25
#: These limits keep exit.json within the space that is reserved for it.
MAX_REPORTED_FILES, MAX_REPORTED_CHARS = 8, 300


class Process:
    """A descendant of the shim. The constructor raises OSError if the process no longer exists."""

    def __init__(self, pid: int) -> None:
        with open(f"/proc/{pid}/stat", "rb") as file:
            head, _, tail = file.read().rpartition(b")")
        fields = tail.split()
        if not fields:
            raise ProcessLookupError(pid)
        self.pid = pid
        self.name = head.partition(b"(")[2].decode(errors="replace")
        self.is_alive = fields[0] not in (b"Z", b"X")
        #: Includes the children that have exited.
        self.cpu_s = sum(map(int, fields[11:15])) / os.sysconf("SC_CLK_TCK")

    def list_written_paths(self) -> list[str]:
        try:
            links = [f"/proc/{self.pid}/fd/{number}" for number in os.listdir(f"/proc/{self.pid}/fd")]
        except OSError:
            return []  # The process has exited, or belongs to another user.
        paths = []
        for link in links:
            try:
                if os.lstat(link).st_mode & stat.S_IWUSR:
                    paths.append(os.readlink(link))
            except OSError:
                continue  # The descriptor has been closed.
        return paths

    def is_filter(self) -> bool:
        """Return whether stdin is a pipe. Such a process writes its buffers when its input ends."""
        try:
            return os.readlink(f"/proc/{self.pid}/fd/0").startswith("pipe:")
        except OSError:
            return False  # The process has exited, or has no stdin.


class LeftoverProcesses:
    """Observes the remaining processes of one program, and its outputs."""

    def __init__(self, job_dir: str, order: dict[str, Any], is_stopping: bool) -> None:
        """`order` describes the outputs, and is empty if the program has failed."""
        self._job_dir = os.path.realpath(job_dir)
        self._order = order
        self._is_stopping = is_stopping
        self._processes: list[Process] = []
        self._outputs: output_paths.OutputFiles | None = None
        self._observed_at_s = self._active_at_s = float("-inf")
        self._cpu_s_when_active = 0.0
        self._changed_paths: set[str] = set()
        #: The name of a process that has each output open for writing.
        self._writer_names: dict[str, str] = {}
        # A short grace period must leave time to see that the outputs no longer change.
        self._quiet_s: float = min(QUIET_S, max(order.get("grace_s", 0.0) / 2, FLUSH_S))
        self._killed_names: set[str] = set()

    def find_live_processes(self, guard_pid: int) -> bool:
        """List the processes again, and return whether any is alive."""
        # A single scan misses a process that is forked or adopted during the scan.
        for _ in range(2):
            self._processes = _list_processes(guard_pid)
            if any(process.is_alive for process in self._processes):
                return True
        return False

    def are_quiet(self, now_s: float) -> bool:
        if now_s < self._observed_at_s + OUTPUT_POLL_S:
            return False
        self._observed_at_s = now_s
        earlier_outputs, outputs = self._outputs, self._observe_outputs()
        cpu_s = sum(process.cpu_s for process in self._processes)
        is_active = earlier_outputs is None or earlier_outputs.versions != outputs.versions or bool(self._writer_names)
        # A stopped job must upload its checkpoint soon, so it waits only for the outputs that are being written.
        if outputs.are_expected and not self._is_stopping:
            has_computed = cpu_s - self._cpu_s_when_active > QUIET_CPU_SHARE * self._quiet_s
            is_active = is_active or has_computed or bool(outputs.missing_patterns)
        else:
            self._quiet_s = FLUSH_S
        if is_active:
            self._active_at_s, self._cpu_s_when_active = now_s, cpu_s
        return now_s >= self._active_at_s + self._quiet_s

    def begin_kill(self, *, are_quiet: bool) -> None:
        """Record the outputs that are in use. Call this before any process is killed."""
        if are_quiet:
            self._changed_paths.clear()  # Their writers have finished.
        self._observe_outputs()
        live_processes = [process for process in self._processes if process.is_alive]
        # A filter only waits for the end of its input.
        culprits = [process for process in live_processes if not process.is_filter()] or live_processes
        self._killed_names = {process.name for process in culprits}

    def kill_all_but_filters(self) -> None:
        pids = [process.pid for process in self._processes if not process.is_filter()]
        # All are stopped first, because a shell would run its next command, and could print a result, when its child
        # is killed. Children are then killed first, because the kernel wakes a stopped group that loses its parent.
        _signal_processes(pids, signal.SIGSTOP)
        _signal_processes(pids[::-1], signal.SIGKILL)

    def name_killed_processes(self) -> str:
        """Return the field `killed_processes` of exit.json, which is "" if no output can lack anything."""
        if self._outputs is None or not self._outputs.are_expected:
            return ""
        return ", ".join(map(ascii, sorted(self._killed_names)))[:MAX_REPORTED_CHARS]

    def list_unfinished_outputs(self) -> list[dict[str, Any]]:
        """Return the field `killed_writers` of exit.json. Call this after all processes have been killed."""
        if not self._killed_names or self._outputs is None:
            return []
        writer_names, declared_paths = self._writer_names, self._outputs.declared_paths
        # A filter that writes an output after the kill of its source has received only a part of its input.
        outputs = self._observe_outputs()
        missing_patterns = [] if self._is_stopping else outputs.missing_patterns
        declared_paths = {*declared_paths, *outputs.declared_paths, *missing_patterns}
        paths = sorted(
            {*writer_names, *self._changed_paths, *missing_patterns},
            key=lambda path: (path not in declared_paths, path not in writer_names, path),
        )
        return [
            {
                "path": path.encode(errors="replace").decode()[:MAX_REPORTED_CHARS],
                "process": writer_names.get(path) or min(self._killed_names),
                # The result command could list a file that is not reported.
                "is_declared": path in declared_paths or len(paths) > MAX_REPORTED_FILES,
            }
            for path in paths[:MAX_REPORTED_FILES]
        ]

    def _observe_outputs(self) -> output_paths.OutputFiles:
        outputs = output_paths.OutputFiles(self._job_dir, self._order)
        earlier_versions = (self._outputs or outputs).versions
        self._changed_paths.update(path for path, _ in outputs.versions.items() - earlier_versions.items())
        open_files = (
            (os.path.relpath(path, self._job_dir), process.name)
            for process in self._processes
            for path in process.list_written_paths()
            if path.startswith(self._job_dir)
        )
        self._writer_names = {path: name for path, name in open_files if path in outputs.versions}
        self._outputs = outputs
        return outputs


def _list_processes(guard_pid: int) -> list[Process]:
    processes = []
    for pid in memory_samples.list_descendants(os.getpid()):
        try:
            if pid != guard_pid:
                processes.append(Process(pid))
        except OSError:
            continue  # The process has been reaped.
    return processes


def _signal_processes(pids: list[int], signal_number: int) -> None:
    for pid in pids:
        try:
            os.kill(pid, signal_number)
        except OSError:
            continue  # The process has exited, or belongs to another user.

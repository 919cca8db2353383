"""Delivers the SIGTERM that asks a job to stop, according to the template's `stop_target`.

With `group`, the job's process group gets the signal. With `main`, only the main processes get it. These are the
topmost processes that handle SIGTERM, other than launchers. A trainer can then save, because its data loaders and the
reader of its output keep running:

    process                      when the stop begins       afterwards
    main process                 SIGTERM
    wrapper, such as a shell     SIGSTOP                    SIGTERM and SIGCONT, when its main processes have exited
    torchrun                     SIGURG                     as any other process
    any other process            nothing                    SIGTERM, shortly after all main processes have exited

A wrapper is any other ancestor of a main process. It is paused because a shell that kept running would start its next
command, and because a wrapper that exited could end its children, as `torch.multiprocessing.spawn` does.

torchrun forwards a signal to each worker's whole process group, and sends SIGTERM to these groups when one worker exits
with an error. It is therefore configured to shut down on SIGURG, which its workers ignore by default.

If no process handles SIGTERM, or if there is no /proc, `main` is the same as `group`.

This module is part of the shim, so it uses only the Python 3.8 standard library.
"""

# pathlib would double the start-up time of the shim.
# ruff: noqa: PTH115, PTH119, PTH123, PTH208

from __future__ import annotations

import os
import signal

#: Shells, launchers and output filters. They handle SIGTERM only to forward it or to clean up, so they are never main
#: processes.
UTILITY_PROGRAMS = frozenset(
    {"ash", "bash", "busybox", "dash", "fish", "ksh", "sh", "tcsh", "zsh"}
    | {"make", "pixi", "timeout", "uv"}
    | {"bzip2", "gzip", "pigz", "pv", "xz"}
)
#: The exit of a grandchild is not reported to the shim, so the main processes are polled at this interval.
POLL_INTERVAL_S = 0.05
#: After the main processes have exited, the remaining processes have this long to finish, as `tee` does by itself.
DRAIN_S = 1.0


def add_torchrun_variables(env: dict[str, str], grace_s: float, stop_target: str) -> dict[str, str]:
    """Return the environment with the variables that make torchrun wait for its workers throughout the grace period."""
    whole_seconds = -int(-grace_s // 1)  # torchrun accepts only an integer, so round up.
    env = {"TORCH_ELASTIC_SHUTDOWN_TIMEOUT": str(whole_seconds), **env}
    if stop_target == "main":
        # A release of PyTorch that ignores this variable can kill its workers before the grace period ends.
        handled_signals = env.get("PET_SIGNALS_TO_HANDLE") or "SIGTERM,SIGINT,SIGHUP,SIGQUIT"
        env["PET_SIGNALS_TO_HANDLE"] = f"{handled_signals},SIGURG"
    return env


class Process:
    """A live process, as /proc/PID/stat described it. Raises OSError if the process has exited."""

    def __init__(self, pid: int) -> None:
        with open(f"/proc/{pid}/stat", "rb") as file:
            head, _, tail = file.read(4096).rpartition(b")")
        fields = tail.split()
        if len(fields) < 32 or fields[0] in (b"Z", b"X"):
            raise ProcessLookupError(pid)
        sigterm_bit = 1 << (signal.SIGTERM - 1)
        self.pid = pid
        self.name = os.fsdecode(head.partition(b"(")[2])
        self.parent_pid, self.group = int(fields[1]), int(fields[2])
        #: The PID and the start time, because the kernel reuses PIDs.
        self.identity = (pid, int(fields[19]))
        self.blocks_sigterm = bool(int(fields[29]) & sigterm_bit)
        self.catches_sigterm = bool(int(fields[31]) & sigterm_bit)
        self.children: list[Process] = []

    def is_alive(self) -> bool:
        try:
            return Process(self.pid).identity == self.identity
        except OSError:
            return False

    def send_signals(self, *numbers: int) -> None:
        try:
            if self.is_alive():
                for number in numbers:
                    os.kill(self.pid, number)
        except (ProcessLookupError, PermissionError):
            pass  # The process has exited, or it belongs to another user.

    def is_utility_program(self) -> bool:
        try:
            # The process of a script has the name of the script, and the executable of its interpreter.
            executable = os.path.basename(os.readlink(f"/proc/{self.pid}/exe"))
        except OSError:
            executable = ""
        return self.name in UTILITY_PROGRAMS or executable in UTILITY_PROGRAMS

    def is_torchrun(self) -> bool:
        """Return whether this process runs torchrun's agent and has started its workers.

        Either sign can be missing: older releases of PyTorch do not name the agent, and a worker that changes its title
        overwrites its environment.
        """
        if self.name == "pt_elastic":
            return bool(self.children)
        return any(child._has_torchrun_environment() for child in self.children) and (
            not self._has_torchrun_environment()
        )

    def _has_torchrun_environment(self) -> bool:
        try:
            with open(f"/proc/{self.pid}/environ", "rb") as file:
                return b"\0TORCHELASTIC_RUN_ID=" in b"\0" + file.read()
        except OSError:
            return False


def read_processes() -> dict[int, Process]:
    """Return the live processes of this machine by PID, each with its children. Without /proc, there are none."""
    if not os.access("/proc", os.R_OK):
        return {}
    processes = {}
    for entry in os.listdir("/proc"):
        try:
            processes[int(entry)] = Process(int(entry))
        except (OSError, ValueError):
            continue  # The process has exited, or the entry is not a process.
    for process in processes.values():
        if process.parent_pid in processes:
            processes[process.parent_pid].children.append(process)
    return processes


def find_torchrun_processes(root: Process) -> list[Process]:
    """Return the topmost torchrun agents in a process tree."""
    if root.is_torchrun():
        return [root]
    return [agent for child in root.children for agent in find_torchrun_processes(child)]


class GracefulStop:
    """The graceful stop of the job whose first process is `pid`. The caller enforces the grace period."""

    def __init__(self, pid: int, stop_target: str) -> None:
        self._pid = pid
        self._stop_target = stop_target
        self._main_processes: list[Process] = []
        self._torchrun_processes: list[Process] = []
        #: Each paused wrapper, with the main processes that descend from it.
        self._paused_wrappers: dict[Process, list[Process]] = {}
        self._wrapper_identities: set[tuple[int, int]] = set()
        self._initial_identities: set[tuple[int, int]] = set()
        self._drain_ends_at_s = float("inf")

    def begin(self) -> None:
        """Send the first signals. Call this once."""
        processes = read_processes() if self._stop_target == "main" else {}
        if self._pid in processes:
            self._torchrun_processes = find_torchrun_processes(processes[self._pid])
            self._main_processes = self._find_main_processes(processes[self._pid], is_launched=True)
        if not self._main_processes:
            try:
                os.killpg(self._pid, signal.SIGTERM)
            except (ProcessLookupError, PermissionError):
                pass  # The group has exited. macOS refuses to signal a group that contains only zombies.
            return
        self._initial_identities = {process.identity for process in processes.values()}
        self._wrapper_identities = {wrapper.identity for wrapper in self._paused_wrappers}
        for wrapper in self._paused_wrappers:
            wrapper.send_signals(signal.SIGSTOP)
        for agent in self._torchrun_processes:
            agent.send_signals(signal.SIGURG)
        for process in self._main_processes:
            process.send_signals(signal.SIGTERM)

    def advance(self, now_s: float) -> float:
        """Send the signals that have become due. Return the time at which to call this method again."""
        for wrapper, main_processes in list(self._paused_wrappers.items()):
            if not any(process.is_alive() for process in main_processes):
                wrapper.send_signals(signal.SIGTERM, signal.SIGCONT)
                del self._paused_wrappers[wrapper]
        if self._paused_wrappers or any(process.is_alive() for process in self._main_processes):
            return now_s + POLL_INTERVAL_S
        if self._main_processes:
            self._main_processes = []
            self._drain_ends_at_s = now_s + DRAIN_S
        if now_s >= self._drain_ends_at_s:
            self._drain_ends_at_s = float("inf")
            self._terminate_remaining_processes()
        return self._drain_ends_at_s

    def _find_main_processes(self, process: Process, *, is_launched: bool) -> list[Process]:
        """Return the main processes in a process tree, and record their wrappers.

        `is_launched` means that the process is the job's command or was started by a known launcher. Any other process
        may be a helper of a program without a handler, and such a program must not wait for its helpers.
        """
        is_torchrun = process in self._torchrun_processes
        is_launcher = is_torchrun or process.is_utility_program() or self._has_torchrun_descendant(process)
        if not is_launcher and (process.catches_sigterm or (is_launched and process.blocks_sigterm)):
            return [process]
        main_processes = []
        for child in process.children:
            if is_launcher or child.group == process.group:
                main_processes += self._find_main_processes(child, is_launched=is_launcher)
        # torchrun must keep running, because it serves the store through which its workers communicate.
        if main_processes and not is_torchrun:
            self._paused_wrappers[process] = main_processes
        return main_processes

    def _has_torchrun_descendant(self, process: Process) -> bool:
        return any(
            child in self._torchrun_processes or self._has_torchrun_descendant(child) for child in process.children
        )

    def _terminate_remaining_processes(self) -> None:
        processes = read_processes()
        group = {pid: process for pid, process in processes.items() if process.group == self._pid}
        pending = [process for process in group.values() if process.parent_pid not in group]
        while pending:
            process = pending.pop()
            if process.identity in self._wrapper_identities:
                # The wrapper has had its signal. Its new children are the commands of its handler, and may finish.
                pending += [child for child in process.children if child.identity in self._initial_identities]
            else:
                process.send_signals(signal.SIGTERM)
                pending += process.children

"""Lists the processes that a program has left behind, with their open files and pipes.

The shim imports this module, so its rules apply here too. Without /proc, as on macOS, `lsof` lists the program's
process group.
"""

# pathlib would double the shim's start-up time.
# ruff: noqa: PTH115, PTH116, PTH123, PTH208

from __future__ import annotations

import os
import stat

TYPE_CHECKING = False
if TYPE_CHECKING or __package__:
    from executors.process import job_processes, memory_samples
else:
    import job_processes
    import memory_samples

#: A runnable process that has used less CPU time than this may not have opened its files yet.
START_UP_CPU_S = 0.25
LSOF_TIMEOUT_S = 5.0
#: From <linux/sched.h>: the process has not called exec since it was forked.
PF_FORKNOEXEC = 0x40
SHELLS = frozenset({"bash", "dash", "ksh", "sh", "zsh"})
#: The kernel functions in which a thread waits for data from a pipe or for a TCP connection.
INPUT_WAIT_CHANNELS = frozenset({b"pipe_read", b"anon_pipe_read", b"inet_csk_accept"})


class LeftoverProcess:
    def __init__(self, pid: int) -> None:
        self.pid = pid
        self.parent_pid = 0
        self.name = ""
        self.arguments: list[str] = []
        #: Includes the children that have exited, except on macOS.
        self.cpu_s = 0.0
        #: Runnable or waiting for the disk. A process whose state is unknown counts as running.
        self.is_running = True
        self.is_starting = False
        self.is_subshell = False
        self.written_paths: set[str] = set()
        #: Both ends of a pipe have the same identifier.
        self.read_pipes: set[str] = set()
        self.written_pipes: set[str] = set()
        self.stdin_pipe = ""

    def add_pipe(self, descriptor: str, pipe: str, is_written: bool) -> None:
        if is_written:
            self.written_pipes.add(pipe)
            return
        self.read_pipes.add(pipe)
        if descriptor == "0":
            self.stdin_pipe = pipe


class Descriptor:
    """An open file of a process. The constructor raises `OSError` if the file has been closed."""

    def __init__(self, pid: int, number: str) -> None:
        self.number = number
        self.link = f"/proc/{pid}/fd/{number}"
        self.target = os.readlink(self.link)
        self.is_written = bool(os.lstat(self.link).st_mode & stat.S_IWUSR)


def list_descriptors(pid: int) -> list[Descriptor]:
    try:
        numbers = os.listdir(f"/proc/{pid}/fd")
    except OSError:
        return []  # The process has exited, or belongs to another user.
    descriptors = []
    for number in numbers:
        try:
            descriptors.append(Descriptor(pid, number))
        except OSError:
            continue  # The descriptor has been closed.
    return descriptors


def list_leftover_processes(group: int, guard_pid: int) -> list[LeftoverProcess]:
    if job_processes.read_proc_stat(os.getpid()) is None:
        return _list_with_lsof(group)
    processes = []
    for pid in memory_samples.list_descendants(os.getpid()):
        try:
            if pid != guard_pid:
                processes.append(_read_process(pid))
        except OSError:
            continue  # The process has exited, or belongs to another user.
    return processes


def is_waiting_for_input(pid: int) -> bool:
    """Return whether every thread of a process is known to wait for another process, and not for a timer."""
    try:
        for thread in os.listdir(f"/proc/{pid}/task"):
            with open(f"/proc/{pid}/task/{thread}/wchan", "rb") as file:
                if file.read() not in INPUT_WAIT_CHANNELS:
                    return False
    except OSError:
        return False
    return True


def read_executable_name(pid: int) -> str:
    return os.readlink(f"/proc/{pid}/exe").rpartition("/")[2]


def _read_process(pid: int) -> LeftoverProcess:
    with open(f"/proc/{pid}/stat", "rb") as file:
        head, _, tail = file.read().rpartition(b")")
    fields = tail.split()
    if not fields or fields[0] in (b"Z", b"X"):
        raise ProcessLookupError(pid)
    process = LeftoverProcess(pid)
    process.name = head.partition(b"(")[2].decode(errors="replace")
    process.parent_pid = int(fields[1])
    ticks_per_second = os.sysconf("SC_CLK_TCK")
    own_cpu_s = (int(fields[11]) + int(fields[12])) / ticks_per_second
    process.cpu_s = own_cpu_s + (int(fields[13]) + int(fields[14])) / ticks_per_second
    process.is_running = fields[0] in (b"R", b"D")
    process.is_starting = process.is_running and own_cpu_s < START_UP_CPU_S
    process.is_subshell = read_executable_name(pid) in SHELLS and bool(int(fields[6]) & PF_FORKNOEXEC)
    for descriptor in list_descriptors(pid):
        try:
            status = os.stat(descriptor.link)
        except OSError:
            continue  # The descriptor has been closed.
        if stat.S_ISFIFO(status.st_mode):
            process.add_pipe(descriptor.number, descriptor.target, descriptor.is_written)
        elif descriptor.is_written and stat.S_ISREG(status.st_mode) and status.st_nlink:
            process.written_paths.add(descriptor.target)
    if process.stdin_pipe:
        with open(f"/proc/{pid}/cmdline", "rb") as file:
            process.arguments = os.fsdecode(file.read()).split("\0")
    return process


def _list_with_lsof(group: int) -> list[LeftoverProcess]:
    if not job_processes.signal_process_group(group, 0):
        return []
    processes = parse_lsof_listing(_run_listing_command(["lsof", "-nPw", "-g", str(group), "-F", "pRcfatdin"]))
    if processes:
        pids = ",".join(str(process.pid) for process in processes)
        add_ps_listing(processes, _run_listing_command(["ps", "-o", "pid,state,time", "-p", pids]))
    return processes


def _run_listing_command(argv: list[str]) -> str:
    import subprocess  # Imported lazily, because few jobs leave processes behind.

    # In other locales, lsof escapes the non-ASCII characters of a path.
    env = {"PATH": "/usr/sbin:/usr/bin:/bin", "LC_ALL": "en_US.UTF-8"}
    try:
        listing = subprocess.run(argv, env=env, capture_output=True, timeout=LSOF_TIMEOUT_S, check=False).stdout
    except (OSError, subprocess.TimeoutExpired):
        return ""
    return listing.decode(errors="replace")


def add_ps_listing(processes: list[LeftoverProcess], listing: str) -> None:
    """Set the state and the CPU time of processes from the output of `ps -o pid,state,time`."""
    processes_by_pid = {str(process.pid): process for process in processes}
    for line in listing.splitlines():
        try:
            pid, state, cpu_time = line.split()
            process = processes_by_pid[pid]
            process.cpu_s = sum(float(part) * 60**power for power, part in enumerate(reversed(cpu_time.split(":"))))
        except (KeyError, ValueError):
            continue  # The header, or an unknown format.
        process.is_running = state[0] in "RDU"


def parse_lsof_listing(listing: str) -> list[LeftoverProcess]:
    """Parse the output of `lsof -F`. Each line has one field, and the name is the last field of a file."""
    processes: list[LeftoverProcess] = []
    fields: dict[str, str] = {}
    for line in listing.split("\n"):
        key, value = line[:1], line[1:]
        fields[key] = value
        if key == "p":
            processes.append(LeftoverProcess(int(value)))
        elif key == "R":
            processes[-1].parent_pid = int(value)
        elif key == "c":
            processes[-1].name = value
            processes[-1].is_subshell = value in SHELLS
        elif key == "n":
            _add_lsof_file(processes[-1], fields)
            fields = {}
    return processes


def _add_lsof_file(process: LeftoverProcess, fields: dict[str, str]) -> None:
    descriptor, file_type = fields.get("f", ""), fields.get("t")
    is_written = fields.get("a") in ("w", "u")
    if file_type == "REG" and is_written:
        process.written_paths.add(fields["n"])
    elif file_type == "FIFO":
        process.add_pipe(descriptor, fields.get("i", ""), is_written)
    # macOS reports no direction for a pipe. The device is the address of this end, and the name that of the other end.
    elif file_type == "PIPE" and descriptor == "0":
        process.add_pipe(descriptor, fields.get("d", ""), is_written=False)
    elif file_type == "PIPE":
        process.add_pipe(descriptor, fields["n"].partition("->")[2], is_written=True)

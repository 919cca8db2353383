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


class LeftoverProcess:
    def __init__(self, pid: int) -> None:
        self.pid = pid
        self.parent_pid = 0
        self.name = ""
        self.arguments: list[str] = []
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


def _read_process(pid: int) -> LeftoverProcess:
    with open(f"/proc/{pid}/stat", "rb") as file:
        head, _, tail = file.read().rpartition(b")")
    fields = tail.split()
    if not fields or fields[0] in (b"Z", b"X"):
        raise ProcessLookupError(pid)
    process = LeftoverProcess(pid)
    process.name = head.partition(b"(")[2].decode(errors="replace")
    process.parent_pid = int(fields[1])
    cpu_s = (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")
    process.is_starting = fields[0] in (b"R", b"D") and cpu_s < START_UP_CPU_S
    executable_name = os.readlink(f"/proc/{pid}/exe").rpartition("/")[2]
    process.is_subshell = executable_name in SHELLS and bool(int(fields[6]) & PF_FORKNOEXEC)
    for descriptor in os.listdir(f"/proc/{pid}/fd"):
        link = f"/proc/{pid}/fd/{descriptor}"
        try:
            is_written = bool(os.lstat(link).st_mode & stat.S_IWUSR)
            status = os.stat(link)
            if stat.S_ISFIFO(status.st_mode):
                process.add_pipe(descriptor, os.readlink(link), is_written)
            elif is_written and stat.S_ISREG(status.st_mode) and status.st_nlink:
                process.written_paths.add(os.readlink(link))
        except OSError:
            continue  # The descriptor has been closed.
    if process.stdin_pipe:
        with open(f"/proc/{pid}/cmdline", "rb") as file:
            process.arguments = os.fsdecode(file.read()).split("\0")
    return process


def _list_with_lsof(group: int) -> list[LeftoverProcess]:
    if not job_processes.signal_process_group(group, 0):
        return []
    import subprocess  # Imported lazily, because few jobs leave processes behind.

    argv = ["lsof", "-nPw", "-g", str(group), "-F", "pRcfatdin"]
    # In other locales, lsof escapes the non-ASCII characters of a path.
    env = {"PATH": "/usr/sbin:/usr/bin", "LC_ALL": "en_US.UTF-8"}
    try:
        listing = subprocess.run(argv, env=env, capture_output=True, timeout=LSOF_TIMEOUT_S, check=False).stdout
    except (OSError, subprocess.TimeoutExpired):
        return []
    return parse_lsof_listing(listing.decode(errors="replace"))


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

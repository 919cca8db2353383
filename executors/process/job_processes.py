"""Finds and kills the processes of a job. The shim imports this module, so its rules apply here too."""

# pathlib would double the shim's start-up time.
# ruff: noqa: PTH123

from __future__ import annotations

import os
import signal
import sys
import time

TYPE_CHECKING = False
if TYPE_CHECKING or __package__:
    from executors.process import boot_clock, shim_files
else:
    import boot_clock
    import shim_files

#: Time allowed for a process group to exit after SIGKILL. A process may be in an uninterruptible read.
#: Such a process runs no more of the program's code, but keeps its memory and GPU until it exits.
KILL_TIMEOUT_S = 5.0
#: From <linux/prctl.h>.
PR_SET_CHILD_SUBREAPER = 36
#: Time allowed for a forked process to call exec. Until then, it lacks the environment variable that identifies it.
EXEC_DELAY_S = 0.1


def read_proc_stat(pid: int) -> tuple[str, int] | None:
    """Return a process's state letter and start time from /proc, or None if the process or /proc does not exist."""
    try:
        with open(f"/proc/{pid}/stat", "rb") as file:
            fields = file.read(4096).rpartition(b")")[2].split()
    except OSError:
        return None
    return (fields[0].decode(), int(fields[19])) if len(fields) > 19 else None


def list_processes() -> frozenset[tuple[int, int]]:
    """Return the PID and the inode in /proc of each process. A process that reuses a PID has another inode."""
    try:
        with os.scandir("/proc") as entries:
            return frozenset((int(entry.name), entry.inode()) for entry in entries if entry.name.isdigit())
    except OSError:
        return frozenset()


def find_job_pids(
    job_dir: str, name: str = "RINGRIFT_JOB_DIR", older_processes: frozenset[tuple[int, int]] = frozenset()
) -> list[int]:
    """Return the PIDs of processes, in any process group, whose environment variable `name` is the job directory.

    `older_processes` existed before the job. They are skipped, because reading every environment is slow.
    """
    marker = f"{name}=".encode() + os.fsencode(job_dir)
    pids = []
    for pid, _ in sorted(list_processes() - older_processes):
        try:
            with open(f"/proc/{pid}/environ", "rb") as file:
                environment = file.read()
        except OSError:
            continue
        if marker in environment.split(b"\0"):
            pids.append(pid)
    return pids


def become_subreaper() -> None:
    """Become the parent (subreaper) of the job's orphaned descendants. Linux only.

    This is the only way to find a grandchild that has its own session and an empty environment. Call this before
    starting the job, because only processes that are orphaned afterwards are adopted.
    """
    if sys.platform != "linux":
        return
    try:
        import ctypes  # Imported lazily, because the import takes 1 to 2 ms.

        ctypes.CDLL(None).prctl(PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0)
    except (ImportError, OSError, AttributeError):
        pass  # ctypes or prctl is unavailable. Orphans can still be found by their environment.


def list_child_pids() -> list[int]:
    """Return this process's children, including adopted orphans, or [] if the kernel does not list them."""
    try:
        with open(f"/proc/{os.getpid()}/task/{os.getpid()}/children", encoding="utf-8") as file:
            return [int(pid) for pid in file.read().split()]
    except (OSError, ValueError):
        return []


def kill_adopted_processes(deadline: float, guard: int) -> None:
    """Kill adopted processes and their descendants, until none remain or the boot-time `deadline` passes."""
    while boot_clock.seconds_since_boot() < deadline:
        orphans = [pid for pid in list_child_pids() if pid != guard]
        if not orphans:
            return
        for pid in orphans:
            try:
                os.kill(pid, signal.SIGKILL)
                os.waitpid(pid, os.WNOHANG)
            except (ProcessLookupError, ChildProcessError):
                pass
        time.sleep(0.002)  # Wait for the killed processes to exit, so that their children are adopted.


def signal_process_group(pgid: int, number: int) -> bool:
    """Signal a process group. Return False if the group has no members."""
    try:
        os.killpg(pgid, number)
    except ProcessLookupError:
        return False
    except PermissionError:  # macOS raises this for a group that contains only zombies.
        return number != 0
    return True


def kill_process_group(pgid: int, job_dir: str, older_processes: frozenset[tuple[int, int]] = frozenset()) -> bool:
    """Kill the process group and any job processes that left it. Return False if any remain after `KILL_TIMEOUT_S`."""
    deadline = boot_clock.seconds_since_boot() + KILL_TIMEOUT_S
    while True:
        any_alive = signal_process_group(pgid, signal.SIGKILL) if pgid else False
        for pid in find_job_pids(job_dir, older_processes=older_processes):
            any_alive = True
            try:
                os.kill(pid, signal.SIGKILL)
            except ProcessLookupError:
                pass
        if not any_alive:
            return True
        if boot_clock.seconds_since_boot() > deadline:
            return False
        time.sleep(0.005)  # Poll, because the kernel does not report the exit of grandchildren.


def read_recorded_process_group(job_dir: str) -> int:
    """Return the job's process group ID, or 0 if the recorded process no longer exists."""
    record = shim_files.read_json_record(f"{job_dir}/pids.json") or {}
    pid, ticks = record.get("pid"), record.get("ticks")
    if not isinstance(pid, int) or not isinstance(ticks, int):
        return 0
    return pid if (read_proc_stat(pid) or ("", 0))[1] == ticks else 0

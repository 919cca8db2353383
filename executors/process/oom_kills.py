"""Directs the kernel's OOM killer to jobs, and counts its kills.

The shim imports this module, so its rules apply here too.
"""

# pathlib would double the shim's start-up time.
# ruff: noqa: PTH123

from __future__ import annotations

CGROUP_MOUNT = "/sys/fs/cgroup"
CGROUP_MEMBERSHIP = "/proc/self/cgroup"
MACHINE_STATISTICS = "/proc/vmstat"
#: The OOM killer counts a program as larger than the node by this many thousandths of the memory limit. With the
#: maximum, the kernel would kill every job before an unrelated process that has taken all of the memory.
OOM_SCORE_MARGIN = 500
MAX_OOM_SCORE = 1000


def raise_oom_score(process_dir: str = "/proc/self") -> None:
    """Make the OOM killer choose a new process before the node, whose score it inherited. This needs no privilege."""
    path = f"{process_dir}/oom_score_adj"
    try:
        score = int(read_kernel_file(path)) + OOM_SCORE_MARGIN
        with open(path, "w", encoding="utf-8") as file:
            file.write(str(min(max(score, 0), MAX_OOM_SCORE)))
    except (OSError, ValueError):
        pass  # This is not Linux, or the process has exited.


def read_oom_kill_count() -> int:
    """Return the number of OOM kills in the nearest cgroup that counts them, or on the whole machine otherwise."""
    for folder in list_memory_cgroups():
        # Unlike memory.events.local, memory.events includes the cgroups that a job creates for itself.
        for name in ("memory.events", "memory.oom_control"):
            count = read_counters(f"{folder}/{name}").get("oom_kill")
            if count is not None:
                return count
    return read_machine_oom_kill_count()


def read_machine_oom_kill_count() -> int:
    return read_counters(MACHINE_STATISTICS).get("oom_kill", 0)


def list_memory_cgroups() -> list[str]:
    """Return the directories of this process's memory cgroup and its ancestors, nearest first. Some may not exist.

    Under cgroup v2, a cgroup without the memory controller is accounted in an ancestor. In a container without a cgroup
    namespace, the path is the host's, but the container's own cgroup is mounted as the root.
    """
    folders = []
    for line in read_kernel_file(CGROUP_MEMBERSHIP).splitlines():
        controllers, _, group = line.partition(":")[2].partition(":")
        parts = [part for part in group.split("/") if part]
        # A path with ".." is outside the root of the cgroup namespace, so no mounted cgroup contains the process.
        if ".." in parts or (controllers and "memory" not in controllers.split(",")):
            continue
        root = f"{CGROUP_MOUNT}/memory" if controllers else CGROUP_MOUNT
        folders += ["/".join([root, *parts[:depth]]) for depth in range(len(parts), -1, -1)]
    return folders


def read_counters(path: str) -> dict[str, int]:
    """Return the numbers of a kernel file with lines such as `oom_kill 2` or `MemTotal: 4096 kB`."""
    rows = (line.split() for line in read_kernel_file(path).splitlines())
    return {row[0].rstrip(":"): int(row[1]) for row in rows if len(row) > 1 and row[1].isdecimal()}


def read_kernel_file(path: str) -> str:
    """Return the text of a file, or an empty string if it cannot be read."""
    try:
        with open(path, encoding="utf-8", errors="replace") as file:
            return file.read()
    except OSError:
        return ""

"""Determines the CPU cores and memory available to this process from its CPU affinity and cgroup limits.

Limits set by `docker --cpus`, Kubernetes or systemd change neither the CPU affinity nor the reported memory size. This
file is also sent to SSH hosts, so it must run on Python 3.8 with only the standard library.
"""

from __future__ import annotations

import os
from collections.abc import Iterator
from pathlib import Path

from executors.process.memory_samples import measure_cgroup_usages
from executors.process.oom_kills import list_memory_cgroups

MOUNT = Path("/sys/fs/cgroup")
MEMBERSHIP = Path("/proc/self/cgroup")


def count_usable_cores() -> int:
    """Return the number of cores that this process may use (at least 1), taking container limits into account."""
    core_count = len(os.sched_getaffinity(0)) if hasattr(os, "sched_getaffinity") else os.cpu_count() or 1
    return max(min([core_count, *(int(quota) for quota in _read_cpu_quotas())]), 1)


def compute_usable_memory_bytes(machine_bytes: int) -> int:
    """Return the bytes of memory that this process may use on a machine that has `machine_bytes` in total."""
    usages = measure_cgroup_usages(list_memory_cgroups(), machine_bytes)
    return min([machine_bytes, *(limit_bytes for _, limit_bytes in usages)])


def compute_free_memory_bytes(machine_bytes: int, machine_free_bytes: int) -> int:
    """Return the bytes that this process can allocate before the machine or one of its cgroups is full."""
    usages = measure_cgroup_usages(list_memory_cgroups(), machine_bytes)
    return min([machine_free_bytes, *(max(limit_bytes - used_bytes, 0) for used_bytes, limit_bytes in usages)])


def _read_cpu_quotas() -> Iterator[float]:
    """Yield the CPU quota, in cores, of each of this process's cgroups that sets a quota."""
    for folder in _list_cgroup_directories("cpu"):
        quota, _, period = _read_cgroup_file(folder / "cpu.max").partition(" ")
        quota = quota or _read_cgroup_file(folder / "cpu.cfs_quota_us")
        period = period or _read_cgroup_file(folder / "cpu.cfs_period_us")
        if quota.isdecimal() and period.isdecimal() and int(period):
            yield int(quota) / int(period)


def _list_cgroup_directories(controller: str) -> Iterator[Path]:
    """Yield the directories of this process's cgroups and their ancestors.

    cgroup v1 has a separate hierarchy for each controller, while cgroup v2 has a single hierarchy.
    """
    for line in _read_cgroup_file(MEMBERSHIP).splitlines():
        _, controllers, path = line.split(":", 2)
        if controllers and controller not in controllers.split(","):
            continue
        if ".." in path.split("/"):
            continue  # The process is outside the root of its cgroup namespace, so no mounted cgroup contains it.
        tree = MOUNT / controllers if controllers else MOUNT
        if controllers and not tree.is_dir():
            tree = MOUNT / controller
        # In a container, the process's cgroup may be mounted as the root, although `path` is still the host's path.
        group_dir = tree / path.lstrip("/")
        yield from (folder for folder in (group_dir, *group_dir.parents) if folder == tree or tree in folder.parents)


def _read_cgroup_file(path: Path) -> str:
    try:
        return path.read_text().strip()
    except (OSError, ValueError):
        return ""

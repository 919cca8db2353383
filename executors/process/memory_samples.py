"""Keeps the latest measurement of a job's memory on disk, as evidence in case the shim is killed with the job.

The shim imports this module, so its rules apply here too.
"""

# pathlib would double the shim's start-up time.
# ruff: noqa: PTH208

from __future__ import annotations

import json
import os

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any

if TYPE_CHECKING or __package__:
    from executors.process import oom_kills
else:
    import oom_kills

SAMPLE_FILE = "memory.json"
MACHINE_MEMORY = "/proc/meminfo"
MACHINE_PRESSURE = "/proc/pressure/memory"
BOOT_ID = "/proc/sys/kernel/random/boot_id"
CACHE_COUNTERS = ("active_file", "inactive_file", "slab_reclaimable")
MIN_INTERVAL_S = 0.5
#: Each sample overwrites the previous one in a single write of this size. Replacing the file would make ext4 flush it.
SAMPLE_BYTES = 1024


class MemorySampler:
    """Writes the samples of one job. `executors.results.killed_shims.MemorySample` describes the fields."""

    def __init__(self, job_dir: str, order: dict[str, Any]) -> None:
        self._path = f"{job_dir}/{SAMPLE_FILE}"
        self._is_enabled = bool(order.get("sample_memory"))
        self._cgroups = oom_kills.list_memory_cgroups()
        self._constant_fields = {
            "job": order["env"].get("RINGRIFT_JOB_ID", ""),
            "reserved_bytes": order.get("reserved_bytes", 0),
            "boot_id": oom_kills.read_kernel_file(BOOT_ID).strip(),
            "is_killed_as_group": any(_read_number(f"{folder}/memory.oom.group") for folder in self._cgroups),
        }
        self._sampled_at_s = float("-inf")
        self._job_bytes = 0

    def poll(self, now_s: float, guard_pid: int) -> None:
        """Call this before the job starts, and regularly while it runs."""
        if not self._is_enabled or now_s - self._sampled_at_s < MIN_INTERVAL_S:
            return
        job_bytes = sum(_measure_process_bytes(pid) for pid in list_descendants(os.getpid()) if pid != guard_pid)
        used_bytes, limit_bytes = measure_fullest_limit(self._cgroups)
        sample = {
            **self._constant_fields,
            "at_s": round(now_s, 3),
            "job_bytes": job_bytes,
            "growth_bytes": max(job_bytes - self._job_bytes, 0),
            "used_bytes": used_bytes,
            "limit_bytes": limit_bytes,
            "stalled_percent": read_stalled_percent(self._cgroups),
            "machine_oom_kills": oom_kills.read_machine_oom_kill_count(),
        }
        self._sampled_at_s, self._job_bytes = now_s, job_bytes
        try:
            descriptor = os.open(self._path, os.O_WRONLY | os.O_CREAT | os.O_NONBLOCK, 0o600)
            try:
                os.write(descriptor, json.dumps(sample).encode().ljust(SAMPLE_BYTES))
            finally:
                os.close(descriptor)
        except OSError:
            pass  # A full disk must not stop the job.


def measure_fullest_limit(cgroups: list[str]) -> tuple[int, int]:
    """Return the used and the allowed bytes of the cgroup, or the machine, that has the least memory left."""
    machine = oom_kills.read_counters(MACHINE_MEMORY)
    machine_bytes = machine.get("MemTotal", 0) * 1024
    machine_usage = (machine_bytes - machine.get("MemAvailable", 0) * 1024, machine_bytes)
    return min([machine_usage, *measure_cgroup_usages(cgroups, machine_bytes)], key=lambda usage: usage[1] - usage[0])


def measure_cgroup_usages(cgroups: list[str], machine_bytes: int) -> list[tuple[int, int]]:
    """Return the used and the allowed bytes of each cgroup whose limit is below the memory of the machine.

    The kernel's caches do not count as used, because the kernel reclaims them before it kills a process.
    """
    usages = []
    for folder in cgroups:
        # Above memory.high, the kernel throttles the processes, and systemd-oomd may then kill them.
        limits = (_read_number(f"{folder}/memory.{name}") for name in ("max", "high", "limit_in_bytes"))
        limit_bytes = min((limit for limit in limits if limit), default=machine_bytes)
        if limit_bytes >= machine_bytes:
            continue
        charged_bytes = _read_number(f"{folder}/memory.current") or _read_number(f"{folder}/memory.usage_in_bytes")
        counters = oom_kills.read_counters(f"{folder}/memory.stat")
        # Under cgroup v1, only the counters with the prefix include the descendants.
        cache_bytes = sum(counters.get(f"total_{name}", counters.get(name, 0)) for name in CACHE_COUNTERS)
        usages.append((max(charged_bytes - cache_bytes, 0), limit_bytes))
    return usages


def read_stalled_percent(cgroups: list[str]) -> float:
    """Return the share of the last 10 seconds in which all processes waited for memory. systemd-oomd acts on it."""
    for path in (*(f"{folder}/memory.pressure" for folder in cgroups), MACHINE_PRESSURE):
        for line in oom_kills.read_kernel_file(path).splitlines():
            if line.startswith("full avg10="):
                return float(line.split()[1].partition("=")[2])
    return 0.0


def list_descendants(root_pid: int) -> list[int]:
    pids = [root_pid]
    for pid in pids:
        try:
            threads = os.listdir(f"/proc/{pid}/task")
        except OSError:
            continue
        for thread in threads:
            pids.extend(map(int, oom_kills.read_kernel_file(f"/proc/{pid}/task/{thread}/children").split()))
    return pids[1:]


def _measure_process_bytes(pid: int) -> int:
    """Return the memory of a process that no file backs. The exact share of forked pages is too slow to measure."""
    status = oom_kills.read_counters(f"/proc/{pid}/status")
    return 1024 * sum(status.get(name, 0) for name in ("RssAnon", "RssShmem", "VmSwap"))


def _read_number(path: str) -> int:
    text = oom_kills.read_kernel_file(path).strip()
    return int(text) if text.isdecimal() else 0

"""Information about this machine: CPU, RAM, disk, boot ID and clocks."""

from __future__ import annotations

import asyncio
import ctypes
import math
import os
import platform
import shutil
import sys
import time
from contextlib import AbstractAsyncContextManager
from dataclasses import dataclass
from functools import cache
from pathlib import Path
from typing import NamedTuple, Protocol

import psutil

from executors.machine import cgroups
from executors.process import boot_clock
from statemachine.types import Gpu

GIB = 1024**3
#: The percentage of RAM that Apple's Metal API lets programs use by default.
METAL_RAM_PERCENT = 75
#: Fields of `psutil.cpu_times()` that count as busy time.
_BUSY_CPU_FIELDS = ("user", "nice", "system", "irq", "softirq", "steal")


def detect_apple_gpu(system: str, machine: str, chip: str, ram_bytes: int) -> tuple[Gpu, ...]:
    """Return the GPU of an Apple silicon machine, or an empty tuple on other machines.

    This GPU shares system memory and is not visible to NVML. `chip` is the brand name, such as "Apple M2 Pro", from
    which the scheduler derives the GPU's speed.
    """
    if system != "Darwin" or machine != "arm64":
        return ()
    return (Gpu(uuid="MPS-0", name=f"{chip or 'Apple'} MPS", memory_bytes=ram_bytes * METAL_RAM_PERCENT // 100),)


class Clock(Protocol):
    """The agent's time source, which tests can replace.

    Use it for every delay that decides an outcome. A pause between polls or retries uses the event loop directly.
    """

    def boot_s(self) -> float:
        """Return the seconds since boot, including suspended time. Leases are measured with this clock."""
        ...

    def wall_ms(self) -> int:
        """Return Unix time in milliseconds, which may be wrong and must not order events."""
        ...

    def monotonic_s(self) -> float:
        """Return the time on which `sleep` and `timeout` are based, which excludes suspended time."""
        ...

    async def sleep(self, delay_s: float) -> None:
        """Wait until `delay_s` seconds have passed on this clock."""
        ...

    def timeout(self, delay_s: float) -> AbstractAsyncContextManager[asyncio.Timeout]:
        """Return the equivalent of `asyncio.timeout` on this clock."""
        ...


class HostClock:
    """The machine's real clocks. The time since boot includes suspended time."""

    def boot_s(self) -> float:
        return boot_clock.seconds_since_boot()

    def wall_ms(self) -> int:
        return time.time_ns() // 1_000_000

    def monotonic_s(self) -> float:
        return time.monotonic()

    async def sleep(self, delay_s: float) -> None:
        await asyncio.sleep(delay_s)

    def timeout(self, delay_s: float) -> AbstractAsyncContextManager[asyncio.Timeout]:
        return asyncio.timeout(delay_s)


@cache
def boot_id() -> str:
    """Return an ID that is unique to the current boot of this machine."""
    try:
        return Path("/proc/sys/kernel/random/boot_id").read_text().strip()
    except OSError:
        return _read_sysctl("kern.bootsessionuuid") or f"boot-{psutil.boot_time():.0f}"


def _read_sysctl(name: str) -> str:
    """Return a sysctl string value on macOS, or an empty string on other systems."""
    if platform.system() != "Darwin":
        return ""
    library = ctypes.CDLL(None)
    buffer = ctypes.create_string_buffer(256)
    size = ctypes.c_size_t(len(buffer))
    failed = library.sysctlbyname(name.encode(), buffer, ctypes.byref(size), None, 0)
    return "" if failed else buffer.value.decode()


class HostLoad(NamedTuple):
    """A machine's CPU utilization and available RAM."""

    cpu_busy_percent: float
    ram_free_bytes: int


class CpuTime(NamedTuple):
    """Times since boot, summed over all CPUs."""

    busy_s: float
    idle_s: float


def read_cpu_time() -> CpuTime:
    times = psutil.cpu_times()._asdict()
    return CpuTime(sum(times.get(name, 0.0) for name in _BUSY_CPU_FIELDS), times["idle"] + times.get("iowait", 0.0))


class LoadMeter:
    """Measures this machine's load from any thread. `psutil.cpu_percent` would return 0 at each thread's first call."""

    def __init__(self) -> None:
        self._cpu_time = read_cpu_time()

    def measure_load(self) -> HostLoad:
        """CPU utilization is averaged over the time since the previous call, or since the meter was created."""
        previous, self._cpu_time = self._cpu_time, read_cpu_time()
        # Linux's count of I/O wait can decrease.
        busy_s, idle_s = (max(now_s - before_s, 0.0) for now_s, before_s in zip(self._cpu_time, previous, strict=True))
        return HostLoad(100 * busy_s / (busy_s + idle_s) if busy_s else 0.0, read_free_memory_bytes())


@dataclass(frozen=True, slots=True)
class HostFacts:
    hostname: str
    platform: str
    cpu_cores: int
    ram_bytes: int
    disk_bytes: int
    #: Apple GPUs, which are not visible to NVML.
    metal: tuple[Gpu, ...] = ()


@dataclass(frozen=True, slots=True)
class DiskSpace:
    free_bytes: int
    total_bytes: int
    #: Blocks that the file system reserves are neither used nor free.
    used_bytes: int = 0

    @property
    def used_percent(self) -> int:
        """The percentage that `df` prints."""
        return math.ceil(100 * self.used_bytes / max(self.used_bytes + self.free_bytes, 1))


def measure_disk_space(directory: Path) -> DiskSpace:
    usage = shutil.disk_usage(directory)
    return DiskSpace(usage.free, usage.total, usage.used)


def read_host_facts(data_dir: Path) -> HostFacts:
    """Return the host's name, platform and size. The disk is the one holding `data_dir`."""
    ram_bytes = read_usable_memory_bytes()
    return HostFacts(
        hostname=platform.node()[:256],
        platform=f"{sys.platform}-{platform.machine()}",
        cpu_cores=cgroups.count_usable_cores(),
        ram_bytes=ram_bytes,
        disk_bytes=shutil.disk_usage(data_dir).total,
        metal=detect_apple_gpu(
            platform.system(), platform.machine(), _read_sysctl("machdep.cpu.brand_string"), ram_bytes
        ),
    )


def read_usable_memory_bytes() -> int:
    """Return the bytes of memory that this process may use, taking container limits into account."""
    return cgroups.compute_usable_memory_bytes(psutil.virtual_memory().total)


def read_free_memory_bytes() -> int:
    """Return the part of the usable memory that is still available."""
    memory = psutil.virtual_memory()
    return cgroups.compute_free_memory_bytes(memory.total, memory.available)


def list_cpu_cores_for_jobs(reserve: int) -> tuple[int, ...]:
    """Return the cores that jobs may use after the first `reserve` cores are reserved for the node process.

    An empty tuple means no restriction. Jobs always get at least one core. On systems without CPU affinity (macOS), no
    cores are reserved.
    """
    if not reserve or not hasattr(os, "sched_getaffinity"):
        return ()
    usable = sorted(os.sched_getaffinity(0))
    return tuple(usable[reserve:] or usable[-1:])

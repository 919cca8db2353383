"""This machine: CPU, RAM, disk, boot id and clock."""

from __future__ import annotations

import ctypes
import os
import platform
import shutil
import sys
import time
from dataclasses import dataclass
from functools import cache
from pathlib import Path
from typing import NamedTuple, Protocol

import psutil

from executors.machine import cgroups
from executors.process import shim
from statemachine.types import Gpu

GIB = 1024**3
#: percent of the RAM that Metal lets programs use by default
METAL_SHARE = 75


def metal(system: str, machine: str, chip: str, ram_bytes: int) -> tuple[Gpu, ...]:
    """The GPU of an Apple machine, which shares its memory and which NVML does not know; none on other machines.

    `chip` is its brand, such as "Apple M2 Pro", by which placement knows its speed.
    """
    if system != "Darwin" or machine != "arm64":
        return ()
    return (Gpu(uuid="MPS-0", name=f"{chip or 'Apple'} MPS", memory_bytes=ram_bytes * METAL_SHARE // 100),)


class Clock(Protocol):
    """What the agent measures with; tests have their own."""

    def boot_s(self) -> float:
        """Seconds of this boot, counting suspended time; leases are measured with it."""
        ...

    def wall_ms(self) -> int:
        """Milliseconds since 1970, for people and for the choice of an incarnation."""
        ...


class HostClock:
    """The clocks of the machine. Boot-time seconds include suspended time."""

    def boot_s(self) -> float:
        return shim.boot_s()

    def wall_ms(self) -> int:
        return time.time_ns() // 1_000_000


@cache
def boot_id() -> str:
    """Identifies the present boot of the machine."""
    try:
        return Path("/proc/sys/kernel/random/boot_id").read_text().strip()
    except OSError:
        return _sysctl("kern.bootsessionuuid") or f"boot-{psutil.boot_time():.0f}"


def _sysctl(name: str) -> str:
    """A text value of sysctl on macOS; empty elsewhere."""
    if platform.system() != "Darwin":
        return ""
    library = ctypes.CDLL(None)
    buffer = ctypes.create_string_buffer(256)
    size = ctypes.c_size_t(len(buffer))
    failed = library.sysctlbyname(name.encode(), buffer, ctypes.byref(size), None, 0)
    return "" if failed else buffer.value.decode()


class Load(NamedTuple):
    """How much of a machine's processors was in use, and how much RAM is left."""

    cpu_busy_percent: float
    ram_free_bytes: int


def load() -> Load:
    """The load of this machine; that of the processors is the mean since the last call."""
    return Load(psutil.cpu_percent(), psutil.virtual_memory().available)


@dataclass(frozen=True, slots=True)
class HostFacts:
    hostname: str
    platform: str
    cpu_cores: int
    ram_bytes: int
    disk_bytes: int
    #: GPUs that NVML does not know
    metal: tuple[Gpu, ...] = ()


@dataclass(frozen=True, slots=True)
class Disk:
    free_bytes: int
    total_bytes: int


def facts(data_dir: Path) -> HostFacts:
    """Facts that do not change while the process runs. The disk is that of `data_dir`."""
    ram_bytes = memory_bytes()
    return HostFacts(
        hostname=platform.node()[:256],
        platform=f"{sys.platform}-{platform.machine()}",
        cpu_cores=cgroups.usable_cores(),
        ram_bytes=ram_bytes,
        disk_bytes=shutil.disk_usage(data_dir).total,
        metal=metal(platform.system(), platform.machine(), _sysctl("machdep.cpu.brand_string"), ram_bytes),
    )


def memory_bytes() -> int:
    """Memory that this process may use; in a container less than the machine has."""
    return cgroups.usable_memory(psutil.virtual_memory().total)


def cores_for_jobs(reserve: int) -> tuple[int, ...]:
    """The cores that jobs may use when the first `reserve` cores are kept for the node; empty: any.

    Jobs always get at least one. Without CPU affinity in the kernel (macOS) none is reserved.
    """
    if not reserve or not hasattr(os, "sched_getaffinity"):
        return ()
    usable = sorted(os.sched_getaffinity(0))
    return tuple(usable[reserve:] or usable[-1:])

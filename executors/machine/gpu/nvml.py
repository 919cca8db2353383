"""Scans the GPUs of this machine with NVML: identity, memory, health, processes. The only module that uses NVML.

Without a driver there are no GPUs, which is no fault. A driver that is installed and shows no device is reported as a
faulty GPU called `unseen`. Otherwise each GPU is judged alone: one with a fault is reported with the reason and gets no
jobs.

    fault            from
    driver           it has not answered for half a minute, or refuses to (another version than its kernel module's)
    lost             any call answers that the device fell off the bus, or it is not listed any more
    recovery         the driver asks for a reset of the device, or more, before it is used again
    row remapping    a remap failed
    pages            retired pages that wait for a reset
    temperature      at or over the device's own shutdown limit
    mig              it is divided, and no instance was made

A fault lasts as long as scans show it. Memory errors alone are no fault: newer devices contain them, and the recovery
action shows when one did not. A value that a device does not provide is no fault either. Critical events (XIDs) are
reported once, by the scan that finds them.

Memory in use is what programs hold, without what the driver reserves. Where the kernel manages the memory of a GPU
(GH200, GB200), pages stay in use after their program has ended, until others need them, so only what running programs
report counts. A GPU that shares the memory of its machine (GB10) reports none and is given all of it.
"""

from __future__ import annotations

import logging
import threading
import time
from dataclasses import dataclass, field
from queue import Empty, Queue
from threading import Thread
from typing import Any, Protocol

import pynvml
from msgspec.structs import replace

from executors.machine import host
from statemachine.types import Gpu

log = logging.getLogger(__name__)

#: errors of NVML for a value that the device or driver does not provide; any other error means that the device is lost
NOT_PROVIDED = frozenset(
    {
        pynvml.NVML_ERROR_NOT_SUPPORTED,
        pynvml.NVML_ERROR_NO_PERMISSION,
        pynvml.NVML_ERROR_FUNCTION_NOT_FOUND,
        pynvml.NVML_ERROR_NO_DATA,
        pynvml.NVML_ERROR_DEPRECATED,
    }
)
#: errors of NVML for a function that this version does not have
MISSING = frozenset({pynvml.NVML_ERROR_FUNCTION_NOT_FOUND, pynvml.NVML_ERROR_DEPRECATED})
#: assumed memory of a GPU that has its own and does not say how much: a job can take it whole
UNKNOWN_MEMORY_BYTES = host.GIB
#: A GPU that was reset is only found by a new NVML session, which misses events for a moment. So a session lasts at
#: least this long.
MIN_SESSION_S = 300.0
#: field numbers of nvmlDeviceGetFieldValues that older releases of the binding do not name
RECOVERY_ACTION, SHUTDOWN_MARGIN = 230, 193
#: functions that list the processes on a GPU; with versions, since without one the binding fails on older drivers
PROCESS_LISTS = tuple(
    f"nvmlDeviceGet{kind}RunningProcesses_v3 nvmlDeviceGet{kind}RunningProcesses_v2" for kind in ("Graphics", "Compute")
)
#: recovery actions that the driver asks for, by number
RECOVERIES = {
    1: "a reset of the device",
    2: "a reboot of the machine",
    3: "an end of all traffic between it and other devices",
    4: "an end of all traffic between it and other devices, and a reset",
    5: "a recovery of its IMEX domain",
    6: "a reset of its bus",
    7: "a reboot of the machine",
}
#: the UUID that stands for the GPUs of a driver that shows none
UNSEEN = "unseen"
#: a driver that takes longer for one scan hangs; without persistence mode the first scan takes many seconds
SCAN_TIMEOUT_S = 30.0
HUNG = "driver: it does not answer; see nvidia-smi and dmesg on the node, often only a reboot helps"
#: reasons for slow clocks that mean a problem, by their bit in NVML's answer
SLOWDOWNS = {0x8: "hardware slowdown", 0x40: "thermal slowdown", 0x80: "power brake"}


@dataclass(frozen=True, slots=True)
class GpuMemory:
    total_bytes: int
    #: by programs; None where only the programs themselves tell
    used_bytes: int | None


@dataclass(frozen=True, slots=True)
class GpuReading:
    """Measurements of a GPU. None where the device does not provide them."""

    used_bytes: int
    total_bytes: int
    utilization_percent: int | None
    temperature_c: int | None
    power_w: float | None = None
    ecc_errors: int | None = None
    #: why its clocks are slow; empty when they are not, or the reason is harmless
    slowdown: str = ""
    #: (pid, bytes) of the programs that use it
    processes: tuple[tuple[int, int | None], ...] = ()


@dataclass(frozen=True, slots=True)
class Scan:
    """One scan of all GPUs. `absent` says why there are none."""

    gpus: tuple[Gpu, ...] = ()
    readings: dict[str, GpuReading] | None = None
    absent: str = ""
    driver: str = ""
    cuda: str = ""
    #: critical events since the last scan: (UUID of the device, number)
    xids: tuple[tuple[str, int], ...] = ()
    #: UUIDs of MIG instances by their other name, MIG-GPU-<device>/<GPU instance>/<compute instance>
    mig_names: dict[str, str] = field(default_factory=dict)


class Scanner(Protocol):
    """Scans the GPUs of a machine."""

    def scan(self) -> Scan:
        """All devices. Blocks."""
        ...

    def close(self) -> None: ...


class NvmlScanner:
    """Scans with NVML. `scan` blocks on the driver for milliseconds to seconds; call it on a thread."""

    def __init__(self, nvml: Any = pynvml) -> None:
        self._nvml = nvml
        self._lock = threading.Lock()
        self._ready = False
        #: when the NVML session began, and whether it has lost a device
        self._since_s = 0.0
        self._stale = False
        #: an event set for each device, since reading a set fails while any device in it is lost
        self._events: dict[str, Any] = {}
        #: functions that this NVML does not have, each logged once
        self._missing: set[str] = set()
        #: each device as it was last seen: itself, or its MIG instances
        self._seen: dict[str, tuple[Gpu, ...]] = {}
        self._uuid_at: dict[int, str] = {}
        self._mig_names: dict[str, str] = {}

    def scan(self) -> Scan:
        """All GPUs: MIG instances in place of the device they divide, and lost devices with the fault."""
        with self._lock:
            xids: tuple[tuple[str, int], ...] = ()
            if self._stale and time.monotonic() - self._since_s >= MIN_SESSION_S:
                xids = self._read_events()
                self._end_session()
            try:
                if not self._ready:
                    self._nvml.nvmlInit()
                    self._ready, self._since_s = True, time.monotonic()
                count = int(self._nvml.nvmlDeviceGetCount())
            except self._nvml.NVMLError as error:
                self._end_session()
                gone = self._lost(set(self._seen), f"lost: NVML offers no device: {error}")
                if not gone and error.value != self._nvml.NVML_ERROR_LIBRARY_NOT_FOUND:
                    gone = unseen_gpu(f"driver: {error}")
                return Scan(gone, {}, absent=f"NVML offers no device: {error}", xids=xids, mig_names=self._mig_names)
            xids += self._read_events()
            gpus: list[Gpu] = []
            readings: dict[str, GpuReading] = {}
            listed: set[str] = set()
            for number in range(count):
                listed.add(self._device(number, gpus, readings))
            gpus += self._lost(set(self._seen) - listed, "lost: the driver does not list it any more")
            if count and not gpus:
                gpus += unseen_gpu(f"driver: this node may use none of the {count} devices of the machine")
            driver = _text(self._ask("nvmlSystemGetDriverVersion") or "")
            cuda = int(self._ask("nvmlSystemGetCudaDriverVersion_v2") or 0)
            self._stale = any(gpu.fault.startswith("lost") for gpu in gpus)
            return Scan(tuple(gpus), readings, "", driver, _cuda(cuda), xids, dict(self._mig_names))

    def close(self) -> None:
        with self._lock:
            self._end_session()

    def _end_session(self) -> None:
        for events in self._events.values():
            self._ask("nvmlEventSetFree", events)
        self._events.clear()
        if self._ready:
            self._ask("nvmlShutdown")
            self._ready = self._stale = False

    def _lost(self, devices: set[str], fault: str) -> tuple[Gpu, ...]:
        return tuple(replace(gpu, fault=fault[:256]) for uuid in sorted(devices) for gpu in self._seen[uuid])

    def _device(self, number: int, gpus: list[Gpu], readings: dict[str, GpuReading]) -> str:
        """Add one device to `gpus`, unless this node may not use it; returns its UUID."""
        nvml = self._nvml
        try:
            handle = nvml.nvmlDeviceGetHandleByIndex(number)
            uuid = _text(nvml.nvmlDeviceGetUUID(handle))
            of_kernel = self._ask("nvmlDeviceGetNumaNodeId", handle) is not None
            memory, parts = self._memory(handle, of_kernel), self._instances(handle, of_kernel)
        except nvml.NVMLError as error:
            known = self._uuid_at.get(number, "")
            if known:
                gpus += self._lost({known}, f"lost: {error}")
            elif error.value != nvml.NVML_ERROR_NO_PERMISSION:  # with it: a device of another container
                gpus.append(Gpu(uuid=f"index-{number}", fault=f"lost: {error}"[:256]))
            return known
        self._watch(handle, uuid)
        pci = self._ask("nvmlDeviceGetPciInfo", handle)
        undivided = "mig: it is in MIG mode and has no instance; make some, or turn the mode off"
        whole = Gpu(
            uuid=uuid,
            name=_text(self._ask("nvmlDeviceGetName", handle) or "")[:256],
            memory_bytes=memory.total_bytes,
            fault=(self._fault(handle) or (undivided if parts == [] else ""))[:256],
            pci=_text(pci.busId) if pci else "",
            power_limit_w=int(self._ask("nvmlDeviceGetEnforcedPowerLimit", handle) or 0) // 1000,
        )
        offered = tuple(
            replace(whole, uuid=key, name=self._part_name(whole.name, part), memory_bytes=m.total_bytes, part_of=uuid)
            for part, key, m in parts or ()
        )
        for device, key, held in parts or [(handle, uuid, memory)]:
            readings[key] = self._reading(handle, device, held)
        for part, key, _ in parts or ():
            gpu_id, compute_id = (self._ask(f"nvmlDeviceGet{kind}InstanceId", part) for kind in ("Gpu", "Compute"))
            self._mig_names[f"MIG-{uuid}/{gpu_id}/{compute_id}"] = key
        self._uuid_at[number] = uuid
        self._seen[uuid] = offered or (whole,)
        gpus += self._seen[uuid]
        return uuid

    def _memory(self, device: Any, of_kernel: bool) -> GpuMemory:
        """`of_kernel`: the device's memory is a NUMA node. Raises NVMLError for a device that is lost."""
        try:
            info = self._memory_info(device)
        except self._nvml.NVMLError as error:
            if error.value not in NOT_PROVIDED:
                raise
            shared = error.value == self._nvml.NVML_ERROR_NOT_SUPPORTED
            return GpuMemory(host.memory_bytes() if shared else UNKNOWN_MEMORY_BYTES, None)
        if not info.total:
            return GpuMemory(host.memory_bytes(), None)
        return GpuMemory(int(info.total), None if of_kernel else int(info.used))

    def _memory_info(self, device: Any) -> Any:
        """The second version has what the driver reserves apart; drivers before 510 count it as used."""
        try:
            return self._nvml.nvmlDeviceGetMemoryInfo(device, version=self._nvml.nvmlMemory_v2)
        except self._nvml.NVMLError as error:
            if error.value not in MISSING:
                raise
            return self._nvml.nvmlDeviceGetMemoryInfo(device)

    def _part_name(self, whole: str, part: Any) -> str:
        """The device's name with the size of an instance, as in `MIG 1g.10gb`: its share of the device's cores."""
        size = self._ask("nvmlDeviceGetAttributes_v2", part)
        if size is None:
            return whole
        return f"{whole} MIG {size.gpuInstanceSliceCount}g.{round(size.memorySizeMB / 1024)}gb"[:256]

    def _reading(self, handle: Any, device: Any, memory: GpuMemory) -> GpuReading:
        """`device` is the handle's MIG instance, or the handle itself."""
        rates = self._ask("nvmlDeviceGetUtilizationRates", device)
        power = self._ask("nvmlDeviceGetPowerUsage", handle)
        reasons = self._ask("nvmlDeviceGetCurrentClocksEventReasons nvmlDeviceGetCurrentClocksThrottleReasons", handle)
        programs = {
            int(process.pid): process.usedGpuMemory
            for listing in PROCESS_LISTS
            for process in self._ask(listing, device) or ()
        }
        used = memory.used_bytes
        return GpuReading(
            used_bytes=sum(held or 0 for held in programs.values()) if used is None else used,
            total_bytes=memory.total_bytes,
            utilization_percent=int(rates.gpu) if rates else None,
            temperature_c=self._temperature(handle),
            power_w=None if power is None else power / 1000,
            ecc_errors=self._ecc(handle),
            slowdown=", ".join(text for bit, text in SLOWDOWNS.items() if int(reasons or 0) & bit),
            processes=tuple(sorted(programs.items())),
        )

    def _instances(self, handle: Any, of_kernel: bool) -> list[tuple[Any, str, GpuMemory]] | None:
        """MIG instances of a divided device; None when it is whole."""
        mode = self._ask("nvmlDeviceGetMigMode", handle)
        if not mode or mode[0] != 1:
            return None
        found = []
        for number in range(self._ask("nvmlDeviceGetMaxMigDeviceCount", handle) or 0):
            part = self._ask("nvmlDeviceGetMigDeviceHandleByIndex", handle, number)
            uuid = self._ask("nvmlDeviceGetUUID", part) if part else None
            if uuid:
                found.append((part, _text(uuid), self._memory(part, of_kernel)))
        return found

    def _ecc(self, handle: Any) -> int | None:
        kind, since = self._nvml.NVML_MEMORY_ERROR_TYPE_UNCORRECTED, self._nvml.NVML_VOLATILE_ECC
        errors = self._ask("nvmlDeviceGetTotalEccErrors", handle, kind, since)
        return None if errors is None else int(errors)

    def _fault(self, handle: Any) -> str:
        if action := self._field(handle, RECOVERY_ACTION):
            return f"recovery: the driver asks for {RECOVERIES.get(action, f'recovery action {action}')}"
        rows = self._ask("nvmlDeviceGetRemappedRows", handle)
        if rows and rows[3]:
            return "row remapping: a remap failed; the device needs service"
        if self._ask("nvmlDeviceGetRetiredPagesPendingStatus", handle):
            return "pages: retired pages wait for a reset of the device"
        return self._heat(handle)

    def _heat(self, handle: Any) -> str:
        """The fault of a device that is too hot; empty when it is not."""
        which = self._nvml.NVML_TEMPERATURE_THRESHOLD_SHUTDOWN
        limit = self._ask("nvmlDeviceGetTemperatureThreshold", handle, which)
        if limit:
            heat = self._temperature(handle)
            return f"temperature: at its shutdown limit of {limit} C" if heat is not None and heat >= limit else ""
        # Newer devices tell how far they are from slowing down, and how far beyond that they shut down.
        last = self._field(handle, SHUTDOWN_MARGIN)
        margin = None if last is None else self._ask("nvmlDeviceGetMarginTemperature", handle)
        return "temperature: at its shutdown limit" if margin is not None and margin <= last else ""

    def _temperature(self, handle: Any) -> int | None:
        value = self._ask("nvmlDeviceGetTemperatureV nvmlDeviceGetTemperature", handle, self._nvml.NVML_TEMPERATURE_GPU)
        return None if value is None else int(value)

    def _field(self, handle: Any, number: int) -> int | None:
        """A small integer that NVML provides by field number."""
        found = self._ask("nvmlDeviceGetFieldValues", handle, [number])
        return int(found[0].value.siVal) if found and found[0].nvmlReturn == self._nvml.NVML_SUCCESS else None

    def _watch(self, handle: Any, uuid: str) -> None:
        """Subscribe to critical events of a device, once in a session."""
        if uuid not in self._events and (events := self._ask("nvmlEventSetCreate")) is not None:
            self._events[uuid] = events
            self._ask("nvmlDeviceRegisterEvents", handle, self._nvml.nvmlEventTypeXidCriticalError, events)

    def _read_events(self) -> tuple[tuple[str, int], ...]:
        found = []
        for uuid, events in self._events.items():
            for _ in range(64):
                event = self._ask("nvmlEventSetWait_v2", events, 0)
                if event is None:
                    break
                found.append((uuid, int(event.eventData)))
        return tuple(found)

    def _ask(self, functions: str, *arguments: Any) -> Any:
        """Call the first of several equivalent functions that answers; None when the device provides no value.

        Releases of NVML drop functions. When none of them exists, that is logged once.
        """
        exists = False
        for name in functions.split():
            call = getattr(self._nvml, name, None)
            try:
                if call is not None:
                    return call(*arguments)
            except self._nvml.NVMLError as error:
                exists |= error.value not in MISSING
        if not exists and functions not in self._missing:
            self._missing.add(functions)
            names = " or ".join(functions.split())
            log.warning(
                "event=nvml_function_missing function=%s detail=%s", names, "what it tells of GPUs is not known"
            )
        return None


class TimeLimitedScanner:
    """Scans with another scanner under a time limit, since a driver may hang for hours.

    While it hangs, or when a scan fails, all GPUs of the last scan are reported with that as their fault.
    """

    def __init__(self, scanner: Scanner, within_s: float = SCAN_TIMEOUT_S) -> None:
        self._scanner = scanner
        self._within_s = within_s
        #: receives the result of the scan that is under way; None when none is
        self._answer: Queue[Scan] | None = None
        self._late = False
        self._last = Scan()

    def scan(self) -> Scan:
        """All GPUs, or those of the last scan with a fault. Blocks."""
        if self._answer is None:
            self._answer = Queue()
            # A daemon thread: one that hangs in the driver must not keep the process from exiting.
            Thread(target=self._look, args=(self._answer,), name="gpus", daemon=True).start()
        try:
            found = self._answer.get(timeout=None if self._late else self._within_s, block=not self._late)
        except Empty:
            self._late = True
            return self._faulty(HUNG)
        self._answer, self._late = None, False
        self._last = found
        return found

    def _look(self, answer: Queue[Scan]) -> None:
        try:
            found = self._scanner.scan()
        except Exception as error:  # jobs without a GPU go on, whatever the driver or its binding does
            log.exception("event=gpu_scan_failed")
            found = self._faulty(f"driver: the scan failed: {error!r}"[:256])
        answer.put(found)

    def _faulty(self, fault: str) -> Scan:
        """The GPUs of the last scan, all with the same fault."""
        gpus = tuple(replace(gpu, fault=fault) for gpu in self._last.gpus) or unseen_gpu(fault)
        return Scan(gpus, {}, fault, self._last.driver, self._last.cuda)

    def close(self) -> None:
        if self._answer is None:  # else this would wait for the driver as well
            self._scanner.close()


def unseen_gpu(fault: str) -> tuple[Gpu, ...]:
    """A faulty GPU for a driver that shows none, so that an idle machine is noticed."""
    return (Gpu(uuid=UNSEEN, fault=fault[:256]),)


def _text(value: str | bytes) -> str:
    return value.decode("utf-8", "replace") if isinstance(value, bytes) else value


def _cuda(number: int) -> str:
    """`12.4` for 12040; empty for 0."""
    return f"{number // 1000}.{number % 1000 // 10}" if number else ""

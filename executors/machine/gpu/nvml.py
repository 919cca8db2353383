"""Scans this machine's GPUs for identity, memory, health and processes. This is the only module that uses NVML.

A machine without a driver has no GPUs, which is not a fault. If a driver is installed but lists no device, or lacks its
library, a faulty placeholder GPU named `unseen` is reported. Otherwise each GPU is checked separately. A faulty GPU is
reported with the reason and gets no jobs.

    fault            cause
    driver           the driver did not respond for 30 seconds, or failed (version mismatch with its kernel module)
    library          the node has access to a GPU's device file, but NVML cannot be loaded
    lost             a call reported that the device fell off the bus, or the device is no longer listed
    recovery         the driver requires a device reset or another recovery action before the device is used again
    row remapping    remapping a memory row failed
    pages            memory pages are pending retirement, which requires a reset
    temperature      the device has reached its shutdown temperature
    mig              the device is in MIG mode but has no instances
    compute mode     the device's compute mode prohibits all processes

A fault lasts as long as scans detect it. Memory errors are not a fault by themselves: newer devices contain such
errors, and request a recovery action if containment fails. A measurement that a device does not support is not a fault
either. Each critical event (XID) is reported once, by the scan that finds it.

Used memory is the memory held by programs, excluding the driver's reservation. If the kernel manages a GPU's memory
(GH200, GB200), pages stay in use after their program exits until they are needed again, so only the memory of running
programs is counted. A GPU that shares system memory (GB10) reports no memory size, so the system memory size is used.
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
from executors.machine.gpu.device_files import MISSING_LIBRARY_FAULT, has_accessible_gpu_device
from statemachine.types import Gpu

log = logging.getLogger(__name__)

#: NVML errors that mean the device or driver does not provide a value. Any other error means that the device is lost.
UNAVAILABLE_VALUE_ERRORS = frozenset(
    {
        pynvml.NVML_ERROR_NOT_SUPPORTED,
        pynvml.NVML_ERROR_NO_PERMISSION,
        pynvml.NVML_ERROR_FUNCTION_NOT_FOUND,
        pynvml.NVML_ERROR_NO_DATA,
        pynvml.NVML_ERROR_DEPRECATED,
    }
)
#: NVML errors that mean the installed NVML version does not have the function.
MISSING_FUNCTION_ERRORS = frozenset({pynvml.NVML_ERROR_FUNCTION_NOT_FOUND, pynvml.NVML_ERROR_DEPRECATED})
#: The assumed size of a GPU that has dedicated memory but does not report how much. A job can still use the whole GPU.
UNKNOWN_MEMORY_BYTES = host.GIB
#: The minimum duration of an NVML session. Only a new session detects a GPU that was reset, but events are missed while
#: the session restarts.
MIN_SESSION_S = 300.0
#: Field IDs for nvmlDeviceGetFieldValues that older releases of pynvml do not define.
RECOVERY_ACTION, SHUTDOWN_MARGIN = 230, 193
#: NVML functions that list a GPU's processes. The names are versioned because unversioned calls fail on older drivers.
GRAPHICS_PROCESS_LIST = "nvmlDeviceGetGraphicsRunningProcesses_v3 nvmlDeviceGetGraphicsRunningProcesses_v2"
COMPUTE_PROCESS_LIST = "nvmlDeviceGetComputeRunningProcesses_v3 nvmlDeviceGetComputeRunningProcesses_v2"
SINGLE_PROCESS_MODES = (pynvml.NVML_COMPUTEMODE_EXCLUSIVE_THREAD, pynvml.NVML_COMPUTEMODE_EXCLUSIVE_PROCESS)
PROHIBITED_MODE_FAULT = "compute mode: the GPU accepts no programs; run `nvidia-smi --compute-mode=DEFAULT` as root"
#: Descriptions of the recovery actions that the driver can request, by action code.
RECOVERY_DESCRIPTIONS = {
    1: "a device reset",
    2: "a reboot of the machine",
    3: "a stop of all peer-to-peer traffic with other devices",
    4: "a stop of all peer-to-peer traffic with other devices, and a reset",
    5: "a recovery of the device's IMEX domain",
    6: "a bus reset",
    7: "a reboot of the machine",
}
#: The UUID of the placeholder GPU that is reported when the driver lists no devices.
PLACEHOLDER_UUID = "unseen"
#: The driver is considered hung if a scan takes longer. Without persistence mode, the first scan takes many seconds.
SCAN_TIMEOUT_S = 30.0
HUNG_DRIVER_FAULT = "driver: not responding; check nvidia-smi and dmesg on the node (a reboot is often required)"
#: A process keeps the library that it loaded first, which no longer works after an upgrade of the driver.
RESTART_ADVICE = "if `nvidia-smi` works on the node, restart the node"
#: A scanner remembers every device that it has seen, so only a new process stops reporting a removed one.
REMOVED_GPU_FAULT = "lost: the driver no longer lists this GPU; if the GPU was removed on purpose, restart the node"
#: Clock throttling reasons that indicate a problem, by their bit in NVML's bit mask.
SLOWDOWNS = {0x8: "hardware slowdown", 0x40: "thermal slowdown", 0x80: "power brake"}


@dataclass(frozen=True, slots=True)
class GpuMemory:
    total_bytes: int
    #: Memory used by programs. None if it must be summed from the per-process values.
    used_bytes: int | None


@dataclass(frozen=True, slots=True)
class GpuReading:
    """Measurements of a GPU. A field is None if the device does not provide the measurement."""

    used_bytes: int
    total_bytes: int
    utilization_percent: int | None
    temperature_c: int | None
    power_w: float | None = None
    ecc_errors: int | None = None
    #: The reason why the clocks are throttled. Empty if they are not throttled or the reason is harmless.
    slowdown: str = ""
    #: The PID and GPU memory in bytes of each process that uses the GPU.
    processes: tuple[tuple[int, int | None], ...] = ()
    #: The PIDs of the processes that draw and of those that compute. A process can do both.
    graphics_pids: frozenset[int] = frozenset()
    compute_pids: frozenset[int] = frozenset()
    #: Whether the GPU is in exclusive compute mode.
    single_process: bool = False


@dataclass(frozen=True, slots=True)
class GpuScanResult:
    """The result of scanning all GPUs. If there are no GPUs, `absent` gives the reason."""

    gpus: tuple[Gpu, ...] = ()
    readings: dict[str, GpuReading] | None = None
    absent: str = ""
    driver: str = ""
    cuda: str = ""
    #: Critical events since the last scan, as (device UUID, XID) pairs.
    xids: tuple[tuple[str, int], ...] = ()
    #: The UUIDs of MIG instances, keyed by their alternative name, MIG-GPU-<device>/<GPU instance>/<compute instance>.
    mig_names: dict[str, str] = field(default_factory=dict)
    #: The time since the readings were taken, if the scanner returns stored readings.
    age_s: float = 0.0


class GpuScanner(Protocol):
    """Scans the GPUs of a machine."""

    def scan(self) -> GpuScanResult:
        """Scan all devices. Blocks."""
        ...

    def close(self) -> None: ...


class NvmlScanner:
    """Scans GPUs with NVML. `scan` blocks on the driver for up to several seconds, so call it in a worker thread."""

    def __init__(self, nvml: Any = pynvml) -> None:
        self._nvml = nvml
        self._lock = threading.Lock()
        self._ready = False
        #: The start time of the NVML session, and whether a device was lost during the session.
        self._since_s = 0.0
        self._stale = False
        #: One event set per device, because reading a shared set fails while any of its devices is lost.
        self._events: dict[str, Any] = {}
        #: Functions that this NVML version does not have. Each is logged once.
        self._missing: set[str] = set()
        #: The last known records of each device, by UUID: either the whole device or its MIG instances.
        self._known_devices: dict[str, tuple[Gpu, ...]] = {}
        self._uuid_by_index: dict[int, str] = {}
        self._mig_names: dict[str, str] = {}

    def scan(self) -> GpuScanResult:
        """Scan all GPUs. MIG instances replace their parent device, and lost devices are reported with a fault."""
        with self._lock:
            xids: tuple[tuple[str, int], ...] = ()
            if self._stale and time.monotonic() - self._since_s >= MIN_SESSION_S:
                xids = self._read_xid_events()
                self._shut_down_nvml()
            try:
                if not self._ready:
                    self._nvml.nvmlInit()
                    self._ready, self._since_s = True, time.monotonic()
                count = int(self._nvml.nvmlDeviceGetCount())
            except self._nvml.NVMLError as error:
                self._shut_down_nvml()
                reason = f"NVML reports no devices: {error}"
                faulty_gpus = self._mark_devices_lost(set(self._known_devices), f"lost: {reason}; {RESTART_ADVICE}")
                if error.value != self._nvml.NVML_ERROR_LIBRARY_NOT_FOUND:
                    faulty_gpus = faulty_gpus or create_placeholder_gpu(f"driver: {error}; {RESTART_ADVICE}")
                elif has_accessible_gpu_device():
                    reason = MISSING_LIBRARY_FAULT
                    faulty_gpus = create_placeholder_gpu(reason)
                return GpuScanResult(faulty_gpus, {}, absent=reason, xids=xids, mig_names=self._mig_names)
            xids += self._read_xid_events()
            gpus: list[Gpu] = []
            readings: dict[str, GpuReading] = {}
            listed: set[str] = set()
            for index in range(count):
                listed.add(self._scan_device(index, gpus, readings))
            gpus += self._mark_devices_lost(set(self._known_devices) - listed, REMOVED_GPU_FAULT)
            if count and not gpus:
                gpus += create_placeholder_gpu(
                    f"driver: this node has no access to any of the machine's GPUs ({count} installed)"
                )
            driver = _decode_nvml_string(self._call_nvml("nvmlSystemGetDriverVersion") or "")
            cuda = int(self._call_nvml("nvmlSystemGetCudaDriverVersion_v2") or 0)
            self._stale = any(gpu.fault_code == "lost" for gpu in gpus)
            return GpuScanResult(
                tuple(gpus), readings, "", driver, _format_cuda_version(cuda), xids, dict(self._mig_names)
            )

    def close(self) -> None:
        with self._lock:
            self._shut_down_nvml()

    def _shut_down_nvml(self) -> None:
        for events in self._events.values():
            self._call_nvml("nvmlEventSetFree", events)
        self._events.clear()
        if self._ready:
            self._call_nvml("nvmlShutdown")
            self._ready = self._stale = False

    def _mark_devices_lost(self, devices: set[str], fault: str) -> tuple[Gpu, ...]:
        return tuple(replace(gpu, fault=fault[:256]) for uuid in sorted(devices) for gpu in self._known_devices[uuid])

    def _scan_device(self, number: int, gpus: list[Gpu], readings: dict[str, GpuReading]) -> str:
        """Add one device to `gpus` and `readings`, unless this node has no access to it. Return the device's UUID."""
        nvml = self._nvml
        try:
            handle = nvml.nvmlDeviceGetHandleByIndex(number)
            uuid = _decode_nvml_string(nvml.nvmlDeviceGetUUID(handle))
            kernel_managed = self._call_nvml("nvmlDeviceGetNumaNodeId", handle) is not None
            memory = self._read_total_and_used_memory(handle, kernel_managed)
            instances = self._list_mig_instances(handle, kernel_managed)
        except nvml.NVMLError as error:
            known_uuid = self._uuid_by_index.get(number, "")
            if known_uuid:
                gpus += self._mark_devices_lost({known_uuid}, f"lost: {error}")
            elif error.value != nvml.NVML_ERROR_NO_PERMISSION:  # This error means another container owns the device.
                gpus.append(Gpu(uuid=f"index-{number}", fault=f"lost: {error}"[:256]))
            return known_uuid
        self._subscribe_to_events(handle, uuid)
        pci = self._call_nvml("nvmlDeviceGetPciInfo", handle)
        no_instance_fault = "mig: the GPU is in MIG mode but has no instances; create instances or disable MIG mode"
        physical_gpu = Gpu(
            uuid=uuid,
            name=_decode_nvml_string(self._call_nvml("nvmlDeviceGetName", handle) or "")[:256],
            memory_bytes=memory.total_bytes,
            fault=(self._detect_device_fault(handle) or (no_instance_fault if instances == [] else ""))[:256],
            pci=_decode_nvml_string(pci.busId) if pci else "",
            power_limit_w=int(self._call_nvml("nvmlDeviceGetEnforcedPowerLimit", handle) or 0) // 1000,
        )
        instance_gpus = tuple(
            replace(
                physical_gpu,
                uuid=key,
                name=self._build_mig_instance_name(physical_gpu.name, instance),
                memory_bytes=mig_memory.total_bytes,
                part_of=uuid,
            )
            for instance, key, mig_memory in instances or ()
        )
        for device, key, device_memory in instances or [(handle, uuid, memory)]:
            readings[key] = self._read_gpu_measurements(handle, device, device_memory)
        for instance, key, _ in instances or ():
            gpu_id, compute_id = (
                self._call_nvml(f"nvmlDeviceGet{kind}InstanceId", instance) for kind in ("Gpu", "Compute")
            )
            self._mig_names[f"MIG-{uuid}/{gpu_id}/{compute_id}"] = key
        self._uuid_by_index[number] = uuid
        self._known_devices[uuid] = instance_gpus or (physical_gpu,)
        gpus += self._known_devices[uuid]
        return uuid

    def _read_total_and_used_memory(self, device: Any, kernel_managed: bool) -> GpuMemory:
        """Return a device's total and used memory. Raises NVMLError if the device is lost.

        `kernel_managed` means that the device's memory is a NUMA node.
        """
        try:
            info = self._query_memory_info(device)
        except self._nvml.NVMLError as error:
            if error.value not in UNAVAILABLE_VALUE_ERRORS:
                raise
            shared = error.value == self._nvml.NVML_ERROR_NOT_SUPPORTED
            return GpuMemory(host.read_usable_memory_bytes() if shared else UNKNOWN_MEMORY_BYTES, None)
        if not info.total:
            return GpuMemory(host.read_usable_memory_bytes(), None)
        return GpuMemory(int(info.total), None if kernel_managed else int(info.used))

    def _query_memory_info(self, device: Any) -> Any:
        """Query a device's memory, preferring the v2 call, which reports the driver's reservation separately.

        Drivers before version 510 count the reservation as used memory.
        """
        try:
            return self._nvml.nvmlDeviceGetMemoryInfo(device, version=self._nvml.nvmlMemory_v2)
        except self._nvml.NVMLError as error:
            if error.value not in MISSING_FUNCTION_ERRORS:
                raise
            return self._nvml.nvmlDeviceGetMemoryInfo(device)

    def _build_mig_instance_name(self, device_name: str, instance: Any) -> str:
        """Return the device name plus the MIG instance's share of cores and memory, such as `MIG 1g.10gb`."""
        attributes = self._call_nvml("nvmlDeviceGetAttributes_v2", instance)
        if attributes is None:
            return device_name
        return f"{device_name} MIG {attributes.gpuInstanceSliceCount}g.{round(attributes.memorySizeMB / 1024)}gb"[:256]

    def _read_gpu_measurements(self, handle: Any, device: Any, memory: GpuMemory) -> GpuReading:
        """Read a GPU's measurements. `device` is either a MIG instance of `handle` or `handle` itself."""
        rates = self._call_nvml("nvmlDeviceGetUtilizationRates", device)
        power = self._call_nvml("nvmlDeviceGetPowerUsage", handle)
        reasons = self._call_nvml(
            "nvmlDeviceGetCurrentClocksEventReasons nvmlDeviceGetCurrentClocksThrottleReasons", handle
        )
        graphics_programs = self._read_memory_by_pid(GRAPHICS_PROCESS_LIST, device)
        compute_programs = self._read_memory_by_pid(COMPUTE_PROCESS_LIST, device)
        programs = graphics_programs | compute_programs
        used = memory.used_bytes
        return GpuReading(
            used_bytes=sum(process_bytes or 0 for process_bytes in programs.values()) if used is None else used,
            total_bytes=memory.total_bytes,
            utilization_percent=int(rates.gpu) if rates else None,
            temperature_c=self._read_temperature_c(handle),
            power_w=None if power is None else power / 1000,
            ecc_errors=self._read_ecc_error_count(handle),
            slowdown=", ".join(text for bit, text in SLOWDOWNS.items() if int(reasons or 0) & bit),
            processes=tuple(sorted(programs.items())),
            graphics_pids=frozenset(graphics_programs),
            compute_pids=frozenset(compute_programs),
            single_process=self._call_nvml("nvmlDeviceGetComputeMode", device) in SINGLE_PROCESS_MODES,
        )

    def _read_memory_by_pid(self, listing: str, device: Any) -> dict[int, int | None]:
        return {int(process.pid): process.usedGpuMemory for process in self._call_nvml(listing, device) or ()}

    def _list_mig_instances(self, handle: Any, kernel_managed: bool) -> list[tuple[Any, str, GpuMemory]] | None:
        """Return a device's MIG instances, or None if the device is not in MIG mode."""
        mode = self._call_nvml("nvmlDeviceGetMigMode", handle)
        if not mode or mode[0] != 1:
            return None
        instances = []
        for number in range(self._call_nvml("nvmlDeviceGetMaxMigDeviceCount", handle) or 0):
            instance = self._call_nvml("nvmlDeviceGetMigDeviceHandleByIndex", handle, number)
            uuid = self._call_nvml("nvmlDeviceGetUUID", instance) if instance else None
            if uuid:
                instances.append(
                    (instance, _decode_nvml_string(uuid), self._read_total_and_used_memory(instance, kernel_managed))
                )
        return instances

    def _read_ecc_error_count(self, handle: Any) -> int | None:
        kind, counter_type = self._nvml.NVML_MEMORY_ERROR_TYPE_UNCORRECTED, self._nvml.NVML_VOLATILE_ECC
        errors = self._call_nvml("nvmlDeviceGetTotalEccErrors", handle, kind, counter_type)
        return None if errors is None else int(errors)

    def _detect_device_fault(self, handle: Any) -> str:
        if action := self._read_nvml_field(handle, RECOVERY_ACTION):
            return f"recovery: the driver requires {RECOVERY_DESCRIPTIONS.get(action, f'recovery action {action}')}"
        rows = self._call_nvml("nvmlDeviceGetRemappedRows", handle)
        if rows and rows[3]:
            return "row remapping: remapping a memory row failed; the device needs repair"
        if self._call_nvml("nvmlDeviceGetRetiredPagesPendingStatus", handle):
            return "pages: memory pages are pending retirement; reset the device"
        if self._call_nvml("nvmlDeviceGetComputeMode", handle) == self._nvml.NVML_COMPUTEMODE_PROHIBITED:
            return PROHIBITED_MODE_FAULT
        return self._detect_temperature_fault(handle)

    def _detect_temperature_fault(self, handle: Any) -> str:
        """Return a fault message if the device is overheating, or an empty string otherwise."""
        threshold_type = self._nvml.NVML_TEMPERATURE_THRESHOLD_SHUTDOWN
        limit = self._call_nvml("nvmlDeviceGetTemperatureThreshold", handle, threshold_type)
        if limit:
            celsius = self._read_temperature_c(handle)
            if celsius is not None and celsius >= limit:
                return f"temperature: reached the {limit} C shutdown limit"
            return ""
        # Newer devices report their margin to the throttling temperature, and the margin at which they shut down.
        shutdown_margin = self._read_nvml_field(handle, SHUTDOWN_MARGIN)
        if shutdown_margin is None:
            return ""
        margin = self._call_nvml("nvmlDeviceGetMarginTemperature", handle)
        if margin is not None and margin <= shutdown_margin:
            return "temperature: reached the shutdown limit"
        return ""

    def _read_temperature_c(self, handle: Any) -> int | None:
        value = self._call_nvml(
            "nvmlDeviceGetTemperatureV nvmlDeviceGetTemperature", handle, self._nvml.NVML_TEMPERATURE_GPU
        )
        return None if value is None else int(value)

    def _read_nvml_field(self, handle: Any, field_id: int) -> int | None:
        """Return the integer NVML field with this ID, or None if it is unavailable."""
        values = self._call_nvml("nvmlDeviceGetFieldValues", handle, [field_id])
        return int(values[0].value.siVal) if values and values[0].nvmlReturn == self._nvml.NVML_SUCCESS else None

    def _subscribe_to_events(self, handle: Any, uuid: str) -> None:
        """Subscribe to a device's critical events, once per NVML session."""
        if uuid not in self._events and (events := self._call_nvml("nvmlEventSetCreate")) is not None:
            self._events[uuid] = events
            self._call_nvml("nvmlDeviceRegisterEvents", handle, self._nvml.nvmlEventTypeXidCriticalError, events)

    def _read_xid_events(self) -> tuple[tuple[str, int], ...]:
        xids = []
        for uuid, events in self._events.items():
            for _ in range(64):
                event = self._call_nvml("nvmlEventSetWait_v2", events, 0)
                if event is None:
                    break
                xids.append((uuid, int(event.eventData)))
        return tuple(xids)

    def _call_nvml(self, functions: str, *arguments: Any) -> Any:
        """Try equivalent NVML functions in order and return the first result, or None if all of them fail.

        `functions` holds space-separated alternatives, because NVML releases remove functions. If none of them exists,
        a warning is logged once.
        """
        exists = False
        for name in functions.split():
            call = getattr(self._nvml, name, None)
            try:
                if call is not None:
                    return call(*arguments)
            except self._nvml.NVMLError as error:
                exists |= error.value not in MISSING_FUNCTION_ERRORS
        if not exists and functions not in self._missing:
            self._missing.add(functions)
            names = " or ".join(functions.split())
            log.warning(
                "event=nvml_function_missing function=%s detail=%s", names, "this GPU information is unavailable"
            )
        return None


class GpuScannerWithTimeout:
    """Runs another scanner with a timeout, because a driver can hang for hours.

    While the driver hangs, or if a scan fails, all GPUs from the last scan are reported as faulty.
    """

    def __init__(self, scanner: GpuScanner, within_s: float = SCAN_TIMEOUT_S) -> None:
        self._scanner = scanner
        self._timeout_s = within_s
        #: Receives the result of the scan in progress. None if no scan is running.
        self._result_queue: Queue[GpuScanResult] | None = None
        self._timed_out = False
        self._last = GpuScanResult()

    def scan(self) -> GpuScanResult:
        """Scan all GPUs. On a timeout or error, return the GPUs from the last scan with a fault. Blocks."""
        if self._result_queue is None:
            self._result_queue = Queue()
            # Use a daemon thread, so that a call that hangs in the driver cannot prevent the process from exiting.
            Thread(
                target=self._scan_gpus_and_queue_result, args=(self._result_queue,), name="gpus", daemon=True
            ).start()
        try:
            scan = self._result_queue.get(
                timeout=None if self._timed_out else self._timeout_s, block=not self._timed_out
            )
        except Empty:
            self._timed_out = True
            return self._mark_last_scanned_gpus_faulty(HUNG_DRIVER_FAULT)
        self._result_queue, self._timed_out = None, False
        self._last = scan
        return scan

    def _scan_gpus_and_queue_result(self, results: Queue[GpuScanResult]) -> None:
        try:
            scan = self._scanner.scan()
        except Exception as error:  # No driver or pynvml error may disrupt CPU-only jobs.
            log.exception("event=gpu_scan_failed")
            scan = self._mark_last_scanned_gpus_faulty(f"driver: the scan failed: {error!r}"[:256])
        results.put(scan)

    def _mark_last_scanned_gpus_faulty(self, fault: str) -> GpuScanResult:
        """Return the GPUs from the last scan, all marked with `fault`."""
        gpus = tuple(replace(gpu, fault=fault) for gpu in self._last.gpus) or create_placeholder_gpu(fault)
        return GpuScanResult(gpus, {}, fault, self._last.driver, self._last.cuda)

    def close(self) -> None:
        if self._result_queue is None:  # Closing during a scan would also block on the driver.
            self._scanner.close()


def create_placeholder_gpu(fault: str) -> tuple[Gpu, ...]:
    """Return a faulty placeholder GPU, so that operators notice a machine whose driver lists no devices."""
    return (Gpu(uuid=PLACEHOLDER_UUID, fault=fault[:256]),)


def _decode_nvml_string(value: str | bytes) -> str:
    return value.decode("utf-8", "replace") if isinstance(value, bytes) else value


def _format_cuda_version(number: int) -> str:
    """Format an NVML CUDA version number, such as 12040 as `12.4`. Return an empty string for 0."""
    return f"{number // 1000}.{number % 1000 // 10}" if number else ""

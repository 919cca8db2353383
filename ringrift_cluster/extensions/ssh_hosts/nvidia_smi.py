"""Parses the output of nvidia-smi, from which the gateway learns the GPUs of an SSH host."""

from __future__ import annotations

from collections.abc import Iterable

from executors.machine.gpu.nvml import (
    PROHIBITED_MODE_FAULT,
    UNKNOWN_MEMORY_BYTES,
    GpuReading,
    GpuScanResult,
    create_placeholder_gpu,
)
from statemachine.types import Gpu, is_valid_id

#: Memory values that nvidia-smi prints for a GPU that shares system memory.
SHARED_MEMORY_VALUES = ("[N/A]", "[Not Supported]")
#: Value that nvidia-smi prints if the user lacks permission to read it.
NO_PERMISSION_VALUE = "[Insufficient Permissions]"
#: Output of nvidia-smi on a machine that has the driver but no GPU.
NO_DEVICES_OUTPUT = "No devices were found"


def parse_nvidia_smi(text: str, machine_bytes: int, known: Iterable[Gpu] = ()) -> GpuScanResult:
    """Parse the output of nvidia-smi, which has one GPU per line. Other lines are ignored.

    `machine_bytes` is the host's system memory, which some GPUs share. GPUs in `known` that are missing from the output
    are reported as lost.
    """
    gpus, readings, driver = [], {}, ""
    for line in text.splitlines():
        uuid, *rest = [field.strip() for field in line.split(",")]
        if len(rest) not in (6, 7) or not uuid or not is_valid_id(uuid):
            continue
        name, total, used, busy, temperature, driver, *compute_mode = rest
        dedicated_bytes = _parse_int_or_zero(total) << 20
        fault = ""
        if not dedicated_bytes and total not in (*SHARED_MEMORY_VALUES, NO_PERMISSION_VALUE):
            fault = f"lost: {total.strip('[]') or 'no memory'}"
        elif compute_mode == ["Prohibited"]:
            fault = PROHIBITED_MODE_FAULT
        total_bytes = dedicated_bytes or (machine_bytes if total in SHARED_MEMORY_VALUES else UNKNOWN_MEMORY_BYTES)
        gpus.append(Gpu(uuid=uuid, name=name[:256], memory_bytes=total_bytes, fault=fault[:256]))
        if not fault:
            utilization = int(busy) if busy.isdecimal() else None  # [N/A] must not count as idle
            readings[uuid] = GpuReading(
                _parse_int_or_zero(used) << 20,
                total_bytes,
                utilization,
                _parse_int_or_zero(temperature),
                single_process=compute_mode == ["Exclusive_Process"],
            )
    listed_uuids = {gpu.uuid for gpu in gpus}
    first_line = next(iter(text.strip().splitlines()), "")
    reason = first_line if first_line and not listed_uuids else "nvidia-smi no longer lists this GPU"
    gpus += [
        Gpu(uuid=gpu.uuid, name=gpu.name, memory_bytes=gpu.memory_bytes, fault=f"lost: {reason}"[:256])
        for gpu in known
        if gpu.uuid not in listed_uuids
    ]
    if not gpus and first_line not in ("", NO_DEVICES_OUTPUT):
        gpus += create_placeholder_gpu(f"driver: {first_line}")
    absent_reason = ""
    if not listed_uuids:
        absent_reason = f"nvidia-smi shows no device: {first_line}" if first_line else "nvidia-smi shows no device"
    return GpuScanResult(tuple(gpus), readings, absent_reason, driver[:256])


def _parse_int_or_zero(text: str) -> int:
    return int(text) if text.isdecimal() else 0

"""Replaces the functions of `torch.cuda` that would call the driver."""

from __future__ import annotations

from contextlib import nullcontext
from types import SimpleNamespace
from typing import Any

import torch

from . import devices, transfers
from .graphs import CUDAGraph

Device = torch.device | str | int | None


def _find_gpu(device: Device) -> devices.Gpu:
    return devices.get_gpu(devices.parse_cuda_device(device))


def _get_properties(device: Device = None) -> SimpleNamespace:
    gpu = _find_gpu(device)
    major, minor = gpu.capability
    uuid = gpu.uuid.removeprefix("GPU-")
    return SimpleNamespace(name=gpu.name, major=major, minor=minor, total_memory=gpu.memory_bytes, uuid=uuid)


def _get_memory_info(device: Device = None) -> tuple[int, int]:
    gpu = _find_gpu(device)
    gpu.open_context()
    return gpu.free_bytes, gpu.memory_bytes


def _reset_peak_memory(device: Device = None) -> None:
    gpu = _find_gpu(device)
    gpu.peak_bytes = gpu.allocated_bytes


def _initialize() -> None:
    devices.get_gpu(0)


def _is_bfloat16_supported(including_emulation: bool = True) -> bool:
    return including_emulation or _find_gpu(None).capability >= (8, 0)


class _Autocast(torch.autocast):
    """The tensors of a simulated GPU are in host memory, where the CPU's rules of mixed precision apply."""

    def __init__(self, device_type: str, *args: Any, **options: Any) -> None:
        super().__init__("cpu", *args, **options)


def install_cuda_module() -> None:
    replacements = {
        "is_available": lambda: bool(devices.list_visible_gpus()),
        "device_count": lambda: len(devices.list_visible_gpus()),
        "init": _initialize,
        "current_device": devices.get_current_ordinal,
        "set_device": lambda device: devices.select_gpu(devices.parse_cuda_device(device)),
        "get_device_name": lambda device=None: _find_gpu(device).name,
        "get_device_capability": lambda device=None: _find_gpu(device).capability,
        "get_device_properties": _get_properties,
        "get_arch_list": lambda: ["sm_75", "sm_80", "sm_86", "sm_90", "sm_100", "sm_120"],
        "is_bf16_supported": _is_bfloat16_supported,
        "is_current_stream_capturing": lambda: CUDAGraph.capturing is not None,
        "mem_get_info": _get_memory_info,
        "memory_allocated": lambda device=None: _find_gpu(device).allocated_bytes,
        "memory_reserved": lambda device=None: _find_gpu(device).allocated_bytes,
        "max_memory_allocated": lambda device=None: _find_gpu(device).peak_bytes,
        "max_memory_reserved": lambda device=None: _find_gpu(device).peak_bytes,
        "reset_peak_memory_stats": _reset_peak_memory,
        "synchronize": lambda device=None: transfers.wait_for_device(),
        "empty_cache": lambda: None,
        "Event": transfers.Event,
        "CUDAGraph": CUDAGraph,
        "Stream": object,
        "stream": nullcontext,
    }
    for name, replacement in replacements.items():
        setattr(torch.cuda, name, replacement)
    torch.autocast = _Autocast
    torch.backends.cuda.is_built = lambda: True
    torch.version.cuda = "13.0"

"""Recognizes known errors in a failed program's output, and supplies their error class and advice. No I/O."""

from __future__ import annotations

import re
from typing import NamedTuple

from executors.jobs.error_summary import PEER_ERROR
from executors.machine.gpu.errors import INCOMPATIBLE_GPU
from executors.results import machine_errors
from statemachine.work.shared_memory import SHARED_MEMORY

#: Advice for out-of-memory failures. It follows the program's output, because lists show only the start of an error.
OUT_OF_MEMORY_ADVICE = (
    "Reduce memory use, for example with a smaller batch size, or declare the requirement in `needs` (`ram_bytes`, or "
    "`vram_bytes` for GPU memory) so that the job starts only where that much memory is free."
)

PACKAGE_CONFLICT_ADVICE = (
    "If the job's Python environment has, or had, both ringrift-cluster and another distribution with a package named "
    "`statemachine` or `executors`, such as python-statemachine, they have overwritten each other's files. Create the "
    "environment again with only one of them."
)

_PACKAGE_CONFLICT = re.compile(
    r"^(?:ImportError: cannot import .* from '(?:statemachine|executors)[.']"
    r"|.*No module named '?(?:statemachine|executors)\.)",
    re.MULTILINE,
)
_OOM = re.compile(
    r"OutOfMemoryError|MemoryError\b|can't allocate memory|Cannot allocate memory|bad_alloc"
    r"|(?i:\b(?:CUDA|HIP|GPU|RESOURCE_EXHAUSTED)\b[^\n]{0,80}?\bout of memory)"
    r"|cudaErrorMemoryAllocation|CUDA_ERROR_OUT_OF_MEMORY|\bCU[A-Z]+_(?:STATUS_)?ALLOC_FAILED"
    r"|memory allocation of \d+ bytes failed|JavaScript heap out of memory"  # Rust, Node.js
)
#: Errors that NVIDIA documents as faults of the device or its link. They take precedence over other CUDA errors.
_DEVICE = re.compile(
    r"uncorrectable (?:ECC|NVLink) error|cudaError(?:ECC|Nvlink)Uncorrectable|CUDA_ERROR_(?:ECC|NVLINK)_UNCORRECTABLE"
    r"|GPU is lost|fallen off the bus"
)
#: Errors that NVIDIA documents as bugs in the CUDA kernel or API call, which would occur on any device. The pattern
#: requires "triggered" after "device-side assert", because PyTorch mentions such asserts after every CUDA error.
_MISUSE = re.compile(
    r"device-side assert triggered|an illegal memory access was encountered|an illegal instruction was encountered"
    r"|misaligned address|unspecified launch failure|the launch timed out and was terminated|hardware stack error"
    r"|invalid program counter|operation not supported on global/shared address space"
    r"|too many (?:resources requested for|blocks in cooperative) launch"
    r"|CUDA error: (?:invalid|operation not (?:supported|permitted))"
    r"|cudaError(?:Assert|Illegal(?:Address|Instruction)|MisalignedAddress|Launch(?:Failure|Timeout|OutOfResources)"
    r"|HardwareStackError|Invalid\w+)\b"
    r"|CUDA_ERROR_(?:ASSERT|ILLEGAL_(?:ADDRESS|INSTRUCTION)|MISALIGNED_ADDRESS|LAUNCH_(?:FAILED|TIMEOUT|OUT_OF_RESOURCES)"
    r"|HARDWARE_STACK_ERROR|INVALID_\w+)\b"
    r"|\bCU[A-Z]+_STATUS_(?:INVALID_VALUE|BAD_PARAM\w*|NOT_SUPPORTED\w*)"
)
_CUDA = re.compile(
    r"CUDA (?:error|driver)|(?i:CUDA failure)|cudaError[A-Z]|CUDA_ERROR_|cuDNN error|\bCU[A-Z]+_STATUS_|NCCL error"
    r"|no CUDA-capable device"
)


class Cause(NamedTuple):
    error_class: str
    advice: str = ""
    recurring_class: str = ""


def may_be_gpu_fault(error_class: str, error: str) -> bool:
    """Return whether the GPU may have caused a failure. On a faulty GPU, correct code can raise CUDA usage errors."""
    if not _DEVICE.search(error) and (machine_errors.BUSY_GPU_ERROR.search(error) or PEER_ERROR.search(error)):
        return False
    return error_class == "cuda" or (error_class == "user" and _MISUSE.search(error) is not None)


def find_cause(last_output: str) -> Cause:
    """Return why a program failed on its own, based on its last lines of output."""
    if machine_errors.reports_exhausted_shared_memory(last_output):
        return Cause(SHARED_MEMORY, machine_errors.SHARED_MEMORY_ADVICE)
    if _OOM.search(last_output):
        return Cause("oom", OUT_OF_MEMORY_ADVICE)
    if _DEVICE.search(last_output):
        return Cause("cuda")
    if machine_errors.BUSY_GPU_ERROR.search(last_output):
        return Cause("infrastructure", machine_errors.BUSY_GPU_ADVICE, recurring_class="cuda")
    if INCOMPATIBLE_GPU.search(last_output):
        return Cause("cuda")
    if _MISUSE.search(last_output):
        return Cause("user")
    if _CUDA.search(last_output):
        return Cause("cuda")
    if machine_errors.STORAGE_ERROR.search(last_output):
        return Cause("infrastructure", recurring_class="storage")
    if _PACKAGE_CONFLICT.search(last_output):
        return Cause("user", PACKAGE_CONFLICT_ADVICE)
    return Cause("user")

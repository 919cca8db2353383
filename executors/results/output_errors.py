"""Recognizes known errors in a failed program's output, and supplies their error class and advice. No I/O."""

from __future__ import annotations

import re
from collections.abc import Collection
from dataclasses import replace
from typing import NamedTuple

from executors.jobs.error_summary import PEER_ERROR
from executors.machine.gpu.errors import INCOMPATIBLE_GPU
from executors.results.outcome import MAX_ERROR_CHARS, Failure
from statemachine.types import Needs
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

#: The messages of PyTorch, its DataLoader, NCCL and Python. Recent versions of NCCL append the reason after a comma.
_SHARED_MEMORY_ERROR = re.compile(
    r"(?:</torch_\w+>|/dev/shm\b|shared memory)[^\n]{0,200}No space left on device|No space left on device: ./dev/shm/"
    r"|unable to (?:write to|resize) file </torch_\w+>"
    r"|DataLoader worker \(pid \d+\) is killed by signal: Bus error|Unexpected bus error encountered in worker"
    r"|failed to extend /dev/shm/nccl|NCCL WARN Call to posix_fallocate failed : No space left on device"
    r"|Error while creating shared memory segment \S{0,80}nccl\S{0,80} \(size \d+\)(?!, error)"
)
SHARED_MEMORY_SUMMARY = "the program ran out of shared memory (/dev/shm)"
SHARED_MEMORY_ADVICE = (
    "Give the node more shared memory: `--shm-size` for Docker, `shm_size` for Compose, or an emptyDir with "
    "`medium: Memory` at /dev/shm for Kubernetes. Alternatively, use smaller batches or fewer DataLoader workers."
)

#: Another process holds a GPU whose compute mode is exclusive, or the mode is prohibited. The GPU is not faulty.
BUSY_GPU_ERROR = re.compile(
    r"CUDA-capable devices?(?:\(s\))? (?:is/are|are|is) busy or unavailable|cudaErrorDevicesUnavailable"
    r"|CUDA_ERROR_DEVICE_UNAVAILABLE|exclusive-thread device already in use|cudaErrorDeviceAlreadyInUse"
)
BUSY_GPU_ADVICE = (
    "The GPU accepts no further process. `nvidia-smi` shows its compute mode and the process that holds it; end that "
    "process, or allow sharing with `nvidia-smi --compute-mode=DEFAULT`."
)

STORAGE_ERROR = re.compile(r"No space left on device|Input/output error|Stale file handle|Disk quota exceeded")

_NO_VISIBLE_GPU = re.compile(
    # PyTorch
    r"Error: (?:No CUDA GPUs are available|Found no NVIDIA driver|Torch not compiled with CUDA enabled)"
    r"|Attempting to deserialize object on a CUDA device|ProcessGroupNCCL is only supported with GPUs"
    # CUDA itself, and the built-in programs
    r"|no CUDA-capable device is detected|cudaErrorNoDevice|CUDA_ERROR_NO_DEVICE|There is no CUDA device"
)


class Cause(NamedTuple):
    error_class: str
    advice: str = ""
    recurring_class: str = ""


def may_be_gpu_fault(error_class: str, error: str) -> bool:
    """Return whether the GPU may have caused a failure. On a faulty GPU, correct code can raise CUDA usage errors."""
    if not _DEVICE.search(error) and (BUSY_GPU_ERROR.search(error) or PEER_ERROR.search(error)):
        return False
    return error_class == "cuda" or (error_class == "user" and _MISUSE.search(error) is not None)


def reports_exhausted_shared_memory(output: str) -> bool:
    """Return whether a program has run out of shared memory. After a mere warning, the program has continued."""
    return any(_SHARED_MEMORY_ERROR.search(line) and "warning" not in line.lower() for line in output.splitlines())


def find_cause(last_output: str) -> Cause:
    """Return why a program failed on its own, based on its last lines of output."""
    if reports_exhausted_shared_memory(last_output):
        return Cause(SHARED_MEMORY, SHARED_MEMORY_ADVICE)
    if _OOM.search(last_output):
        return Cause("oom", OUT_OF_MEMORY_ADVICE)
    if _DEVICE.search(last_output):
        return Cause("cuda")
    if BUSY_GPU_ERROR.search(last_output):
        return Cause("infrastructure", BUSY_GPU_ADVICE, recurring_class="cuda")
    if INCOMPATIBLE_GPU.search(last_output):
        return Cause("cuda")
    if _MISUSE.search(last_output):
        return Cause("user")
    if _CUDA.search(last_output):
        return Cause("cuda")
    if STORAGE_ERROR.search(last_output):
        return Cause("infrastructure", recurring_class="storage")
    if _PACKAGE_CONFLICT.search(last_output):
        return Cause("user", PACKAGE_CONFLICT_ADVICE)
    return Cause("user")


def explain_missing_gpu(failure: Failure, needs: Needs, gpus: Collection[str]) -> Failure:
    """Return the failure, with a last line of advice if the program looked for a GPU and `gpus` is empty."""
    if gpus or not _NO_VISIBLE_GPU.search(failure.error):
        return failure
    if needs.gpus:
        advice = "the program needs a GPU, but ran without one"
    else:
        advice = (
            "the program was given no GPU, because its requirements include none; add `needs = { gpus = 1 }` to its "
            "stage in ringrift.toml and run `ringrift-node projects add DIR --gpus`, or set `needs.gpus` in its "
            "template"
        )
    return replace(failure, error=f"{failure.error[: MAX_ERROR_CHARS - len(advice) - 1]}\n{advice}")

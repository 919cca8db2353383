"""Selects the device (CPU or GPU) on which a built-in workload runs.

A job that was allocated a GPU must use it or fail. Falling back to the CPU would leave the GPU reserved while the job
runs about 100 times slower.
"""

from __future__ import annotations

import ctypes
import os
import sys
import warnings
from dataclasses import dataclass

from executors.machine.gpu.errors import UNUSABLE_GPU
from executors.workloads.contract import WorkloadError

#: Values of CUDA_VISIBLE_DEVICES that users and Slurm set to hide all GPUs.
NO_GPUS = frozenset({"", "-1", "none", "nodevfiles"})


class UnusableGpuError(WorkloadError):
    """The installed build of torch cannot use the GPU."""


@dataclass(frozen=True, slots=True)
class Device:
    """`kind` is torch's name for the device; `name` is the value of the job's `device` metric."""

    kind: str
    name: str


CPU = Device("cpu", "cpu")


def select(requested: str) -> Device:
    """Return the device for a value of ``--device``. Raises WorkloadError when a required GPU cannot be used.

    With ``auto`` a GPU is required when CUDA_VISIBLE_DEVICES names one, and optional when the variable is not set.
    """
    visible = os.environ.get("CUDA_VISIBLE_DEVICES")
    hidden = visible is not None and visible.strip().lower() in NO_GPUS
    if requested == "cpu" or (requested == "auto" and hidden):
        return CPU
    if hidden:
        raise WorkloadError(f"There is no CUDA device: CUDA_VISIBLE_DEVICES is {visible!r}; use --device cpu or auto.")
    required = requested == "cuda" or visible is not None
    if not required and not _has_gpu_driver():
        return CPU  # Avoid importing torch, which takes seconds.
    try:
        return _select_and_test_cuda_device()
    except UnusableGpuError as error:
        if required:
            raise
        print(f"Warning: {error} Continuing on the CPU.", file=sys.stderr)
        return CPU


def _has_gpu_driver() -> bool:
    try:
        ctypes.CDLL("libcuda.so.1")
    except OSError:
        return False
    return True


def _select_and_test_cuda_device() -> Device:
    """Return the GPU after running one kernel on it. Raises UnusableGpuError with the cause and the fix."""
    import torch

    build = f"torch {torch.__version__} in {sys.executable}"
    if not torch.backends.cuda.is_built():  # type: ignore[no-untyped-call]
        raise _build_unusable_gpu_error(
            f"{build} was built without CUDA",
            "Install a CUDA build of torch that matches the CUDA version shown by nvidia-smi",
        )
    build += f" (CUDA {torch.version.cuda})"
    # torch reports the cause, such as a driver that is too old, only as a warning.
    with warnings.catch_warnings(record=True) as caught:
        warnings.simplefilter("always")
        available = torch.cuda.is_available()
    if not available:
        cause = f" ({_extract_first_line(caught[-1].message)})" if caught else ""
        raise _build_unusable_gpu_error(
            f"{build} finds no CUDA device{cause}",
            "If nvidia-smi shows an older CUDA version, install torch for that version or update the driver",
        )
    name = torch.cuda.get_device_name()
    try:
        torch.ones(1, device="cuda").add(1).item()
    except RuntimeError as error:
        if "no kernel image" not in str(error):
            raise  # Memory and device errors are classified separately.
        major, minor = torch.cuda.get_device_capability()
        raise _build_unusable_gpu_error(
            f"{build} has no kernels for the {name}, compute capability {major}.{minor}",
            "Install a build of torch that supports this GPU",
        ) from error
    return Device("cuda", f"cuda ({name})")


def _build_unusable_gpu_error(cause: str, fix: str) -> UnusableGpuError:
    return UnusableGpuError(f"{UNUSABLE_GPU}: {cause}. {fix}, or run without a GPU.")


def _extract_first_line(message: object) -> str:
    return str(message).partition("\n")[0][:160]

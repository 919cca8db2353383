"""Selects the device (CPU or GPU) on which a built-in workload runs.

A job that was allocated a GPU must use it or fail. Falling back to the CPU would leave the GPU reserved while the job
runs about 100 times slower.
"""

from __future__ import annotations

import ctypes
import os
import sys
from dataclasses import dataclass

from executors.machine.gpu.errors import UNUSABLE_GPU
from executors.machine.torch_probe import is_build_error, is_busy_error, probe_torch_in_process
from executors.workloads.contract import WorkloadError

#: Values of CUDA_VISIBLE_DEVICES that users and Slurm set to hide all GPUs.
NO_GPUS = frozenset({"", "-1", "none", "nodevfiles"})
MAX_FAILURE_CHARS = 200
_INSTALL_SUITABLE_BUILD = "Install the build of torch that `ringrift-node doctor` names"


class UnusableGpuError(WorkloadError):
    """The installed build of torch cannot use the GPU."""


@dataclass(frozen=True, slots=True)
class Device:
    """`kind` is torch's name for the device; `name` is the value of the job's `device` metric."""

    kind: str
    name: str

    def build_metrics(self) -> dict[str, str]:
        """Return the metrics that say where and how a job has computed."""
        if self.kind == "cpu":
            return {"device": self.name}
        return {"device": self.name, "cuda_graphs": f"off ({graph_failures[0]})" if graph_failures else "on"}


CPU = Device("cpu", "cpu")
#: Why this process has stopped capturing CUDA graphs. A failed capture can leave torch unable to start another.
graph_failures: list[str] = []


def record_graph_failure(error: BaseException) -> None:
    # The end of a failed capture raises a second error, which does not name the cause.
    first_line = str(error.__context__ or error).strip().partition("\n")[0]
    graph_failures.append(first_line[:MAX_FAILURE_CHARS])
    print(f"Warning: continuing on the GPU without CUDA graphs, which is slower: {first_line}", file=sys.stderr)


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
    """Return the GPU after running a convolution on it. Raises UnusableGpuError with the cause and the fix."""
    probe = probe_torch_in_process()
    error = probe.get("error", "")
    if probe.get("computed"):
        return Device("cuda", f"cuda ({probe['name']})")
    if "version" not in probe:
        raise _build_unusable_gpu_error(f"{sys.executable} cannot import torch ({error})", _INSTALL_SUITABLE_BUILD)
    build = f"torch {probe['version']} in {sys.executable}"
    if not probe["cuda"]:
        raise _build_unusable_gpu_error(
            f"{build} was built without CUDA",
            "Install a CUDA build of torch that matches the CUDA version shown by nvidia-smi",
        )
    build += f" (CUDA {probe['cuda']})"
    if "name" not in probe and not is_busy_error(error):
        raise _build_unusable_gpu_error(
            f"{build} finds no CUDA device ({error})",
            "If nvidia-smi shows an older CUDA version, install torch for that version or update the driver",
        )
    if not is_build_error(error):
        raise RuntimeError(error)  # Memory and device errors are classified separately.
    major, minor = probe["capability"]
    raise _build_unusable_gpu_error(
        f"{build} fails on the {probe['name']}, compute capability {major}.{minor} ({error})", _INSTALL_SUITABLE_BUILD
    )


def _build_unusable_gpu_error(cause: str, fix: str) -> UnusableGpuError:
    return UnusableGpuError(f"{UNUSABLE_GPU}: {cause}. {fix}, or run without a GPU.")

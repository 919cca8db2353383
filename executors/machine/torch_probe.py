"""The test of torch on a GPU, which the installer, `doctor` and the built-in programs share.

The test is a text, because it also runs in interpreters without this package, including Python 3.8 on SSH hosts. This
module uses only the standard library, because the installer runs before any package is installed.
"""

from __future__ import annotations

from typing import Any

#: A script that runs a convolution forward and backward on the current GPU, which loads all of cuDNN's libraries. It
#: prints the fields of the doctor's `TorchProbeResult` as JSON.
TORCH_PROBE = """
import contextlib, importlib.metadata, importlib.util, json, os, sys
python = sys.executable
# A job's layer is temporary, so a repair must install into the environment below it.
base = os.path.join(sys.prefix, "base")
if os.path.islink(base):
    python = os.path.join(os.readlink(base), "bin", os.path.basename(python))
result = {"python": python, "installed": importlib.util.find_spec("torch") is not None}
try:
    import torch
    result.update(version=str(torch.__version__), cuda=torch.version.cuda or "")
    if torch.version.cuda:
        torch.cuda.init()
        result.update(name=torch.cuda.get_device_name(), capability=torch.cuda.get_device_capability())
        with torch.enable_grad():
            boards = torch.ones(2, 8, 4, 4, device="cuda", requires_grad=True)
            kernel = torch.ones(8, 8, 3, 3, device="cuda", requires_grad=True)
            total = torch.conv2d(boards, kernel).sum()
            total.backward()
        # Each sum counts the 4608 products. Some algorithms of cuDNN are not exact.
        if all(abs(value.sum().item() - 4608) < 50 for value in (total, boards.grad, kernel.grad)):
            result["computed"] = True
        else:
            result["error"] = "a convolution gave a wrong result"
except Exception as error:
    result["error"] = (str(error).strip() or type(error).__name__).splitlines()[0][:300]
if __name__ == "__main__":
    with contextlib.suppress(Exception):
        requirements = importlib.metadata.requires("torch")
        result["nvidia_requirements"] = [line.partition(";")[0] for line in requirements if line.startswith("nvidia-")]
    print(json.dumps(result))
"""
#: Error fragments that indicate a working GPU that other processes are fully using.
_BUSY_ERRORS = ("out of memory", "busy or unavailable", "ALLOC_FAILED")
#: The error fragment of a cuDNN that has loaded a part of the machine's own, incompatible cuDNN.
MIXED_CUDNN_ERROR = "CUDNN_STATUS_SUBLIBRARY"
#: Error fragments that indicate that a different build of torch is needed.
_BUILD_ERRORS = ("no kernel image", "too old", "driver version is insufficient", "ARCH_MISMATCH", MIXED_CUDNN_ERROR)


def probe_torch_in_process() -> dict[str, Any]:
    """Import torch into this process, and return the result of the test."""
    variables: dict[str, Any] = {"__name__": __name__}
    exec(TORCH_PROBE, variables)  # noqa: S102
    result: dict[str, Any] = variables["result"]
    return result


def is_busy_error(error: str) -> bool:
    return any(phrase in error for phrase in _BUSY_ERRORS)


def is_build_error(error: str) -> bool:
    return any(phrase in error for phrase in _BUILD_ERRORS)

"""The source of a module `torch` with just enough functions for the GPU probe."""

from __future__ import annotations

_SOURCE = """
import contextlib, os
from types import SimpleNamespace as Namespace
def step(name):
    if name == os.environ.get("TORCH_FAILING_STEP", {failing!r}):
        raise RuntimeError(os.environ.get("TORCH_ERROR", {error!r}))
class Tensor:
    grad = property(lambda self: self)
    def sum(self):
        return self
    def item(self):
        return 0.0 if {failing!r} == "result" else 4608.0
    def backward(self):
        step("backward")
step("import")
if {failing!r} == "crash":
    os.abort()
__version__, version = "2.13.0", Namespace(cuda={cuda!r})
cuda = Namespace(init=lambda: step("init"), get_device_name=lambda: "T4", get_device_capability=lambda: {capability!r})
enable_grad = contextlib.nullcontext
ones = lambda *shape, device, requires_grad: Tensor()
conv2d = lambda boards, kernel: step("compute") or Tensor()
"""


def build_fake_torch(
    cuda: str | None = "13.0", capability: tuple[int, int] = (7, 5), failing: str = "", error: str = ""
) -> str:
    """`failing` names the step that raises `error`. TORCH_FAILING_STEP and TORCH_ERROR override both at run time."""
    return _SOURCE.format(cuda=cuda, capability=capability, failing=failing, error=error)

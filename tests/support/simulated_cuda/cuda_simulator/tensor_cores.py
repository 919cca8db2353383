"""Multiplies 16-bit operands as tensor cores do: the sums have 32 bits, and only the result is rounded.

torch's own 16-bit kernels are about a hundred times slower on processors that lack instructions for them.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

import torch
from torch._ops import OpOverload
from torch.utils._python_dispatch import TorchDispatchMode
from torch.utils._pytree import tree_map_only

PRODUCTS = {"convolution", "convolution_backward", "conv1d", "conv2d", "mm", "bmm", "addmm", "baddbmm", "linear"}


def call_operator(operator: OpOverload, args: Sequence[Any], kwargs: Mapping[str, Any]) -> Any:
    if operator.overloadpacket.__name__ not in PRODUCTS or args[0].dtype not in (torch.bfloat16, torch.float16):
        return operator(*args, **kwargs)
    precision = args[0].dtype

    def widen_operand(tensor: torch.Tensor) -> torch.Tensor:
        if tensor.dtype is not precision:
            raise RuntimeError(f"{operator} got operands of the types {precision} and {tensor.dtype}")
        return tensor.float()

    with torch.autocast("cpu", enabled=False):
        result = operator(*tree_map_only(torch.Tensor, widen_operand, args), **kwargs)
    return tree_map_only(torch.Tensor, lambda tensor: tensor.to(precision), result)


class TensorCoreMode(TorchDispatchMode):
    """Gives a process without a simulated GPU the same arithmetic. The export to ONNX fails in this mode."""

    @classmethod
    def _should_skip_dynamo(cls) -> bool:
        return False  # Skipping the compiler would import it, which takes seconds.

    def __torch_dispatch__(
        self, operator: OpOverload, types: object, args: Sequence[Any] = (), kwargs: Mapping[str, Any] | None = None
    ) -> Any:
        return call_operator(operator, args, kwargs or {})

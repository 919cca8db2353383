"""CUDA graphs: a capture records operators with their operands, and a replay repeats them on the same memory.

As on a real GPU, a capture has no effect, a replay runs no Python code, and the host cannot wait during a capture.
"""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any

import torch
from torch._ops import OpOverload
from torch.utils._python_dispatch import _disable_current_modes
from torch.utils._pytree import tree_leaves, tree_map_only

from . import devices
from .placement import get_storage
from .tensor_cores import call_operator


def list_tensors(value: object) -> list[torch.Tensor]:
    return [leaf for leaf in tree_leaves(value) if isinstance(leaf, torch.Tensor)]


@dataclass(frozen=True)
class _Launch:
    operator: OpOverload
    args: Sequence[Any]
    kwargs: Mapping[str, Any]
    results: Sequence[torch.Tensor]


class CUDAGraph:
    """Replaces `torch.cuda.CUDAGraph`."""

    #: The graph that is being captured.
    capturing: CUDAGraph | None = None

    def __init__(self) -> None:
        self._launches: list[_Launch] = []
        #: By the ID of each storage of the capture: the storage, and a copy if it existed before the capture.
        self._contents: dict[int, tuple[torch.UntypedStorage, torch.UntypedStorage | None]] = {}
        self._is_valid = True

    def pool(self) -> tuple[int, int]:
        return 0, 1

    def capture_begin(self, pool: object = None, capture_error_mode: str = "global") -> None:
        CUDAGraph.capturing = self

    def refuse_wait(self) -> None:
        self._is_valid = False
        raise devices.build_cuda_error("operation not permitted when stream is capturing")

    def record_operator(self, operator: OpOverload, args: Sequence[Any], kwargs: Mapping[str, Any]) -> Any:
        """Run an operator, only to learn the layout of its results."""
        operands = {id(storage): storage for storage in map(get_storage, list_tensors((args, kwargs)))}
        # Batch normalization changes its statistics without declaring that, so every operand is saved.
        self._contents |= {key: (data, data.clone()) for key, data in operands.items() if key not in self._contents}
        # An alias keeps its shape, even if a later operator changes that of the original.
        aliases = tree_map_only(torch.Tensor, torch.Tensor.detach, (args, kwargs))
        result = call_operator(operator, args, kwargs)
        results = [tensor.detach() for tensor in list_tensors(result)]
        created = {id(storage): storage for storage in map(get_storage, results) if id(storage) not in operands}
        self._contents |= {key: (storage, None) for key, storage in created.items()}
        if created or (operator._schema.is_mutable and torch.Tag.inplace_view not in operator.tags):
            self._launches.append(_Launch(operator, *aliases, results if created else []))
        return result

    def capture_end(self) -> None:
        CUDAGraph.capturing = None
        with _disable_current_modes(), torch.inference_mode():
            for storage, earlier_content in self._contents.values():
                if earlier_content is not None:
                    storage.copy_(earlier_content)
            for tensor in (tensor for launch in self._launches for tensor in launch.results):
                if tensor.is_floating_point():
                    tensor.fill_(math.nan)
        self._contents.clear()
        if not self._is_valid:
            raise devices.build_cuda_error("operation failed due to a previous error during capture")

    def replay(self) -> None:
        devices.counters["replays"] += 1
        earlier_operators = devices.counters["operators"]
        with torch._C.DisableTorchFunction(), torch.inference_mode(), torch.autocast("cpu", enabled=False):
            for launch in self._launches:
                results = list_tensors(launch.operator(*launch.args, **launch.kwargs))
                for target, result in zip(launch.results, results, strict=False):
                    target.copy_(result)
        devices.counters["replayed_operators"] += devices.counters["operators"] - earlier_operators

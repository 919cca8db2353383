"""Runs a function as a CUDA graph, which launches all of its kernels with one call.

The networks are so small that the host takes longer to launch their operators one by one than a GPU takes to run them.
A captured function must have fixed shapes and must never wait for the device. The graph also keeps every Python number
that the function has used, so a value that changes between calls must be a tensor.
"""

from __future__ import annotations

import gc
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass

import torch
from torch import Tensor

from executors.workloads import devices

#: The largest relative distance between a replay and the direct computation. Both run the same kernels, but some
#: kernels add in a varying order, and the optimizer amplifies that difference.
TOLERANCE = 0.05


class ReplayMismatchError(Exception):
    """A graph computes other values than the function from which it was captured."""


@dataclass(frozen=True, slots=True)
class _Graph:
    graph: torch.cuda.CUDAGraph
    inputs: Sequence[Tensor]
    output: Tensor

    def replay(self, inputs: Sequence[Tensor]) -> Tensor:
        for graph_input, tensor in zip(self.inputs, inputs, strict=True):
            graph_input.copy_(tensor)
        self.graph.replay()
        return self.output


class GraphedFunction:
    """A function of tensors that runs on a GPU as one graph for each shape of its inputs, and directly on a CPU.

    `state` names the groups of tensors that the function changes in place. If a graph cannot be captured or computes
    other values than the function, the process continues without further graphs.
    """

    def __init__(
        self, function: Callable[..., Tensor], device: torch.device, state: Mapping[str, Sequence[Tensor]] | None = None
    ) -> None:
        self._function = function
        self._state = state or {}
        self._stream = torch.cuda.Stream() if device.type == "cuda" else None  # type: ignore[no-untyped-call]
        self._graphs: dict[tuple[torch.Size, ...], _Graph] = {}

    def __call__(self, *inputs: Tensor) -> Tensor:
        """Return the function's result, which the next call may overwrite."""
        shapes = tuple(tensor.shape for tensor in inputs)
        if shapes not in self._graphs and self._stream and not devices.graph_failures:
            try:
                with _use_stream_alone(self._stream):
                    self._graphs[shapes] = self._capture_and_check(inputs)
            except (RuntimeError, ReplayMismatchError) as error:
                # If the function itself is at fault, the direct call below raises the error again.
                devices.record_graph_failure(error)
                self._graphs.clear()  # The capture may have lacked memory, which the direct call needs too.
        graph = self._graphs.get(shapes)
        return graph.replay(inputs) if graph else self._function(*inputs)

    def _capture_and_check(self, inputs: Sequence[Tensor]) -> _Graph:
        """Return a graph whose first replay has matched the direct computation. The state does not change."""
        graph_inputs = [tensor.clone() for tensor in inputs]
        # The direct call also lets cuDNN and cuBLAS prepare their plans, which they cannot do during a capture.
        expected = self._record_effects(lambda: self._function(*graph_inputs))
        graph = self._capture(graph_inputs)
        for name, actual in self._record_effects(lambda: graph.replay(inputs)).items():
            difference, size = (float(torch.linalg.vector_norm(v)) for v in (actual - expected[name], expected[name]))
            if not difference <= TOLERANCE * size:
                raise ReplayMismatchError(f"the replay differs in its {name} by {difference:.3g} of {size:.3g}")
        return graph

    def _capture(self, inputs: Sequence[Tensor]) -> _Graph:
        """`torch.cuda.graph` would also free the pinned memory, which takes long to allocate again."""
        graph = torch.cuda.CUDAGraph()
        torch.cuda.empty_cache()  # A graph cannot use the memory that direct calls have left in the cache.
        # The graphs never run at the same time, so they share their memory.
        pool = next((earlier.graph.pool() for earlier in self._graphs.values()), None)
        # NCCL's watchdog thread calls CUDA, which would abort a capture in the default mode.
        graph.capture_begin(pool, capture_error_mode="thread_local")
        try:
            output = self._function(*inputs)
        finally:
            graph.capture_end()
        return _Graph(graph, inputs, output)

    def _record_effects(self, compute: Callable[[], Tensor]) -> dict[str, Tensor]:
        """Return a computation's result and its change of each group of the state, and undo those changes."""
        tensors = [tensor.detach() for group in self._state.values() for tensor in group]
        saved_tensors = [tensor.clone() for tensor in tensors]
        before = {name: _join_tensors(group) for name, group in self._state.items()}
        try:
            result = _join_tensors([compute()])
            return {"result": result} | {name: _join_tensors(self._state[name]) - before[name] for name in before}
        finally:
            for tensor, saved_tensor in zip(tensors, saved_tensors, strict=True):
                tensor.copy_(saved_tensor)


@contextmanager
def _use_stream_alone(stream: torch.cuda.Stream) -> Iterator[None]:
    """Run a block on another stream than the default one, which cannot be captured, and overlap it with no work."""
    torch.cuda.synchronize()
    gc.disable()  # Freeing an unused graph would abort a capture.
    try:
        with torch.cuda.stream(stream):
            yield
    finally:
        gc.enable()
        torch.cuda.synchronize()


def _join_tensors(tensors: Sequence[Tensor]) -> Tensor:
    return torch.cat([tensor.detach().flatten().float() for tensor in tensors])

"""Copies between devices, and the synchronization that an asynchronous copy to the host needs."""

from __future__ import annotations

import time
from typing import Any

import torch
from torch.utils._python_dispatch import _disable_current_modes

from .devices import counters
from .graphs import CUDAGraph
from .placement import get_ordinal, get_storage, place_tensor

#: The destinations of the `non_blocking` copies to the host for which the host has not yet waited.
unfinished_copies: list[torch.UntypedStorage] = []


def wait_for_device(finished_copies: list[torch.UntypedStorage] | None = None) -> None:
    """Finish the given copies, or all copies."""
    if CUDAGraph.capturing:
        CUDAGraph.capturing.refuse_wait()
    counters["host_waits"] += 1
    finished = {id(storage) for storage in (unfinished_copies if finished_copies is None else finished_copies)}
    unfinished_copies[:] = [storage for storage in unfinished_copies if id(storage) not in finished]


def require_copy_finished(tensor: torch.Tensor) -> None:
    storage = get_storage(tensor)
    if any(storage is unfinished for unfinished in unfinished_copies):
        # A real GPU raises no error here. The program would sometimes read stale memory.
        raise RuntimeError("simulated CUDA: the host read a non_blocking copy before it synchronized")


def is_pinned(tensor: torch.Tensor) -> bool:
    return getattr(get_storage(tensor), "is_simulated_pinned", False)


def mark_pinned(tensor: torch.Tensor) -> torch.Tensor:
    vars(get_storage(tensor))["is_simulated_pinned"] = True
    return tensor


class _Copy(torch.autograd.Function):
    @staticmethod
    def forward(context: Any, tensor: torch.Tensor, ordinal: int | None) -> torch.Tensor:
        context.source_ordinal = get_ordinal(tensor)
        # The operator mode would put the clone on the device of the original.
        with _disable_current_modes():
            clone = tensor.clone()
        return place_tensor(clone, ordinal)

    @staticmethod
    def backward(context: Any, gradient: torch.Tensor) -> tuple[torch.Tensor, None]:
        return _Copy.apply(gradient, context.source_ordinal), None


def move_tensor(tensor: torch.Tensor, ordinal: int | None, *, non_blocking: bool = False) -> torch.Tensor:
    """Return the tensor on a GPU, or on the host if `ordinal` is None."""
    source_ordinal = get_ordinal(tensor)
    if source_ordinal == ordinal:
        return tensor
    moved = _Copy.apply(tensor, ordinal)
    is_from_pageable_memory = source_ordinal is None and not is_pinned(tensor)
    if not non_blocking or is_from_pageable_memory:
        wait_for_device()
    elif ordinal is None:
        unfinished_copies.append(get_storage(moved))
    return moved


class Event:
    """Replaces `torch.cuda.Event`. Waiting for an event finishes only the copies that preceded it."""

    def __init__(self, enable_timing: bool = False, blocking: bool = False, interprocess: bool = False) -> None:
        self._earlier_copies: list[torch.UntypedStorage] = []
        self._recorded_s = 0.0

    def record(self, stream: object = None) -> None:
        self._earlier_copies = list(unfinished_copies)
        self._recorded_s = time.perf_counter()

    def synchronize(self) -> None:
        wait_for_device(self._earlier_copies)

    def elapsed_time(self, end_event: Event) -> float:
        return 1000 * (end_event._recorded_s - self._recorded_s)

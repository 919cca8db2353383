"""Runs the `nccl` backend over Gloo, and checks what NCCL requires."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import torch
import torch.distributed as dist

from . import devices
from .placement import get_ordinal

_init_process_group = dist.init_process_group


def install_nccl() -> None:
    dist.is_nccl_available = lambda: True
    dist.init_process_group = _join_group


def _join_group(backend: str | None = None, *args: Any, device_id: object = None, **options: Any) -> None:
    _init_process_group("gloo", *args, **options)
    if backend != "nccl":
        return
    uuids = [""] * dist.get_world_size()
    dist.all_gather_object(uuids, devices.get_gpu(devices.get_current_ordinal()).uuid)
    if len(set(uuids)) < len(uuids):
        raise dist.DistBackendError("NCCL error: invalid usage. Duplicate GPU detected")
    dist.all_reduce = _add_checks(dist.all_reduce)
    dist.broadcast = _add_checks(dist.broadcast)


def _add_checks(collective: Callable[..., Any]) -> Callable[..., Any]:
    def run_collective(tensor: torch.Tensor, *args: Any, **options: Any) -> Any:
        if get_ordinal(tensor) is None:
            raise RuntimeError("No backend type associated with device type cpu")
        if not torch.ops.aten.is_non_overlapping_and_dense(tensor):
            raise ValueError("Tensors must be non-overlapping and dense")
        devices.counters["collectives"] += 1
        return collective(tensor, *args, **options)

    return run_collective

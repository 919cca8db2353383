"""Batch normalization with the statistics of all processes of a group."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from typing import Any

import torch
import torch.distributed as dist
from torch import Tensor, nn


@contextmanager
def synchronize_batch_norms(network: nn.Module) -> Iterator[None]:
    norms = [module for module in network.modules() if isinstance(module, nn.BatchNorm2d)]
    for norm in norms:
        vars(norm)["forward"] = partial(_apply_synchronized_batch_norm, norm)
    try:
        yield
    finally:
        for norm in norms:
            del vars(norm)["forward"]


class _SumAcrossProcesses(torch.autograd.Function):
    """The sum of a tensor over all processes. Every process's loss depends on it, so its gradient is also a sum."""

    @staticmethod
    def forward(context: Any, tensor: Tensor) -> Tensor:
        total = tensor.clone(memory_format=torch.contiguous_format)
        dist.all_reduce(total)
        return total

    @staticmethod
    def backward(context: Any, *gradients: Tensor) -> Tensor:
        return _SumAcrossProcesses.forward(context, gradients[0])


def _apply_synchronized_batch_norm(norm: nn.BatchNorm2d, features: Tensor) -> Tensor:
    """Apply batch normalization with the statistics of all processes. torch's SyncBatchNorm does not run on CPUs."""
    features = features.float()  # In mixed precision, the statistics would be rounded to 8 bits.
    local_variance, local_mean = (value.double() for value in torch.var_mean(features, (0, 2, 3), correction=0))
    moments = torch.stack([torch.ones_like(local_mean), local_mean, local_variance + local_mean**2])
    local_count = features.numel() // features.shape[1]
    count, total, squares = _SumAcrossProcesses.apply(moments * local_count)
    mean = total / count
    variance = squares / count - mean**2
    assert norm.running_mean is not None
    assert norm.running_var is not None
    with torch.no_grad():
        norm.running_mean.lerp_(mean.float(), norm.momentum or 0.0)
        norm.running_var.lerp_((variance * count / (count - 1)).float(), norm.momentum or 0.0)
    scale = norm.weight * torch.rsqrt(variance + norm.eps).float()
    normalized: Tensor = (features - mean.float()[:, None, None]) * scale[:, None, None] + norm.bias[:, None, None]
    return normalized

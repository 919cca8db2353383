"""Inference with torch on a GPU, which computes one batch while the search prepares the next."""

from __future__ import annotations

import copy
from collections.abc import Callable

import numpy as np
import torch
from torch import nn
from torch.nn.utils.fusion import fuse_conv_bn_eval

from executors.workloads.contract import WorkloadError
from executors.workloads.games.base import Array
from executors.workloads.nn.layers import Convolution

#: Maximum number of board cells in one forward pass. With 128 channels, a feature map then takes 128 MiB.
CELLS_AT_A_TIME = 1 << 19
#: Batches are padded to a multiple of this size, because cuDNN builds a new execution plan for each input shape.
PADDING = 32


class DeviceNetwork:
    """A copy of a network for inference, implementing `AsyncNetwork`. Its weights are converted only once."""

    def __init__(self, net: nn.Module, device: torch.device, precision: torch.dtype) -> None:
        inference_net = copy.deepcopy(net).eval()
        for module in list(inference_net.modules()):
            for name, child in module.named_children():
                if isinstance(child, Convolution):
                    setattr(module, name, fuse_conv_bn_eval(child.convolution, child.norm))
        self.net = inference_net.to(device, precision, memory_format=torch.channels_last)  # type: ignore[call-overload]
        self._device = device
        self._precision = precision

    def __call__(self, observation: Array) -> tuple[Array, Array]:
        return self.submit(observation)()

    @torch.inference_mode()
    def submit(self, observation: Array) -> Callable[[], tuple[Array, Array]]:
        """Queue a batch on the device without waiting for it. The returned function waits for the outputs."""
        count, is_gpu = len(observation), self._device.type == "cuda"
        source = torch.from_numpy(observation)
        # Only a copy from pinned memory returns before the device has finished its earlier work.
        padded = torch.zeros((count + -count % PADDING, *source.shape[1:]), dtype=source.dtype, pin_memory=is_gpu)
        padded[:count] = source
        chunk = PADDING * max(1, CELLS_AT_A_TIME // (PADDING * source.shape[-2] * source.shape[-1]))
        outputs = [self.net(part) for part in torch.split(padded.to(self._device, non_blocking=True), chunk)]
        logits, log_scores = (
            torch.cat(parts)[:count].float().to("cpu", non_blocking=True) for parts in zip(*outputs, strict=True)
        )
        # A blocking event lets the process sleep instead of spinning on a core that another job could use.
        finished = torch.cuda.Event(blocking=True) if is_gpu else None  # type: ignore[no-untyped-call]
        if finished is not None:
            finished.record()

        def result() -> tuple[Array, Array]:
            if finished is not None:
                finished.synchronize()
            return self._require_finite(logits.numpy()), self._require_finite(log_scores.exp().numpy())

        return result

    def _require_finite(self, output: Array) -> Array:
        # A search would otherwise choose illegal moves, or finish a match with a meaningless result.
        if not np.isfinite(output).all():
            raise WorkloadError(
                f"The network computed NaN or infinite values on the GPU in {self._precision}. If `ringrift-node "
                "doctor --test-gpus` on this machine passes, the model exceeds the range of that type; train it again."
            )
        return output

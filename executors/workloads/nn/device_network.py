"""Inference with torch on a GPU, which computes one batch while the search prepares the next."""

from __future__ import annotations

import copy
from collections.abc import Callable

import numpy as np
import torch
from torch import Tensor, nn
from torch.nn import functional
from torch.nn.utils.fusion import fuse_conv_bn_eval

from executors.workloads.contract import WorkloadError
from executors.workloads.games.base import Array
from executors.workloads.nn.cuda_graphs import GraphedFunction
from executors.workloads.nn.layers import Convolution

#: Maximum number of board cells in one forward pass. With 128 channels, a feature map then takes 128 MiB.
CELLS_AT_A_TIME = 1 << 19
#: A smaller pass is hardly faster.
MIN_PASS_ROWS = 64
#: Tensor cores need a multiple of this many input channels.
CHANNEL_ALIGNMENT = 8


class FusedConvolution(nn.Module):
    """A `Convolution` for inference. On a GPU, its normalization, sum and ReLU run inside one kernel of cuDNN."""

    def __init__(self, layer: Convolution) -> None:
        super().__init__()
        folded = fuse_conv_bn_eval(layer.convolution, layer.norm)
        self._added_channels = -folded.in_channels % CHANNEL_ALIGNMENT
        self._padding = [size // 2 for size in folded.kernel_size]
        self.weight = nn.Parameter(self._align_channels(folded.weight.detach()))
        self.bias = folded.bias

    def _align_channels(self, tensor: Tensor) -> Tensor:
        return functional.pad(tensor, (0, 0, 0, 0, 0, self._added_channels)) if self._added_channels else tensor

    def forward(self, features: Tensor, addend: Tensor | None = None) -> Tensor:
        features, geometry = self._align_channels(features), ([1, 1], self._padding, [1, 1], 1)
        if not features.is_cuda:
            sums = functional.conv2d(features, self.weight, self.bias, *geometry)
            return (sums if addend is None else sums.add_(addend)).relu_()
        if addend is None:
            return torch.cudnn_convolution_relu(features, self.weight, self.bias, *geometry)
        addend = addend.expand(len(features), -1, *features.shape[2:]).contiguous(memory_format=torch.channels_last)
        return torch.cudnn_convolution_add_relu(features, self.weight, addend, 1, self.bias, *geometry)


def round_up_rows(count: int) -> int:
    """Return the size of the pass for a batch. Each size needs a graph, so there are at most two per doubling."""
    power = max(MIN_PASS_ROWS, 1 << (count - 1).bit_length())
    return power * 3 // 4 if 4 * MIN_PASS_ROWS < count <= power * 3 // 4 else power


class DeviceNetwork:
    """A copy of a network for inference, implementing `AsyncNetwork`. On a GPU, each pass is one CUDA graph."""

    def __init__(self, net: nn.Module, device: torch.device, precision: torch.dtype) -> None:
        inference_net = copy.deepcopy(net).eval()
        for module in list(inference_net.modules()):
            for name, child in module.named_children():
                if isinstance(child, Convolution):
                    setattr(module, name, FusedConvolution(child))
        self.net = inference_net.to(device, precision, memory_format=torch.channels_last)  # type: ignore[call-overload]
        self._device = device
        self._precision = precision
        self._run_pass = GraphedFunction(self._compute_outputs, device)
        self._actions = 0

    def __call__(self, observation: Array) -> tuple[Array, Array]:
        return self.submit(observation)()

    def _compute_outputs(self, observation: Tensor) -> Tensor:
        """Return the logits and the scores side by side, so that one copy brings both to the host."""
        logits, log_scores = self.net(observation)
        self._actions = logits.shape[1]
        return torch.cat([logits.float(), log_scores.float().exp()], 1)

    @torch.inference_mode()
    def submit(self, observation: Array) -> Callable[[], tuple[Array, Array]]:
        """Queue a batch on the device without waiting for it. The returned function waits for the outputs."""
        is_gpu = self._device.type == "cuda"
        most_rows = max(CELLS_AT_A_TIME // (observation.shape[-2] * observation.shape[-1]), MIN_PASS_ROWS)
        outputs = []
        for part in torch.split(torch.from_numpy(observation), most_rows):
            shape = min(round_up_rows(len(part)), most_rows), *part.shape[1:]
            # Only a copy from pinned memory returns before the device has finished its earlier work.
            padded = torch.empty(shape, dtype=part.dtype, pin_memory=is_gpu)
            padded.numpy()[: len(part)] = part.numpy()
            padded.numpy()[len(part) :] = 0
            output = self._run_pass(padded.to(self._device, non_blocking=True))
            outputs.append(output[: len(part)].to("cpu", non_blocking=True))
        # A blocking event lets the process sleep instead of spinning on a core that another job could use.
        finished = torch.cuda.Event(blocking=True) if is_gpu else None  # type: ignore[no-untyped-call]
        if finished is not None:
            finished.record()

        def result() -> tuple[Array, Array]:
            if finished is not None:
                finished.synchronize()
            rows = outputs[0].numpy() if len(outputs) == 1 else np.concatenate([part.numpy() for part in outputs])
            self._require_finite(rows)
            return rows[:, : self._actions], rows[:, self._actions :]

        return result

    def _require_finite(self, output: Array) -> None:
        # A search would otherwise choose illegal moves, or finish a match with a meaningless result.
        if not np.isfinite(output).all():
            raise WorkloadError(
                f"The network computed NaN or infinite values on the GPU in {self._precision}. If `ringrift-node "
                "doctor --test-gpus` on this machine passes, the model exceeds the range of that type; train it again."
            )

"""One optimizer step of the built-in trainer, in a process that trains alone or in a group.

Each process of a group prepares only its own part of a batch. With small parts, batch normalization uses the statistics
of the whole batch, so the updates equal those of one process, within rounding.

One collective sums all gradients and losses. `DistributedDataParallel` would add host time for each parameter, and
import torch's compiler. No CUDA graph contains a collective, so each process can do without graphs on its own.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import AbstractContextManager
from functools import cached_property
from typing import Any

import torch
import torch.distributed as dist
from torch import Tensor, nn

from executors.workloads._synchronized_norms import synchronize_batch_norms
from executors.workloads.contract import WorkloadError
from executors.workloads.nn import net
from executors.workloads.nn.cuda_graphs import GraphedFunction
from executors.workloads.nn.optimizer import Optimizer

GRADIENT_CLIP = 4.0
#: Parts of at least this many positions are normalized with their own statistics, which are accurate enough.
#: Synchronizing each layer takes two collectives, and so rules out a CUDA graph.
MIN_LOCALLY_NORMALIZED_ROWS = 256

#: Computes the mean losses of a network on the tensors of a batch, such as the policy loss and the value loss.
LossFunction = Callable[..., tuple[Tensor, ...]]


def use_training_precision(device: torch.device) -> AbstractContextManager[Any]:
    """Compute convolutions and matrix products in the device's precision for training. The weights stay in float32."""
    is_mixed = net.choose_training_precision(device) is torch.bfloat16
    # A graph must convert the weights in each replay, so their converted copies must not be cached.
    return torch.autocast("cuda" if device.type == "cuda" else "cpu", torch.bfloat16, is_mixed, cache_enabled=False)


class TrainingStep:
    """The step of a process that trains alone. On a GPU, the whole step is one CUDA graph."""

    def __init__(
        self, network: nn.Module, optimizer: Optimizer, function: LossFunction, loss_weights: Tensor, batch_rows: int
    ) -> None:
        self._network = network
        self._optimizer = optimizer
        self._function = function
        self._loss_weights = loss_weights
        self._device = loss_weights.device
        self.batch_rows = batch_rows
        #: The rows of each batch that this process prepares.
        self.own_rows = slice(None)
        self._parameters: list[Tensor] = list(network.parameters())
        norms = [module for module in network.modules() if isinstance(module, nn.BatchNorm2d)]
        self._statistics = {"statistics": [buffer for norm in norms for buffer in norm.buffers()]}
        self._trained_state = {"weights": self._parameters, **optimizer.group_state_tensors()}

    @cached_property
    def _run(self) -> GraphedFunction:
        return GraphedFunction(self._train, self._device, self._statistics | self._trained_state)

    def __call__(self, learning_rate: float, batch: tuple[Tensor, ...]) -> Tensor:
        """Train on this process's rows of a batch, and return the whole batch's unweighted losses."""
        return self._run(torch.full((), learning_rate, device=self._device), *batch).clone()

    def _train(self, learning_rate: Tensor, *batch: Tensor) -> Tensor:
        losses = self._compute_gradients(batch, self._loss_weights)
        self._update_weights(learning_rate)
        return losses

    def _compute_gradients(self, batch: tuple[Tensor, ...], loss_weights: Tensor) -> Tensor:
        for parameter in self._parameters:
            parameter.grad = None
        with use_training_precision(self._device):
            losses = torch.stack(self._function(self._network, *batch))
        losses.backward(loss_weights[: len(losses)])  # type: ignore[no-untyped-call]
        return losses.detach()

    def _update_weights(self, learning_rate: Tensor) -> None:
        with use_training_precision(self._device):
            self._optimizer.step(learning_rate, GRADIENT_CLIP)


class GroupTrainingStep(TrainingStep):
    """The step of one process of a group. On a GPU, one CUDA graph precedes the collective and another follows it.

    Raises WorkloadError if any process would have no row of the batch.
    """

    def __init__(
        self, network: nn.Module, optimizer: Optimizer, function: LossFunction, loss_weights: Tensor, batch_rows: int
    ) -> None:
        super().__init__(network, optimizer, function, loss_weights, batch_rows)
        process_count = dist.get_world_size()
        if batch_rows < process_count:
            raise WorkloadError(
                f"A batch of {batch_rows} cannot be split among {process_count} processes; raise --batch-size."
            )
        self.own_rows = slice(dist.get_rank(), None, process_count)
        # All processes must decide alike, although their parts can differ by one row.
        self._has_small_parts = batch_rows // process_count < MIN_LOCALLY_NORMALIZED_ROWS
        self._compute = GraphedFunction(self._compute_contribution, self._device, self._statistics)
        self._apply = GraphedFunction(self._apply_sums, self._device, self._trained_state)

    def __call__(self, learning_rate: float, batch: tuple[Tensor, ...]) -> Tensor:
        if self._has_small_parts:
            with synchronize_batch_norms(self._network):
                sums = self._compute_contribution(*batch)
        else:
            sums = self._compute(*batch)
        dist.all_reduce(sums)
        return self._apply(torch.full((), learning_rate, device=self._device), sums).clone()

    def _compute_contribution(self, *batch: Tensor) -> Tensor:
        """Return one vector with this process's share of all gradients and losses."""
        share = len(batch[0]) / self.batch_rows
        losses = self._compute_gradients(batch, self._loss_weights * share)
        vector = losses.new_empty(sum(map(Tensor.numel, self._parameters)) + len(losses))
        gradients = [torch.zeros_like(weight) if weight.grad is None else weight.grad for weight in self._parameters]
        torch._foreach_copy_(self._split_vector(vector), [*gradients, losses * share])
        return vector

    def _apply_sums(self, learning_rate: Tensor, sums: Tensor) -> Tensor:
        *gradients, losses = self._split_vector(sums)
        for parameter, gradient in zip(self._parameters, gradients, strict=True):
            parameter.grad = gradient
        self._update_weights(learning_rate)
        return losses

    def _split_vector(self, vector: Tensor) -> list[Tensor]:
        """Return a view for the gradient of each parameter, and one for the losses."""
        sizes = [parameter.numel() for parameter in self._parameters]
        *sections, losses = vector.split_with_sizes([*sizes, len(vector) - sum(sizes)])
        # An operator handles a list of tensors in one GPU kernel only if their memory layouts correspond.
        pairs = zip(sections, self._parameters, strict=True)
        return [*(section.as_strided(parameter.shape, parameter.stride()) for section, parameter in pairs), losses]

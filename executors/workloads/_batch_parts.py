"""Lets each process of the built-in trainer prepare only its own part of a batch.

With small parts, batch normalization uses the statistics of the whole batch, so the updates equal those of one process,
within rounding.

The host takes longer to launch a step of the default networks than a GPU takes to run it. One collective therefore sums
all gradients and losses. `DistributedDataParallel` would add host time for each parameter, and import torch's compiler.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import nullcontext

import torch
import torch.distributed as dist
from torch import Tensor, nn

from executors.workloads._synchronized_norms import synchronize_batch_norms
from executors.workloads.contract import WorkloadError
from executors.workloads.distributed import ProcessGroup, SingleProcess

#: Parts of at least this many positions are normalized with their own statistics, which are accurate enough.
#: Synchronizing each layer would more than double the time for launching a step.
MIN_LOCALLY_NORMALIZED_ROWS = 256

#: Computes the mean losses of a network on the tensors of a batch, such as the policy loss and the value loss.
LossFunction = Callable[..., tuple[Tensor, ...]]


class WholeBatch:
    """The work of a process that trains alone."""

    def __init__(self, network: nn.Module, batch_rows: int) -> None:
        self._network = network
        self.batch_rows = batch_rows
        #: The rows of each batch that this process prepares.
        self.own_rows = slice(None)

    def compute_gradients(self, function: LossFunction, tensors: Sequence[Tensor], weights: Tensor) -> Tensor:
        """Give the network the gradients of the whole batch's weighted losses, and return the unweighted losses."""
        losses = torch.stack(function(self._network, *tensors))
        losses.backward(weights[: len(losses)])  # type: ignore[no-untyped-call]
        return losses.detach()


class BatchPart(WholeBatch):
    """The work of one process of a group."""

    def __init__(self, group: SingleProcess, network: nn.Module, batch_rows: int) -> None:
        super().__init__(network, batch_rows)
        process_count = dist.get_world_size()
        if batch_rows < process_count:
            raise WorkloadError(
                f"A batch of {batch_rows} cannot be split among {process_count} processes; raise --batch-size."
            )
        self.own_rows = slice(dist.get_rank(), None, process_count)
        # All processes must decide alike, although their parts can differ by one row.
        self._has_small_parts = batch_rows // process_count < MIN_LOCALLY_NORMALIZED_ROWS
        self._exchange: _GradientExchange | None = None
        group.copy_primary_weights(network)  # Different processors can round the initial weights differently.

    def compute_gradients(self, function: LossFunction, tensors: Sequence[Tensor], weights: Tensor) -> Tensor:
        share = len(tensors[0]) / self.batch_rows
        with synchronize_batch_norms(self._network) if self._has_small_parts else nullcontext():
            losses = super().compute_gradients(function, tensors, weights * share)
        if self._exchange is None:
            self._exchange = _GradientExchange(self._network, len(losses))
        return self._exchange.sum_gradients_and_losses(losses * share)


def divide_batch(group: SingleProcess, network: nn.Module, batch_rows: int) -> WholeBatch:
    """Return this process's work in each step. Raises WorkloadError if any process would have no row."""
    return BatchPart(group, network, batch_rows) if isinstance(group, ProcessGroup) else WholeBatch(network, batch_rows)


class _GradientExchange:
    """One buffer for all gradients of a network and its losses."""

    def __init__(self, network: nn.Module, loss_count: int) -> None:
        self._parameters = list(network.parameters())
        sizes = [*(parameter.numel() for parameter in self._parameters), loss_count]
        self._buffer = self._parameters[0].new_empty(sum(sizes))
        *sections, self._losses = self._buffer.split_with_sizes(sizes)
        # An operator handles a list of tensors in one GPU kernel only if their memory layouts correspond.
        self._gradients = [
            section.as_strided(parameter.shape, parameter.stride())
            for section, parameter in zip(sections, self._parameters, strict=True)
        ]

    def sum_gradients_and_losses(self, losses: Tensor) -> Tensor:
        """Replace the network's gradients by their sums over all processes, and return the sums of the losses."""
        own_gradients = [
            torch.zeros_like(parameter) if parameter.grad is None else parameter.grad for parameter in self._parameters
        ]
        torch._foreach_copy_([*self._gradients, self._losses], [*own_gradients, losses])
        dist.all_reduce(self._buffer)
        for parameter, gradient in zip(self._parameters, self._gradients, strict=True):
            parameter.grad = gradient
        return self._losses.clone()

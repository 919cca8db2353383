"""Data-parallel training on several GPUs or nodes, with `torchrun`.

Each process prepares its own part of a batch and computes that part's gradients. With small parts, batch normalization
uses the statistics of the whole batch, so the updates equal those of one process, within rounding.

The host takes longer to launch a step of the default networks than a GPU takes to run it. One collective therefore sums
all gradients and losses. `DistributedDataParallel` would add host time for each parameter, and import torch's compiler.
"""

from __future__ import annotations

import json
import os
import signal
import sys
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, nullcontext
from datetime import timedelta
from functools import partial
from pathlib import Path
from typing import Any

import torch
import torch.distributed as dist
from torch import Tensor, nn

from executors.workloads import devices
from executors.workloads.contract import EXIT_FAILED, EXIT_OK, EXIT_STOPPED, Job, WorkloadError

#: How long a process waits for the others before it fails. This detects a frozen process on a healthy node.
COLLECTIVE_TIMEOUT = timedelta(minutes=10)
#: Parts of at least this many positions are normalized with their own statistics, which are accurate enough.
#: Synchronizing each layer would more than double the time for launching a step.
MIN_LOCALLY_NORMALIZED_ROWS = 256

#: Computes the mean losses of a network on the tensors of a batch, such as the policy loss and the value loss.
LossFunction = Callable[..., tuple[Tensor, ...]]


def _is_under_torchrun() -> bool:
    # RANK and WORLD_SIZE are no evidence, because a job may inherit them from the environment of its node.
    return "TORCHELASTIC_RUN_ID" in os.environ


def launch(module: str, arguments: Sequence[str]) -> int | None:
    """Run a module under torchrun if the job has several GPUs or nodes, and return the exit code. Else return None."""
    spec_path = os.environ.get("RINGRIFT_SPEC")
    spec = json.loads(Path(spec_path).read_bytes()) if spec_path and not _is_under_torchrun() else {}
    if spec.get("nodes", 1) * spec.get("nproc", 1) == 1:
        return None
    from torch.distributed import run
    from torch.distributed.elastic.multiprocessing.api import SignalException
    from torch.distributed.elastic.multiprocessing.errors import ChildFailedError

    options = {
        "nnodes": spec["nodes"],
        "node-rank": spec["rank"],
        "nproc-per-node": spec["nproc"],
        "master-addr": spec["master_addr"],
        "master-port": spec["master_port"],
    }
    try:
        run.main([*(f"--{name}={value}" for name, value in options.items()), "--module", module, *arguments])
    except SignalException:
        return EXIT_STOPPED
    except ChildFailedError as error:
        # torchrun's report would hide the end of the worker's output, from which the agent classifies the failure.
        # A killed process makes the others fail at once, so it comes first among the failures of one second.
        rank, failure = min(
            error.failures.items(), key=lambda entry: (entry[1].timestamp, entry[1].exitcode != -signal.SIGKILL)
        )
        print(f"The training process with rank {rank} exited with code {failure.exitcode}.", file=sys.stderr)
        exit_code: int = failure.exitcode
        if exit_code < 0:
            return 128 - exit_code  # A signal terminated the process.
        return exit_code or EXIT_FAILED
    return EXIT_OK


class SingleProcess:
    """The operations that training needs from a process group, for a process that trains alone."""

    #: Whether this process writes the progress, the checkpoints and the result.
    is_primary = True
    #: The number of processes, and this process's place among them.
    size, rank = 1, 0

    def open_job(self, job_dir: Path | None) -> Job:
        return Job.open(job_dir)

    def losses(self, function: LossFunction, network: nn.Module, batch: Sequence[Tensor]) -> tuple[Tensor, ...]:
        """Return the losses of the whole batch. Their backward pass leaves the whole batch's gradients."""
        return self.stacked_losses(function, network, batch).unbind()

    def stacked_losses(self, function: LossFunction, network: nn.Module, batch: Sequence[Tensor]) -> Tensor:
        """Return the result of `losses` as one vector."""
        return torch.stack(function(network, *batch))

    def select_part(self, batch_rows: int) -> slice:
        """Return the rows of a batch that this process prepares. Raises WorkloadError if any process has none."""
        if batch_rows < self.size:
            raise WorkloadError(
                f"A batch of {batch_rows} cannot be split among {self.size} processes; raise --batch-size."
            )
        return slice(self.rank, None, self.size)

    def compute_gradients(
        self, function: LossFunction, network: nn.Module, part: Sequence[Tensor], batch_rows: int, weights: Tensor
    ) -> Tensor:
        """Give the network the gradients of the whole batch's weighted losses, and return the unweighted losses."""
        losses = self.stacked_losses(function, network, part)
        losses.backward(weights[: len(losses)])  # type: ignore[no-untyped-call]
        return losses.detach()

    def copy_primary_weights(self, network: nn.Module) -> None:
        """Give every process the primary's weights, after a change that was not an optimizer step."""

    def should_stop(self, requested: bool) -> bool:
        """Return whether any process was asked to stop, so that all stop at the same step."""
        return requested

    def leave(self) -> None:
        """End the communication with the other processes."""


class _NonPrimaryProcessJob(Job):
    """The job of a process other than the primary, which may share its directory. It only reads the checkpoint."""

    def progress(self, *args: Any, **options: Any) -> None:
        pass


class ProcessGroup(SingleProcess):
    """One of the processes that torchrun started."""

    def __init__(self, requested_device: str) -> None:
        if requested_device != "cpu" and torch.cuda.is_available():
            torch.cuda.set_device(int(os.environ["LOCAL_RANK"]))
        # An unusable GPU must fail here. Joining with Gloo while the others use NCCL would block until the timeout.
        self._device = torch.device(devices.select(requested_device).kind)
        dist.init_process_group("nccl" if self._device.type == "cuda" else "gloo", timeout=COLLECTIVE_TIMEOUT)
        self.rank, self.size = dist.get_rank(), dist.get_world_size()
        self.is_primary = self.rank == 0
        self._exchange: _GradientExchange | None = None

    def open_job(self, job_dir: Path | None) -> Job:
        if self.is_primary:
            return Job.open(job_dir)
        return _NonPrimaryProcessJob(job_dir or Path(os.environ.get("RINGRIFT_JOB_DIR", ".")))

    def compute_gradients(
        self, function: LossFunction, network: nn.Module, part: Sequence[Tensor], batch_rows: int, weights: Tensor
    ) -> Tensor:
        if self._exchange is None:
            self.copy_primary_weights(network)  # Different processors can round the initial weights differently.
        share = len(part[0]) / batch_rows
        # All processes must decide alike, although their parts can differ by one row.
        has_small_parts = batch_rows // self.size < MIN_LOCALLY_NORMALIZED_ROWS
        with _synchronize_batch_norms(network) if has_small_parts else nullcontext():
            losses = super().compute_gradients(function, network, part, batch_rows, weights * share)
        if self._exchange is None:
            self._exchange = _GradientExchange(network, len(losses))
        return self._exchange.sum_gradients_and_losses(losses * share)

    def copy_primary_weights(self, network: nn.Module) -> None:
        for tensor in network.state_dict().values():
            dist.broadcast(tensor, src=0)

    def should_stop(self, requested: bool) -> bool:
        requests = torch.tensor([int(requested)], device=self._device)
        dist.all_reduce(requests)
        return bool(requests)

    def leave(self) -> None:
        # No process may close its connections while another is still receiving its last message.
        dist.barrier()
        dist.destroy_process_group()


def join(requested_device: str) -> SingleProcess:
    """Connect to the other processes if torchrun started several. Call this before the first use of a GPU."""
    is_distributed = _is_under_torchrun() and int(os.environ["WORLD_SIZE"]) > 1
    return ProcessGroup(requested_device) if is_distributed else SingleProcess()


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


@contextmanager
def _synchronize_batch_norms(network: nn.Module) -> Iterator[None]:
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
    local_variance, local_mean = (value.double() for value in torch.var_mean(features, (0, 2, 3), correction=0))
    moments = torch.stack([torch.ones_like(local_mean), local_mean, local_variance + local_mean**2])
    local_count = features.numel() // features.shape[1]
    count, total, squares = _SumAcrossProcesses.apply(moments * local_count)  # type: ignore[no-untyped-call]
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

"""The training optimizer: Muon for the convolution kernels of the residual blocks, and AdamW for other parameters.

torch.optim is not used because its optimizers import torch's compiler, which adds 3 s to the start of every training
job. A fresh process that trains one step takes 7.5 CPU seconds with torch.optim.Muon and AdamW, and 4.4 with this
module (medians of three alternating runs with compiled bytecode; torch 2.13 on a busy 2-core AMD EPYC). torch's Muon
also computes different updates: it orthogonalizes in bfloat16 and does not preserve the norm of a kernel.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Any

import torch
from torch import Tensor

#: Per-step decay rates of the moving averages of the gradients and the squared gradients (Adam's betas).
DECAYS = (0.9, 0.999)
EPSILON = 1e-8
#: Size of a Muon update relative to the kernel's norm, per unit of learning rate.
TURN = 10.0
#: Coefficients and iteration count of the Newton-Schulz iteration, which moves a matrix's singular values toward 1.
TO_ONE, TIMES = (3.4445, -4.7750, 2.0315), 5


class Optimizer:
    """Combines AdamW and Muon, with a shared learning rate and shared gradient clipping."""

    def __init__(self, parameters: Iterable[Tensor], kernels: Sequence[Tensor], *, weight_decay: float) -> None:
        kernel_ids = {id(kernel) for kernel in kernels}
        other_parameters = [parameter for parameter in parameters if id(parameter) not in kernel_ids]
        self.parts: tuple[AdamW | Muon, ...] = (AdamW(other_parameters, weight_decay=weight_decay), Muon(kernels))

    @torch.no_grad()
    def step(self, learning_rate: float, clip: float) -> None:
        """Clip the gradients to a total norm of ``clip``, apply them, and then clear them."""
        parameters = [parameter for part in self.parts for parameter in part.parameters]
        for parameter in parameters:
            if parameter.grad is None:
                parameter.grad = torch.zeros_like(parameter)
        norms = [torch.linalg.vector_norm(parameter.grad) for parameter in parameters if parameter.grad is not None]
        scale = float(torch.clamp(clip / (torch.linalg.vector_norm(torch.stack(norms)) + 1e-6), max=1.0))
        for part in self.parts:
            part.step(learning_rate, scale)
        for parameter in parameters:
            parameter.grad = None

    def state(self) -> list[dict[str, Any]]:
        return [part.state() for part in self.parts]

    def restore(self, state: list[dict[str, Any]]) -> None:
        """Load a state saved for the same parameters. Raises RuntimeError if the shapes differ."""
        for part, part_state in zip(self.parts, state, strict=True):
            part.restore(part_state)


class AdamW:
    """AdamW, as in Loshchilov and Hutter, "Decoupled weight decay regularization" (ICLR 2019), algorithm 2."""

    def __init__(self, parameters: Sequence[Tensor], *, weight_decay: float) -> None:
        self.parameters = list(parameters)
        self.weight_decay = weight_decay
        self.steps = 0
        self.means = [torch.zeros_like(parameter) for parameter in self.parameters]
        self.squares = [torch.zeros_like(parameter) for parameter in self.parameters]

    def step(self, learning_rate: float, scale: float) -> None:
        """Update the parameters, using their gradients multiplied by ``scale``."""
        beta1, beta2 = DECAYS
        self.steps += 1
        rate = learning_rate / (1 - beta1**self.steps)
        correction = (1 - beta2**self.steps) ** 0.5
        for parameter, mean, square in zip(self.parameters, self.means, self.squares, strict=True):
            assert parameter.grad is not None
            gradient = parameter.grad * scale
            mean.mul_(beta1).add_(gradient, alpha=1 - beta1)
            square.mul_(beta2).addcmul_(gradient, gradient, value=1 - beta2)
            parameter.mul_(1 - learning_rate * self.weight_decay)
            parameter.addcdiv_(mean, (square.sqrt() / correction).add_(EPSILON), value=-rate)

    def state(self) -> dict[str, Any]:
        return {"steps": self.steps, "means": self.means, "squares": self.squares}

    def restore(self, state: dict[str, Any]) -> None:
        self.steps = state["steps"]
        _copy_state_tensors(state["means"], self.means)
        _copy_state_tensors(state["squares"], self.squares)


class Muon:
    """Muon, as in Jordan et al., "Muon: an optimizer for hidden layers in neural networks" (2024).

    Muon orthogonalizes each update, so a matrix moves equally far in every direction regardless of gradient size. Each
    kernel is followed by batch normalization, so only its direction matters. A step therefore rotates the kernel and
    preserves its norm.
    """

    def __init__(self, parameters: Sequence[Tensor]) -> None:
        self.parameters = list(parameters)
        self.means = [torch.zeros_like(parameter) for parameter in self.parameters]

    def step(self, learning_rate: float, scale: float) -> None:
        """Update the parameters, using their gradients multiplied by ``scale``."""
        momentum = DECAYS[0]
        for parameter, mean in zip(self.parameters, self.means, strict=True):
            assert parameter.grad is not None
            gradient = parameter.grad * scale
            mean.mul_(momentum).add_(gradient, alpha=1 - momentum)
            kernel_norm = torch.linalg.vector_norm(parameter)
            parameter.add_(levelled(gradient.lerp(mean, momentum)) * kernel_norm, alpha=-TURN * learning_rate)
            parameter.mul_(kernel_norm / torch.linalg.vector_norm(parameter))

    def state(self) -> dict[str, Any]:
        return {"means": self.means}

    def restore(self, state: dict[str, Any]) -> None:
        _copy_state_tensors(state["means"], self.means)


def levelled(gradient: Tensor) -> Tensor:
    """Approximately orthogonalize a gradient, viewed as an [outputs, inputs] matrix, and scale it to unit norm."""
    matrix = _normalize_matrix(gradient.flatten(1))
    linear, cubic, quintic = TO_ONE
    for _ in range(TIMES):
        square = matrix @ matrix.T
        matrix = linear * matrix + (cubic * square + quintic * square @ square) @ matrix
    return _normalize_matrix(matrix).view_as(gradient)


def _normalize_matrix(matrix: Tensor) -> Tensor:
    # EPSILON prevents division by zero, since an untrained network initially has zero gradients.
    normalized: Tensor = matrix / (torch.linalg.vector_norm(matrix) + EPSILON)
    return normalized


def _copy_state_tensors(state: Sequence[Tensor], destinations: Sequence[Tensor]) -> None:
    for tensor, value in zip(destinations, state, strict=True):
        tensor.copy_(value)

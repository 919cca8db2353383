"""The optimizer of the nets: Muon for the kernels of their blocks, AdamW for everything else.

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

#: of the means of gradients and of their squares, from step to step
DECAYS = (0.9, 0.999)
EPSILON = 1e-8
#: how far a step turns a kernel, as a share of its length, for each unit of the learning rate
TURN = 10.0
#: coefficients of the polynomial that brings the singular values of a matrix near 1, and how often it is applied
TO_ONE, TIMES = (3.4445, -4.7750, 2.0315), 5


class Optimizer:
    """Both, with one learning rate and one limit for the gradients of all."""

    def __init__(self, parameters: Iterable[Tensor], kernels: Sequence[Tensor], *, weight_decay: float) -> None:
        others = {id(kernel) for kernel in kernels}
        rest = [parameter for parameter in parameters if id(parameter) not in others]
        self.parts: tuple[AdamW | Muon, ...] = (AdamW(rest, weight_decay=weight_decay), Muon(kernels))

    @torch.no_grad()
    def step(self, learning_rate: float, clip: float) -> None:
        """Apply the gradients, scaled down to a norm of at most ``clip``, and forget them."""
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
        """Take over a state of the same parameters; raises RuntimeError when the shapes differ."""
        for part, own in zip(self.parts, state, strict=True):
            part.restore(own)


class AdamW:
    """Loshchilov and Hutter, "Decoupled weight decay regularization" (ICLR 2019), algorithm 2."""

    def __init__(self, parameters: Sequence[Tensor], *, weight_decay: float) -> None:
        self.parameters = list(parameters)
        self.weight_decay = weight_decay
        self.steps = 0
        self.means = [torch.zeros_like(parameter) for parameter in self.parameters]
        self.squares = [torch.zeros_like(parameter) for parameter in self.parameters]

    def step(self, learning_rate: float, scale: float) -> None:
        """Apply the gradients, each times ``scale``."""
        first, second = DECAYS
        self.steps += 1
        rate = learning_rate / (1 - first**self.steps)
        correction = (1 - second**self.steps) ** 0.5
        for parameter, mean, square in zip(self.parameters, self.means, self.squares, strict=True):
            assert parameter.grad is not None
            gradient = parameter.grad * scale
            mean.mul_(first).add_(gradient, alpha=1 - first)
            square.mul_(second).addcmul_(gradient, gradient, value=1 - second)
            parameter.mul_(1 - learning_rate * self.weight_decay)
            parameter.addcdiv_(mean, (square.sqrt() / correction).add_(EPSILON), value=-rate)

    def state(self) -> dict[str, Any]:
        return {"steps": self.steps, "means": self.means, "squares": self.squares}

    def restore(self, state: dict[str, Any]) -> None:
        self.steps = state["steps"]
        _copy(state["means"], self.means)
        _copy(state["squares"], self.squares)


class Muon:
    """Jordan et al., "Muon: an optimizer for hidden layers in neural networks" (2024).

    It moves a matrix equally far in all its directions, however small their gradients are. A normalisation follows each
    kernel, so only the direction of a kernel matters: a step turns it, and its length stays.
    """

    def __init__(self, parameters: Sequence[Tensor]) -> None:
        self.parameters = list(parameters)
        self.means = [torch.zeros_like(parameter) for parameter in self.parameters]

    def step(self, learning_rate: float, scale: float) -> None:
        """Apply the gradients, each times ``scale``."""
        first = DECAYS[0]
        for parameter, mean in zip(self.parameters, self.means, strict=True):
            assert parameter.grad is not None
            gradient = parameter.grad * scale
            mean.mul_(first).add_(gradient, alpha=1 - first)
            length = torch.linalg.vector_norm(parameter)
            parameter.add_(levelled(gradient.lerp(mean, first)) * length, alpha=-TURN * learning_rate)
            parameter.mul_(length / torch.linalg.vector_norm(parameter))

    def state(self) -> dict[str, Any]:
        return {"means": self.means}

    def restore(self, state: dict[str, Any]) -> None:
        _copy(state["means"], self.means)


def levelled(gradient: Tensor) -> Tensor:
    """The gradient with nearly equal singular values, as a matrix of outputs by inputs, and a length of 1."""
    matrix = _unit(gradient.flatten(1))
    one, three, five = TO_ONE
    for _ in range(TIMES):
        square = matrix @ matrix.T
        matrix = one * matrix + (three * square + five * square @ square) @ matrix
    return _unit(matrix).view_as(gradient)


def _unit(matrix: Tensor) -> Tensor:
    # An untrained net has gradients of zero at first.
    found: Tensor = matrix / (torch.linalg.vector_norm(matrix) + EPSILON)
    return found


def _copy(state: Sequence[Tensor], mine: Sequence[Tensor]) -> None:
    for tensor, value in zip(mine, state, strict=True):
        tensor.copy_(value)

"""The training optimizer: Muon for the convolution kernels of the residual blocks, and AdamW for other parameters.

torch.optim is not used because its optimizers import torch's compiler, which adds 3 s to the start of every training
job. A fresh process that trains one step takes 7.5 CPU seconds with torch.optim.Muon and AdamW, and 4.4 with this
module (medians of three alternating runs with compiled bytecode; torch 2.13 on a busy 2-core AMD EPYC). torch's Muon
also computes different updates: it orthogonalizes in bfloat16 and does not preserve the norm of a kernel.

A GPU takes longer to launch a small operator than to run it. Each operator here therefore updates all parameters at
once, and no step waits for a result from the device. Every number that changes between steps is a tensor, so that a
CUDA graph can replay the step.
"""

from __future__ import annotations

import math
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
        self._adamw, self._muon = AdamW(other_parameters, weight_decay=weight_decay), Muon(kernels)
        self.parts: tuple[AdamW | Muon, ...] = self._adamw, self._muon

    @torch.no_grad()
    def step(self, learning_rate: float | Tensor, clip: float) -> None:
        """Clip the gradients to a total norm of ``clip``, apply them, and then clear them."""
        parameters = [parameter for part in self.parts for parameter in part.parameters]
        for parameter in parameters:
            if parameter.grad is None:
                parameter.grad = torch.zeros_like(parameter)
        gradients = _list_gradients(parameters)
        total_norm = torch.linalg.vector_norm(torch.stack(torch._foreach_norm(gradients)))
        torch._foreach_mul_(gradients, torch.clamp(clip / (total_norm + 1e-6), max=1.0))
        for part in self.parts:
            part.step(learning_rate)
        for parameter in parameters:
            parameter.grad = None

    def group_state_tensors(self) -> dict[str, list[Tensor]]:
        """Return the tensors that a step changes besides the parameters, in groups of similar magnitude."""
        adamw, muon = self._adamw, self._muon
        return {"step count": [adamw.steps], "means": [*adamw.means, *muon.means], "squares": adamw.squares}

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
        self.steps = self.parameters[0].new_zeros(()) if self.parameters else torch.zeros(())
        self.means = [torch.zeros_like(parameter) for parameter in self.parameters]
        self.squares = [torch.zeros_like(parameter) for parameter in self.parameters]

    def step(self, learning_rate: float | Tensor) -> None:
        if not self.parameters:
            return
        beta1, beta2 = DECAYS
        self.steps += 1
        gradients = _list_gradients(self.parameters)
        torch._foreach_lerp_(self.means, gradients, 1 - beta1)
        torch._foreach_mul_(self.squares, beta2)
        torch._foreach_addcmul_(self.squares, gradients, gradients, 1 - beta2)
        # Both averages start at zero, and are corrected for this bias. In float32, 1 - beta**steps would be imprecise.
        mean_correction, square_correction = (-torch.expm1(self.steps * math.log(beta)) for beta in DECAYS)
        deviations = torch._foreach_sqrt(torch._foreach_div(self.squares, square_correction))
        torch._foreach_add_(deviations, EPSILON)
        torch._foreach_mul_(self.parameters, 1 - learning_rate * self.weight_decay)
        updates = torch._foreach_mul(self.means, learning_rate / mean_correction)
        torch._foreach_addcdiv_(self.parameters, updates, deviations, -1)

    def state(self) -> dict[str, Any]:
        return {"steps": int(self.steps), "means": self.means, "squares": self.squares}

    def restore(self, state: dict[str, Any]) -> None:
        self.steps.fill_(state["steps"])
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

    def step(self, learning_rate: float | Tensor) -> None:
        if not self.parameters:
            return
        momentum = DECAYS[0]
        gradients = _list_gradients(self.parameters)
        torch._foreach_lerp_(self.means, gradients, 1 - momentum)
        directions = torch._foreach_lerp(gradients, self.means, momentum)
        for shape in dict.fromkeys(parameter.shape for parameter in self.parameters):
            indexes = [index for index, parameter in enumerate(self.parameters) if parameter.shape == shape]
            kernels = [self.parameters[index] for index in indexes]
            _rotate_kernels(kernels, [directions[index] for index in indexes], TURN * learning_rate)

    def state(self) -> dict[str, Any]:
        return {"means": self.means}

    def restore(self, state: dict[str, Any]) -> None:
        _copy_state_tensors(state["means"], self.means)


def _rotate_kernels(kernels: list[Tensor], directions: list[Tensor], angle: float | Tensor) -> None:
    """Move kernels of one shape against their orthogonalized directions, and restore their norms."""
    # The kernels are stored with their input channels last. Tensors in that order are stacked and copied by a single
    # GPU kernel, and the order of a matrix's columns does not affect its orthogonalization.
    kernel_views = [kernel.movedim(1, -1) for kernel in kernels]
    weights = torch.stack(kernel_views).flatten(2)
    updates = _orthogonalize_matrices(torch.stack([direction.movedim(1, -1) for direction in directions]).flatten(2))
    updates, norms = updates.to(weights.dtype), _compute_matrix_norms(weights)
    weights.addcmul_(updates, angle * norms / _compute_matrix_norms(updates), value=-1)
    weights.mul_(norms / _compute_matrix_norms(weights))
    torch._foreach_copy_(kernel_views, weights.view(-1, *kernel_views[0].shape).unbind())


def _orthogonalize_matrices(matrices: Tensor) -> Tensor:
    """Move the singular values of each matrix in a batch toward 1."""
    matrices = matrices / _compute_matrix_norms(matrices)
    linear, cubic, quintic = TO_ONE
    for _ in range(TIMES):
        # With one column, bmm would be an outer product, for which torch compiles a GPU kernel at run time.
        squares = matrices * matrices.mT if matrices.shape[2] == 1 else torch.bmm(matrices, matrices.mT)
        polynomial = torch.baddbmm(squares, squares, squares, beta=cubic, alpha=quintic)
        matrices = torch.baddbmm(matrices, polynomial, matrices, beta=linear)
    return matrices


def _compute_matrix_norms(matrices: Tensor) -> Tensor:
    # EPSILON prevents division by zero, since an untrained network initially has zero gradients.
    norms: Tensor = torch.linalg.vector_norm(matrices, dim=(1, 2), keepdim=True) + EPSILON
    return norms


def _list_gradients(parameters: Sequence[Tensor]) -> list[Tensor]:
    return [parameter.grad for parameter in parameters if parameter.grad is not None]


def _copy_state_tensors(state: Sequence[Tensor], destinations: Sequence[Tensor]) -> None:
    for tensor, value in zip(destinations, state, strict=True):
        tensor.copy_(value)

"""Stores OpenSpiel observations in about a twelfth of their size, without loss."""

from __future__ import annotations

import math

import numpy as np
import torch
from torch import Tensor

from executors.workloads.games.base import Array


class UnpackablePlaneError(Exception):
    """A plane has cells with different nonzero values, such as the heights of stacks."""


def count_packed_bytes(shape: tuple[int, ...]) -> int:
    """Return the size of one packed observation of the shape (planes, height, width)."""
    return shape[0] * (math.ceil(math.prod(shape[1:]) / 8) + 2)


class PackedObservations:
    """Float16 observations [rows, planes, height, width], in which all nonzero cells of a plane have the same value.

    Almost every plane either marks pieces or repeats one number. A plane is stored as a bit mask and that value.
    """

    device = torch.device("cpu")

    def __init__(self, rows: int, shape: tuple[int, ...]) -> None:
        self._shape = shape
        self._cells = math.prod(shape[1:])
        self._masks = np.empty((rows, shape[0], math.ceil(self._cells / 8)), np.uint8)
        self._value_bits = np.empty((rows, shape[0]), np.uint16)

    def __len__(self) -> int:
        return len(self._masks)

    @property
    def nbytes(self) -> int:
        return self._masks.nbytes + self._value_bits.nbytes

    def store(self, first_row: int, observations: Array) -> None:
        """Overwrite the rows from ``first_row`` on. Raises UnpackablePlaneError."""
        bits = observations.view(np.uint16).reshape(len(observations), self._shape[0], self._cells)
        # torch reduces over a short axis several times faster than NumPy. It has no reductions of unsigned integers.
        signed_bits = torch.from_numpy(bits.view(np.int16))
        value_bits = signed_bits.amax(2).numpy().view(np.uint16)
        is_set = bits != 0
        if np.count_nonzero(is_set & (bits != value_bits[:, :, None])):
            raise UnpackablePlaneError
        rows = slice(first_row, first_row + len(observations))
        self._masks[rows] = np.packbits(is_set, axis=2)
        self._value_bits[rows] = value_bits

    def unpack_rows(self, index: Array | slice) -> Array:
        bits = np.unpackbits(self._masks[index], axis=2, count=self._cells) * self._value_bits[index][:, :, None]
        observations: Array = bits.view(np.float16).reshape(len(bits), *self._shape)
        return observations

    def __getitem__(self, rows: Tensor | slice) -> Tensor:
        return torch.from_numpy(self.unpack_rows(rows if isinstance(rows, slice) else rows.numpy()))

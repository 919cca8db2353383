"""Copies the positions of a training window into arrays that are allocated once, at their final size."""

from __future__ import annotations

import numpy as np
import torch
from torch import Tensor
from torch.nn import functional

from executors.workloads.contract import WorkloadError
from executors.workloads.games.base import Array
from executors.workloads.nn.packed_observations import PackedObservations
from executors.workloads.shards import NO_ACTION, OpenSpielPositions, Positions

#: The observations, policy targets and score targets, and the legal actions if the policy is sparse.
WindowTensors = tuple[Tensor | PackedObservations, *tuple[Tensor, ...]]

_CHANGED_FILES = "The data files changed while they were being loaded; train again when nothing writes to them."


class WindowBuilder:
    """Collects a known number of positions from several parts."""

    def __init__(self, rows: int, policy_width: int, *, is_packed: bool) -> None:
        self._rows = rows
        self._policy_width = policy_width
        self._is_packed = is_packed
        self._filled_rows = 0
        self._observations: Array | PackedObservations = np.empty(0)
        self._targets: list[Array] = []
        self.rows_to_last_turn = torch.empty(0, dtype=torch.int16)

    def append(self, part: Positions, score: Array, rows: Array) -> None:
        """Append the given rows of a part. Raises UnpackablePlaneError, or WorkloadError if they do not fit."""
        if not self._targets:
            self._allocate_arrays(part)
        start, end = self._filled_rows, self._filled_rows + len(rows)
        if end > self._rows or part.policy.shape[1] > self._policy_width:
            raise WorkloadError(_CHANGED_FILES)
        if isinstance(self._observations, PackedObservations):
            self._observations.store(start, part.observation[rows])
        else:
            self._observations[start:end] = part.observation[rows]
        columns = [part.policy, score]
        if isinstance(part, OpenSpielPositions):
            columns.append(part.choices)
            self.rows_to_last_turn[start:end] = torch.from_numpy(_count_rows_to_last_turn(part, rows))
        for array, column in zip(self._targets, columns, strict=True):
            # torch converts from float16 several times faster than NumPy.
            torch.from_numpy(array)[start:end, : column.shape[1]] = torch.from_numpy(column[rows])
        self._filled_rows = end

    def _allocate_arrays(self, example: Positions) -> None:
        shape = example.observation.shape[1:]
        if self._is_packed:
            self._observations = PackedObservations(self._rows, shape)
        else:
            self._observations = np.empty((self._rows, *shape), example.observation.dtype)
        self._targets = [
            np.zeros((self._rows, self._policy_width), np.float32),
            np.empty((self._rows, example.score.shape[1]), np.float32),
        ]
        if isinstance(example, OpenSpielPositions):
            self._targets.append(np.full((self._rows, self._policy_width), NO_ACTION, example.choices.dtype))
            self.rows_to_last_turn = torch.empty(self._rows, dtype=torch.int16)

    def finish(self, temperature: float) -> WindowTensors:
        if self._filled_rows != self._rows:
            raise WorkloadError(_CHANGED_FILES)
        targets = [torch.from_numpy(array) for array in self._targets]
        # Softening each part separately would make the rounding depend on how the positions are divided into files.
        policy = targets[0].pow_(1 / temperature)
        functional.normalize(policy, p=1, out=policy)
        if isinstance(self._observations, PackedObservations):
            return self._observations, *targets
        return torch.from_numpy(self._observations), *targets


def _count_rows_to_last_turn(part: OpenSpielPositions, rows: Array) -> Array:
    """Return the distance from each of the rows to the last of them with the same game and the same player to move.

    Some games show the pieces relative to the player to move, so only that player's observations are comparable.
    """
    players = part.score.shape[1]
    movers = part.observation[:, -players:, 0, 0][rows].argmax(1)
    starts_game = np.ones(len(rows), np.bool_)
    starts_game[1:] = (np.diff(part.game[rows]) != 0) | (np.diff(part.ply[rows]) <= 0)
    turn_groups = starts_game.cumsum() * players + movers
    positions = np.arange(len(rows))
    last_turns = np.zeros(turn_groups.max(initial=0) + 1, np.int64)
    np.maximum.at(last_turns, turn_groups, positions)
    distances: Array = last_turns[turn_groups] - positions
    return distances

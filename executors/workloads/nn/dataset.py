"""The dataset of a training job. The validation split and the batches are deterministic functions of the seeds."""

from __future__ import annotations

from collections.abc import Sequence
from functools import lru_cache
from pathlib import Path

import numpy as np
import torch
from numpy.typing import NDArray
from torch import Tensor
from torch.nn import functional

from executors.workloads import shards
from executors.workloads.contract import WorkloadError
from executors.workloads.games.base import AnyGame, Array
from executors.workloads.shards import NO_ACTION, OpenSpielPositions, Positions

#: Maximum number of validation positions, sampled across all validation games. Evaluating more would take longer than a
#: short training job.
JUDGED = 4096


def mix(values: NDArray[np.uint64]) -> NDArray[np.uint64]:
    """Hash 64-bit integers with the splitmix64 finalizer (Steele et al., OOPSLA 2014)."""
    with np.errstate(over="ignore"):
        values = values + np.uint64(0x9E3779B97F4A7C15)
        values = (values ^ (values >> np.uint64(30))) * np.uint64(0xBF58476D1CE4E5B9)
        values = (values ^ (values >> np.uint64(27))) * np.uint64(0x94D049BB133111EB)
        return values ^ (values >> np.uint64(31))


def validates(positions: Positions, share: float) -> NDArray[np.bool_]:
    """Return a mask, bool [rows], of the positions that belong to the validation set.

    The split depends on a hash of (seed, game), so a whole game stays in the same set in every training window.
    """
    game_hash = mix(mix(positions.seed.astype(np.uint64)) + positions.game.astype(np.uint64))
    return (game_hash >> np.uint64(11)).astype(np.float64) * 2.0**-53 < share


class Window:
    """A training window: the training and validation positions, served in batches to one device.

    The positions stay in host memory, because the window grows with the number of games and a job's GPU memory use must
    not.

    The score head is trained on targets that include search estimates, and validated against actual game outcomes.

    A search puts nearly all probability on one action. A ``temperature`` above 1 softens the policy target, so that the
    network also learns how good the other actions are.
    """

    def __init__(
        self, game: AnyGame, positions: Positions, share: float, device: torch.device, temperature: float = 1
    ) -> None:
        self.device = device
        self.symmetries = [
            (torch.from_numpy(symmetry.cells), torch.from_numpy(symmetry.actions)) for symmetry in game.symmetries
        ]
        is_validation = validates(positions, share)
        validation_rows = np.flatnonzero(is_validation)
        training, validation = (
            positions.take(~is_validation),
            positions.take(validation_rows[:: max(1, -(-len(validation_rows) // JUDGED))]),
        )
        self.training = _positions_to_tensors(training, training.target, temperature)
        self.validation = _positions_to_tensors(validation, validation.score, temperature)
        if len(self) == 0:
            raise WorkloadError("The data files contain no training positions; provide shards with more games.")

    @classmethod
    def load(
        cls, game: AnyGame, paths: Sequence[Path], share: float, device: torch.device, temperature: float = 1
    ) -> Window:
        """Load all shards. Raises WorkloadError if a shard is missing or invalid, or if there are no positions."""
        parts = [shards.read_for(path, game) for path in paths]
        return cls(game, Positions.join(parts), share, device, temperature)

    def __len__(self) -> int:
        return len(self.training[0])

    def batch(self, seed: int, step: int, size: int) -> tuple[Tensor, ...]:
        """Return the batch for one step. Each position is used once per epoch, with a random symmetry applied.

        A batch holds observations, policy targets and score targets. For an OpenSpiel game it also holds the actions to
        which the policy targets refer.

        The batch depends only on (seed, step, size), so a resumed job continues exactly as if it had not stopped.
        """
        rows = len(self)
        size = min(size, rows)
        batches = rows // size
        epoch, batch_index = divmod(step, batches)
        index = _shuffle_rows_for_epoch(rows, seed, epoch)[batch_index * size : (batch_index + 1) * size]
        observation, policy, score, *sparse = (tensor[index] for tensor in self.training)
        symmetry_count = len(self.symmetries) + 1
        symmetry_ids = torch.randint(symmetry_count, (size,), generator=_create_seeded_generator(seed, 2 * step + 1))
        for symmetry_id, (cells, actions) in enumerate(self.symmetries, start=1):
            selected = symmetry_ids == symmetry_id
            observation[selected] = observation[selected].flatten(-2)[..., cells].view_as(observation[selected])
            if sparse:
                choices = sparse[0][selected]
                sparse[0][selected] = torch.where(choices == NO_ACTION, choices, actions.argsort().int()[choices])
            else:
                policy[selected] = policy[selected][:, actions]
        return tuple(tensor.to(self.device) for tensor in (observation, policy, score, *sparse))

    def sample(self, seed: int, step: int, size: int) -> Tensor:
        """Return up to ``size`` random training observations. The same (seed, step) gives the same sample."""
        index = torch.randint(
            len(self), (min(size, len(self)),), generator=_create_seeded_generator(seed, 2 * step + 1)
        )
        return self.training[0][index].to(self.device)

    def steps_per_epoch(self, size: int) -> int:
        return len(self) // min(size, len(self))


@lru_cache(maxsize=1)
def _shuffle_rows_for_epoch(rows: int, seed: int, epoch: int) -> Tensor:
    """Return an epoch's shuffled row order, cached because shuffling can take longer than a training step."""
    return torch.randperm(rows, generator=_create_seeded_generator(seed, 2 * epoch))


def _create_seeded_generator(seed: int, stream: int) -> torch.Generator:
    seed_hash = mix(mix(np.array([seed], np.uint64)) + np.array([stream], np.uint64))
    return torch.Generator().manual_seed(int(seed_hash[0] >> np.uint64(1)))


def _positions_to_tensors(positions: Positions, score: Array, temperature: float) -> tuple[Tensor, ...]:
    policy = torch.from_numpy(positions.policy).float() ** (1 / temperature)
    tensors = (
        torch.from_numpy(positions.observation),
        functional.normalize(policy, p=1),
        torch.from_numpy(score).float(),
    )
    return (*tensors, torch.from_numpy(positions.choices)) if isinstance(positions, OpenSpielPositions) else tensors

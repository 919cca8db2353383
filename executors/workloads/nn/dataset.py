"""The positions that one training job learns from, split and dealt by pure functions of the seed."""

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
from executors.workloads.shards import Positions

#: positions on which a net is judged at most, from all games held back: more would take longer than a short training
JUDGED = 4096


def mix(values: NDArray[np.uint64]) -> NDArray[np.uint64]:
    """Spread 64-bit integers evenly: the finaliser of splitmix64 (Steele et al., OOPSLA 2014)."""
    with np.errstate(over="ignore"):
        values = values + np.uint64(0x9E3779B97F4A7C15)
        values = (values ^ (values >> np.uint64(30))) * np.uint64(0xBF58476D1CE4E5B9)
        values = (values ^ (values >> np.uint64(27))) * np.uint64(0x94D049BB133111EB)
        return values ^ (values >> np.uint64(31))


def validates(positions: Positions, share: float) -> NDArray[np.bool_]:
    """Bool [rows]: held back from training.

    Decided for whole games by a hash of (seed, game), so a game stays on its side in every window.
    """
    name = mix(mix(positions.seed.astype(np.uint64)) + positions.game.astype(np.uint64))
    return (name >> np.uint64(11)).astype(np.float64) * 2.0**-53 < share


class Window:
    """Training and validation positions, dealt in batches for one device.

    The positions stay in host memory: a window grows with the games played, and a job's GPU memory must not.

    Scores are learnt from the targets of the search and judged by the outcomes of games.

    A search puts nearly all weight on one action. At a ``temperature`` above 1 its policy also tells how good the
    others are, and a net learns more from each position.
    """

    def __init__(
        self, game: AnyGame, positions: Positions, share: float, device: torch.device, temperature: float = 1
    ) -> None:
        self.device = device
        self.symmetries = [
            (torch.from_numpy(symmetry.cells), torch.from_numpy(symmetry.actions)) for symmetry in game.symmetries
        ]
        held_back = validates(positions, share)
        rows = np.flatnonzero(held_back)
        learnt, judged = positions.take(~held_back), positions.take(rows[:: max(1, -(-len(rows) // JUDGED))])
        self.training = _tensors(learnt, learnt.target, temperature)
        self.validation = _tensors(judged, judged.score, temperature)
        if len(self) == 0:
            raise WorkloadError("The data hold no position to train on; give shards with more games.")

    @classmethod
    def load(
        cls, game: AnyGame, paths: Sequence[Path], share: float, device: torch.device, temperature: float = 1
    ) -> Window:
        """Read all shards; raises WorkloadError for a missing or foreign one, or when there is no position."""
        parts = [shards.read(path, game.key, game.height, game.width, game.players) for path in paths]
        return cls(game, Positions.join(parts), share, device, temperature)

    def __len__(self) -> int:
        return len(self.training[0])

    def batch(self, seed: int, step: int, size: int) -> tuple[Tensor, Tensor, Tensor]:
        """Deal the batch of one step: every position once an epoch, each through a random symmetry.

        The same (seed, step, size) deals the same batch, which is what makes a resumed job exact.
        """
        rows = len(self)
        size = min(size, rows)
        batches = rows // size
        epoch, place = divmod(step, batches)
        index = _order(rows, seed, epoch)[place * size : (place + 1) * size]
        observation, policy, score = (tensor[index] for tensor in self.training)
        views = len(self.symmetries) + 1
        view = torch.randint(views, (size,), generator=_generator(seed, 2 * step + 1))
        for number, (cells, actions) in enumerate(self.symmetries, start=1):
            seen = view == number
            observation[seen] = observation[seen].flatten(1)[:, cells].view_as(observation[seen])
            policy[seen] = policy[seen][:, actions]
        return observation.to(self.device), policy.to(self.device), score.to(self.device)

    def sample(self, seed: int, step: int, size: int) -> Tensor:
        """Observations [at most ``size``] from all over the window, the same for the same (seed, step)."""
        index = torch.randint(len(self), (min(size, len(self)),), generator=_generator(seed, 2 * step + 1))
        return self.training[0][index].to(self.device)

    def steps_per_epoch(self, size: int) -> int:
        return len(self) // min(size, len(self))


@lru_cache(maxsize=1)
def _order(rows: int, seed: int, epoch: int) -> Tensor:
    """The rows in the order of one epoch. It is kept: to shuffle a large window takes longer than a step."""
    return torch.randperm(rows, generator=_generator(seed, 2 * epoch))


def _generator(seed: int, stream: int) -> torch.Generator:
    name = mix(mix(np.array([seed], np.uint64)) + np.array([stream], np.uint64))
    return torch.Generator().manual_seed(int(name[0] >> np.uint64(1)))


def _tensors(positions: Positions, score: Array, temperature: float) -> tuple[Tensor, Tensor, Tensor]:
    policy = torch.from_numpy(positions.policy).float() ** (1 / temperature)
    return torch.from_numpy(positions.observation), functional.normalize(policy, p=1), torch.from_numpy(score).float()

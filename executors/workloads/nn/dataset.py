"""The dataset of a training job. The validation split and the batches are deterministic functions of the seeds."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import lru_cache
from pathlib import Path

import numpy as np
import torch
from numpy.typing import NDArray
from torch import Tensor

from executors.workloads import shards
from executors.workloads.contract import WorkloadError
from executors.workloads.games.base import AnyGame, Array
from executors.workloads.nn.packed_observations import PackedObservations, UnpackablePlaneError, count_packed_bytes
from executors.workloads.nn.window_builder import WindowBuilder, WindowTensors
from executors.workloads.nn.window_memory import Omission, PartSize, find_omission
from executors.workloads.shards import NO_ACTION, Positions

#: Maximum number of validation positions, sampled across all validation games. Evaluating more would take longer than a
#: short training job.
JUDGED = 4096
_ALL_ROWS = slice(None)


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
    return _select_validation_rows(positions.seed, positions.game, share)


def _select_validation_rows(seeds: Array, game_numbers: Array, share: float) -> NDArray[np.bool_]:
    game_hash = mix(mix(seeds.astype(np.uint64)) + game_numbers.astype(np.uint64))
    return (game_hash >> np.uint64(11)).astype(np.float64) * 2.0**-53 < share


@dataclass(frozen=True, slots=True)
class _Parts:
    """Positions that are read one part at a time, and their total size."""

    positions: Iterable[Positions]
    size: PartSize
    omission: Omission | None = None
    #: Whether the training observations are stored as `PackedObservations`.
    is_packed: bool = False


class Window:
    """A training window: the training and validation positions, served in batches to one device.

    The positions stay in host memory, because the window grows with the number of games and a job's GPU memory use must
    not.

    The score head is trained on targets that include search estimates, and validated against actual game outcomes.

    A search puts nearly all probability on one action. A ``temperature`` above 1 softens the policy target, so that the
    network also learns how good the other actions are.
    """

    def __init__(
        self, game: AnyGame, positions: Positions | _Parts, share: float, device: torch.device, temperature: float = 1
    ) -> None:
        self.device = device
        self.symmetries = [
            (torch.from_numpy(symmetry.cells), torch.from_numpy(symmetry.actions)) for symmetry in game.symmetries
        ]
        self._cell_sources = [symmetry.cells for symmetry in game.symmetries]
        self._action_sources = [symmetry.actions for symmetry in game.symmetries]
        action_images = np.stack([np.arange(game.actions), *self._action_sources]).argsort(1).astype(np.int32)
        # The first column maps the padding NO_ACTION, which precedes action 0, to itself.
        self._action_images = np.pad(action_images, ((0, 0), (1, 0)), constant_values=NO_ACTION)
        if isinstance(positions, Positions):
            positions = _Parts([positions], _measure_part(validates(positions, share), positions.policy))
        if positions.size.training_rows == 0:
            raise WorkloadError("The data files contain no training positions; provide shards with more games.")
        training, validation = _split_into_builders(positions, share)
        self.training: WindowTensors = training.finish(temperature)
        self.validation: WindowTensors = validation.finish(temperature)
        #: For each training position of an OpenSpiel game, the number of rows until its player's last turn.
        self.rows_to_last_turn = training.rows_to_last_turn
        #: The files that `load` omitted, if any.
        self.omission = positions.omission

    @classmethod
    def load(
        cls,
        game: AnyGame,
        paths: Sequence[Path],
        share: float,
        device: torch.device,
        temperature: float = 1,
        most_bytes: int | None = None,
    ) -> Window:
        """Load the shards, which are listed oldest first. Omit the oldest if the window would exceed `most_bytes`.

        Raises WorkloadError if a shard is missing or invalid, or if there are no positions.
        """
        sizes = [_measure_shard(path, game, share) for path in paths]
        if not any(size.training_rows for size in sizes):
            # All of a few imported games can fall into the validation set.
            share, sizes = 0, [_measure_shard(path, game, 0) for path in paths]
        example = game.observe(game.start(1))[0]

        def load_shards(observation_bytes: int, *, is_packed: bool) -> Window:
            omission = None if most_bytes is None else find_omission(game, sizes, observation_bytes, most_bytes)
            first = omission.files if omission else 0
            positions = (shards.read_for(path, game) for path in paths[first:])
            parts = _Parts(positions, sum(sizes[first:], PartSize()), omission, is_packed)
            return cls(game, parts, share, device, temperature)

        if game.openspiel and (packed_bytes := count_packed_bytes(example.shape)) < example.nbytes:
            # A game with other planes almost always shows them in its first file, so little time is lost.
            with suppress(UnpackablePlaneError):
                return load_shards(packed_bytes, is_packed=True)
        return load_shards(example.nbytes, is_packed=False)

    def __len__(self) -> int:
        return len(self.training[0])

    def batch(
        self, seed: int, step: int, size: int, *, with_last_turn: bool = False, part: slice = _ALL_ROWS
    ) -> tuple[Tensor, ...]:
        """Return the batch for one step. Each position is used once per epoch, with a random symmetry applied.

        A batch holds observations, policy targets and score targets. For an OpenSpiel game it also holds the actions to
        which the policy targets refer and, if ``with_last_turn`` is set, the observations at the players' last turns.

        The batch depends only on (seed, step, size), so a resumed job continues exactly as if it had not stopped.
        Only the rows in ``part`` are prepared and returned.
        """
        rows = len(self)
        size = min(size, rows)
        batches = rows // size
        epoch, batch_index = divmod(step, batches)
        index = _shuffle_rows_for_epoch(rows, seed, epoch)[batch_index * size : (batch_index + 1) * size]
        generator = _create_seeded_generator(seed, 2 * step + 1)
        symmetry_ids = torch.randint(len(self.symmetries) + 1, (size,), generator=generator)
        arrays = self._assemble_rows(index.numpy()[part], symmetry_ids.numpy()[part], with_last_turn=with_last_turn)
        tensors = [torch.from_numpy(array) for array in arrays]
        if self.device.type == "cuda":
            # Only a copy from pinned memory lets this process prepare the next batch while the GPU is still working.
            tensors = [tensor.pin_memory() for tensor in tensors]
        return tuple(tensor.to(self.device, non_blocking=True) for tensor in tensors)

    def _assemble_rows(self, index: Array, symmetry_ids: Array, *, with_last_turn: bool) -> list[Array]:
        """Return the arrays of a batch. NumPy's `take` is several times faster here than torch's indexing."""
        rows_by_symmetry = [np.flatnonzero(symmetry_ids == number + 1) for number in range(len(self.symmetries))]
        observation, policy, score, *sparse = (_copy_rows(column, index) for column in self.training)
        _permute_rows(observation, self._cell_sources, rows_by_symmetry)
        arrays = [observation, policy, score]
        if sparse:
            offsets = symmetry_ids * self._action_images.shape[1] - NO_ACTION
            arrays.append(self._action_images.take(offsets[:, None] + sparse[0]))
        else:
            _permute_rows(policy, self._action_sources, rows_by_symmetry)
        if with_last_turn:
            last_turn = _copy_rows(self.training[0], index + self.rows_to_last_turn.numpy()[index])
            _permute_rows(last_turn, self._cell_sources, rows_by_symmetry)
            arrays.append(last_turn)
        return arrays

    def sample(self, seed: int, step: int, size: int) -> Tensor:
        """Return up to ``size`` random training observations. The same (seed, step) gives the same sample."""
        index = torch.randint(
            len(self), (min(size, len(self)),), generator=_create_seeded_generator(seed, 2 * step + 1)
        )
        return self.training[0][index].to(self.device)

    def steps_per_epoch(self, size: int) -> int:
        return len(self) // min(size, len(self))


def _copy_rows(column: Tensor | PackedObservations, index: Array) -> Array:
    if isinstance(column, PackedObservations):
        return column.unpack_rows(index)
    return column.numpy().take(index, 0)


def _permute_rows(array: Array, permutations: Sequence[Array], rows_by_permutation: Sequence[Array]) -> None:
    """Apply each permutation of cells or actions to its rows of a contiguous array, in place."""
    for sources, rows in zip(permutations, rows_by_permutation, strict=True):
        planes = array.reshape(len(array), -1, len(sources))
        planes[rows] = planes.take(rows, 0).take(sources, 2)


@lru_cache(maxsize=1)
def _shuffle_rows_for_epoch(rows: int, seed: int, epoch: int) -> Tensor:
    """Return an epoch's shuffled row order, cached because shuffling can take longer than a training step."""
    return torch.randperm(rows, generator=_create_seeded_generator(seed, 2 * epoch))


def _create_seeded_generator(seed: int, stream: int) -> torch.Generator:
    seed_hash = mix(mix(np.array([seed], np.uint64)) + np.array([stream], np.uint64))
    return torch.Generator().manual_seed(int(seed_hash[0] >> np.uint64(1)))


def _measure_shard(path: Path, game: AnyGame, share: float) -> PartSize:
    columns = shards.read_outline(path, game)
    return _measure_part(_select_validation_rows(columns["seed"], columns["game"], share), columns["policy"])


def _measure_part(is_validation: NDArray[np.bool_], policy: Array) -> PartSize:
    validation_rows = int(np.count_nonzero(is_validation))
    return PartSize(len(is_validation) - validation_rows, validation_rows, policy.shape[1])


def _split_into_builders(parts: _Parts, share: float) -> tuple[WindowBuilder, WindowBuilder]:
    """Return the training and the validation positions. Only they and one part are in memory at a time."""
    size = parts.size
    stride = max(1, -(-size.validation_rows // JUDGED))
    training = WindowBuilder(size.training_rows, size.policy_width, is_packed=parts.is_packed)
    validation = WindowBuilder(-(-size.validation_rows // stride), size.policy_width, is_packed=False)
    earlier_validation_rows = 0
    for part in parts.positions:
        is_validation = validates(part, share)
        validation_rows = np.flatnonzero(is_validation)
        training.append(part, part.target, np.flatnonzero(~is_validation))
        validation.append(part, part.score, validation_rows[-earlier_validation_rows % stride :: stride])
        earlier_validation_rows += len(validation_rows)
    return training, validation

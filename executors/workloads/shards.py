"""Self-play data shards: NPZ files that are written deterministically, so equal content gives identical bytes."""

from __future__ import annotations

import io
import zipfile
import zlib
from collections.abc import Sequence
from dataclasses import dataclass, fields
from pathlib import Path
from typing import Any, Self

import numpy as np
from numpy.typing import NDArray

from executors.storage.durable_files import write_atomically
from executors.workloads.contract import WorkloadError, read_bounded

FORMAT = 1
MAX_SHARD_BYTES = 4 << 30
_EPOCH = (1980, 1, 1, 0, 0, 0)
#: Exceptions that zipfile raises for a corrupt archive. NotImplementedError means an unknown compression method or
#: flag.
_CORRUPT_ZIP_ERRORS = (zipfile.BadZipFile, zlib.error, NotImplementedError)

Array = NDArray[Any]


@dataclass(frozen=True, slots=True)
class Positions:
    """Training positions, one per row.

    - ``observation``, int8 [rows, height, width]: as defined by the game.
    - ``policy``, float16 [rows, actions]: the policy target.
    - ``score``, float16 [rows, players]: the game outcome, starting with the player to move.
    - ``target``, float16 [rows, players]: the score target, which mixes the outcome with search estimates.
    - ``game``, int64 [rows]: the game number. The pair (``seed``, ``game``) identifies a game.
    - ``ply``, int32 [rows]: the index of the position within its game.
    - ``seed``, int64 [rows]: the seed of the job that played the game.
    """

    observation: Array
    policy: Array
    score: Array
    target: Array
    game: Array
    ply: Array
    seed: Array

    def __len__(self) -> int:
        return len(self.game)

    @property
    def games(self) -> int:
        """The number of distinct games. The rows of each game must be contiguous."""
        return int(len(self) > 0) + int(np.count_nonzero(np.diff(self.game)))

    @classmethod
    def join(cls, parts: Sequence[Self]) -> Self:
        return cls(*(np.concatenate([getattr(part, field.name) for part in parts]) for field in fields(cls)))

    def take(self, index: Array) -> Self:
        return type(self)(*(getattr(self, field.name)[index] for field in fields(self)))


_DTYPES = {
    "observation": np.int8,
    "policy": np.float16,
    "score": np.float16,
    "target": np.float16,
    "game": np.int64,
    "ply": np.int32,
    "seed": np.int64,
}


def write(path: Path, config: str, positions: Positions) -> None:
    """Write one shard. Equal positions produce identical bytes."""
    arrays: dict[str, Array] = {
        "format": np.array(FORMAT, np.int64),
        "config": np.frombuffer(config.encode(), np.uint8),
    }
    for name, dtype in _DTYPES.items():
        arrays[name] = np.ascontiguousarray(getattr(positions, name).astype(dtype, copy=False))
    archive_buffer = io.BytesIO()
    with zipfile.ZipFile(archive_buffer, "w", zipfile.ZIP_DEFLATED, compresslevel=4) as archive:
        for name, array in arrays.items():
            array_buffer = io.BytesIO()
            np.lib.format.write_array(array_buffer, array, allow_pickle=False)
            # numpy.savez would store the current time in every archive member.
            entry = zipfile.ZipInfo(f"{name}.npy", date_time=_EPOCH)
            entry.compress_type = zipfile.ZIP_DEFLATED
            archive.writestr(entry, array_buffer.getvalue())
    write_atomically(path, archive_buffer.getvalue())


def read(path: Path, config: str, height: int, width: int, players: int) -> Positions:
    """Read and validate a shard.

    Raises WorkloadError if the shard is missing or corrupt, belongs to another game, or has arrays of the wrong shape.
    """
    file_bytes = read_bounded(path, MAX_SHARD_BYTES, "data file")
    try:
        with np.load(io.BytesIO(file_bytes), allow_pickle=False) as archive:
            # Shards from release 0.1.0 have no `target` array, so the game outcome is used instead.
            stored_names = {name: "score" if name == "target" and name not in archive else name for name in _DTYPES}
            arrays = {"format": archive["format"], "config": archive["config"]}
            arrays |= {name: archive[stored_as] for name, stored_as in stored_names.items()}
    except (ValueError, KeyError, EOFError, OSError, AttributeError, TypeError, *_CORRUPT_ZIP_ERRORS) as error:
        raise WorkloadError(f"The data file {path} is not a self-play shard in the built-in format.") from error
    if arrays.pop("format").tolist() != FORMAT:
        raise WorkloadError(f"The data file {path} has a format version that this release does not support.")
    shard_config = arrays.pop("config").tobytes().decode(errors="replace")
    if shard_config != config:
        raise WorkloadError(f"The data file {path} contains games of {shard_config}, not {config}.")
    rows = arrays["game"].shape[:1]
    shapes = {"observation": (*rows, height, width), "policy": (*rows, width)}
    shapes |= dict.fromkeys(("score", "target"), (*rows, players))
    for name, array in arrays.items():
        if array.shape != shapes.get(name, rows) or array.dtype != _DTYPES[name]:
            raise WorkloadError(f"The {name} array in the data file {path} has the wrong shape or type.")
        if array.dtype == np.float16 and not bool(np.isfinite(array).all()):
            raise WorkloadError(f"The {name} array in the data file {path} contains NaN or infinite values.")
    return Positions(**arrays)

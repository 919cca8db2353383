"""Self-play data shards: NPZ files that are written deterministically, so equal content gives identical bytes."""

from __future__ import annotations

import io
import zipfile
import zlib
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, fields
from pathlib import Path
from typing import Any, Self

import numpy as np
from numpy.typing import NDArray

from executors.storage.durable_files import write_atomically
from executors.workloads.contract import WorkloadError, read_bounded
from executors.workloads.games.base import AnyGame

#: Format 2 holds `OpenSpielPositions`, and format 3 adds chance events. A shard has the oldest format that can hold it.
FORMAT, OPENSPIEL_FORMAT, CHANCE_FORMAT = 1, 2, 3
#: Fills the rows of `OpenSpielPositions.choices` and `OpenSpielPositions.moves`.
NO_ACTION = -1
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
        columns = {field.name: [getattr(part, field.name) for part in parts] for field in fields(parts[0])}
        return type(parts[0])(**{name: concatenate_padded(arrays) for name, arrays in columns.items()})

    def take(self, index: Array) -> Self:
        return type(self)(*(getattr(self, field.name)[index] for field in fields(self)))


@dataclass(frozen=True, slots=True)
class OpenSpielPositions(Positions):
    """Training positions of an OpenSpiel game. The policy is sparse, because few of chess's 4,674 actions are legal.

    - ``observation``, float16 [rows, planes, height, width].
    - ``choices``, int32 [rows, most legal actions]: the legal actions, padded with NO_ACTION.
    - ``policy``, float16, with the shape of ``choices``: the policy target for each of these actions.
    - ``moves``, int32 [rows, any]: the action that was played, padded with NO_ACTION. In the first row of a game, the
      actions of the random opening precede it.

    A chance event is a row without choices, whose move is the outcome. Those before the first row are in its moves.
    """

    choices: Array
    moves: Array


def concatenate_padded(arrays: Sequence[Array]) -> Array:
    """Concatenate arrays. Narrower matrices are padded: with NO_ACTION if they hold integers, and otherwise with 0."""
    if arrays[0].ndim == 2:
        width = max(array.shape[1] for array in arrays)
        fill = NO_ACTION if arrays[0].dtype.kind == "i" else 0
        arrays = [
            array
            if array.shape[1] == width
            else np.pad(array, ((0, 0), (0, width - array.shape[1])), constant_values=fill)
            for array in arrays
        ]
    return np.concatenate(arrays)


_DTYPES: dict[str, type] = {
    "observation": np.int8,
    "policy": np.float16,
    "score": np.float16,
    "target": np.float16,
    "game": np.int64,
    "ply": np.int32,
    "seed": np.int64,
}
_OPENSPIEL_DTYPES = _DTYPES | {"observation": np.float16, "choices": np.int32, "moves": np.int32}


def write(
    path: Path,
    config: str,
    positions: Positions,
    openspiel: str = "",
    *,
    has_chance: bool = False,
    compression_level: int = 6,
) -> None:
    """Write one shard, of the OpenSpiel game ``openspiel`` if it is given. Equal positions produce identical bytes."""
    arrays: dict[str, Array] = {
        "format": np.array(CHANCE_FORMAT if has_chance else OPENSPIEL_FORMAT if openspiel else FORMAT, np.int64),
        "config": np.frombuffer(config.encode(), np.uint8),
    }
    if openspiel:
        arrays["openspiel"] = np.frombuffer(openspiel.encode(), np.uint8)
    dtypes = _OPENSPIEL_DTYPES if openspiel else _DTYPES
    for name, dtype in dtypes.items():
        arrays[name] = np.ascontiguousarray(getattr(positions, name).astype(dtype, copy=False))
    archive_buffer = io.BytesIO()
    with zipfile.ZipFile(archive_buffer, "w", zipfile.ZIP_DEFLATED) as archive:
        for name, array in arrays.items():
            array_buffer = io.BytesIO()
            np.lib.format.write_array(array_buffer, array, allow_pickle=False)
            # numpy.savez would store the current time in every archive member.
            entry = zipfile.ZipInfo(f"{name}.npy", date_time=_EPOCH)
            entry.compress_type = zipfile.ZIP_DEFLATED
            archive.writestr(entry, array_buffer.getbuffer(), compresslevel=compression_level)
    write_atomically(path, archive_buffer.getvalue())


def read(path: Path, config: str, height: int, width: int, players: int) -> Positions:
    """Read and validate a shard of a built-in game.

    Raises WorkloadError if the shard is missing or corrupt, belongs to another game, or has arrays of the wrong shape.
    """
    arrays = _read_shard_arrays(path, config, "")
    shapes = {"observation": (height, width), "policy": (width,), "score": (players,), "target": (players,)}
    _validate_shard_arrays(path, arrays, _DTYPES, shapes)
    return Positions(**arrays)


def read_for(path: Path, game: AnyGame) -> Positions:
    """Read and validate a shard of any game. Raises WorkloadError like `read`."""
    if not game.openspiel:
        return read(path, game.key, game.height, game.width, game.players)
    arrays = _read_shard_arrays(path, game.key, game.openspiel)
    shapes = {"observation": game.observe(game.start(0)).shape[1:], "moves": arrays["moves"].shape[1:2] or (1,)}
    shapes |= dict.fromkeys(("policy", "choices"), arrays["choices"].shape[1:2] or (1,))
    shapes |= dict.fromkeys(("score", "target"), (game.players,))
    _validate_shard_arrays(path, arrays, _OPENSPIEL_DTYPES, shapes)
    # Outcomes have their own numbers, and only a replay uses the moves.
    for name in ("choices",) if game.has_chance else ("choices", "moves"):
        if arrays[name].min(initial=0) < NO_ACTION or arrays[name].max(initial=0) >= game.actions:
            raise WorkloadError(f"The {name} array in the data file {path} contains actions that do not exist.")
    return OpenSpielPositions(**arrays)


def read_outline(path: Path, game: AnyGame) -> dict[str, Array]:
    """Read only a shard's `seed`, `game` and `policy`, which determine its size in a window. Raises WorkloadError."""
    arrays = _read_shard_arrays(path, game.key, game.openspiel, ("seed", "game", "policy"))
    shapes = {"policy": arrays["policy"].shape[1:2] or (1,)}
    _validate_shard_arrays(path, arrays, _OPENSPIEL_DTYPES if game.openspiel else _DTYPES, shapes)
    return arrays


def openspiel_game(path: Path) -> str:
    """Return the OpenSpiel game that a shard contains, or "" for a built-in game. Raises WorkloadError."""
    with _open_shard(path) as archive:
        return _decode_text_array(archive.get("openspiel"))


@contextmanager
def _open_shard(path: Path) -> Iterator[Mapping[str, Array]]:
    file_bytes = read_bounded(path, MAX_SHARD_BYTES, "data file")
    try:
        with np.load(io.BytesIO(file_bytes), allow_pickle=False) as archive:
            yield archive
    except (ValueError, KeyError, EOFError, OSError, AttributeError, TypeError, *_CORRUPT_ZIP_ERRORS) as error:
        raise WorkloadError(f"The data file {path} is not a self-play shard in the built-in format.") from error


def _decode_text_array(array: Array | None) -> str:
    return "" if array is None else array.tobytes().decode(errors="replace")


def _read_shard_arrays(path: Path, config: str, openspiel: str, names: Sequence[str] = ()) -> dict[str, Array]:
    with _open_shard(path) as archive:
        if archive["format"].tolist() not in (FORMAT, OPENSPIEL_FORMAT, CHANCE_FORMAT):
            raise WorkloadError(f"The data file {path} has a format version that this release does not support.")
        for stored, expected in (
            (_decode_text_array(archive["config"]), config),
            (_decode_text_array(archive.get("openspiel")), openspiel),
        ):
            if stored != expected:
                raise WorkloadError(
                    f"The data file {path} contains games of {stored or 'a built-in game'}, "
                    f"not {expected or 'a built-in game'}."
                )
        dtypes = _OPENSPIEL_DTYPES if openspiel else _DTYPES
        stored_names = {name: name for name in names or dtypes}
        if "target" in stored_names and "target" not in archive:
            # Shards from release 0.1.0 have no `target` array, so the game outcome is used instead.
            stored_names["target"] = "score"
        return {name: archive[stored_name] for name, stored_name in stored_names.items()}


def _validate_shard_arrays(
    path: Path, arrays: Mapping[str, Array], dtypes: Mapping[str, type], row_shapes: Mapping[str, tuple[int, ...]]
) -> None:
    rows = arrays["game"].shape[:1] or (0,)
    for name, array in arrays.items():
        if array.shape != (*rows, *row_shapes.get(name, ())) or array.dtype != dtypes[name]:
            raise WorkloadError(f"The {name} array in the data file {path} has the wrong shape or type.")
        if array.dtype == np.float16 and not _is_finite_float16(array):
            raise WorkloadError(f"The {name} array in the data file {path} contains NaN or infinite values.")


def _is_finite_float16(array: Array) -> bool:
    """Compare the bits with those of infinity, because `np.isfinite` takes longer than decompressing the array."""
    largest_positive, largest_negative = array.view(np.int16).max(initial=0), array.view(np.uint16).max(initial=0)
    return bool(largest_positive < 0x7C00 and largest_negative < 0xFC00)

"""Model files, read without torch: a zip archive of a pickled description and the raw numbers of each tensor."""

from __future__ import annotations

import io
import math
import pickle
import zipfile
import zlib
from collections import OrderedDict
from collections.abc import Mapping
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Any

import numpy as np

from executors.workloads.contract import WorkloadError, read_bounded
from executors.workloads.games.base import Array
from executors.workloads.games.boards import CONFIGS

FORMAT = 1
MAX_CHANNELS, MAX_BLOCKS = 512, 64
STEM = 7  # cells on a side of the first convolution: a line of four through a cell lies within three cells of it
POLICY_MAPS, SCORE_MAPS, SCORE_HIDDEN = 16, 16, 32
LANDING = 1  # the code of a cell where the next disc of its column lands
DISCS = 2  # codes of an observation from this one on are discs; their number says whose turn it is
MAX_MODEL_BYTES = 1 << 30
_NUMBERS = {"FloatStorage": np.float32, "LongStorage": np.int64}


@dataclass(frozen=True, slots=True)
class NetSpec:
    """Everything that fixes the shape of a network; stored with its weights.

    ``rows``: whether it knows the rows of the board and whose turn it is. Models of release 0.1 do not.
    ``lines``: whether it is told the lines through each cell, and its blocks see whole columns and the whole board.
    Releases before feature level 3 do not read such models.
    """

    config: str
    channels: int
    blocks: int
    rows: bool = True
    lines: bool = False

    def description(self) -> dict[str, object]:
        """What a model file says; what the net lacks is left out, so that earlier releases read it."""
        return {name: value for name, value in asdict(self).items() if value is not False}


@dataclass(frozen=True, slots=True)
class Model:
    """What a model file holds; ``steps`` is how many optimiser steps its weights have seen."""

    spec: NetSpec
    steps: int
    weights: Mapping[str, Array]


def read(path: Path, config: str) -> Model:
    """Read the model of a config.

    Raises WorkloadError when the file is missing, is not a model, or belongs to another config.
    """
    stored = read_bounded(path, MAX_MODEL_BYTES, "model")
    try:
        with zipfile.ZipFile(io.BytesIO(stored)) as archive:
            content = _PlainReader(archive).load()
    except (
        *(zipfile.BadZipFile, zlib.error, NotImplementedError, pickle.UnpicklingError, EOFError, OSError),
        *(ValueError, KeyError, TypeError, AttributeError, IndexError, RuntimeError, StopIteration),
    ) as error:
        raise WorkloadError(f"The file {path} is not a model of this project.") from error
    if not isinstance(content, dict):
        raise WorkloadError(f"The file {path} is not a model of this project.")
    spec, steps = _spec(path, content)
    if spec.config != config:
        raise WorkloadError(f"The model {path} plays {spec.config}, not {config}; give one of {config}.")
    weights = content.get("weights")
    if not isinstance(weights, dict) or not all(isinstance(weight, np.ndarray) for weight in weights.values()):
        raise WorkloadError(f"The weights in the model {path} do not fit its own description.")
    if not all(bool(np.isfinite(weight).all()) for weight in weights.values()):
        raise WorkloadError(f"The model {path} has weights that are not finite numbers; train it again.")
    return Model(spec, steps, weights)


class _PlainReader(pickle.Unpickler):
    """Builds plain values and arrays of numbers; a file that asks for anything else is refused."""

    def __init__(self, archive: zipfile.ZipFile) -> None:
        self._archive = archive
        (name,) = (name for name in archive.namelist() if name.endswith("/data.pkl"))
        self._folder = name.removesuffix("data.pkl")
        if any(entry.compress_type != zipfile.ZIP_STORED for entry in archive.infolist()):
            raise pickle.UnpicklingError("a model's numbers are stored as they are")
        super().__init__(io.BytesIO(archive.read(name)))

    def find_class(self, module: str, name: str) -> Any:
        match module, name:
            case "collections", "OrderedDict":
                return OrderedDict
            case "torch._utils", "_rebuild_tensor_v2":
                return _tensor
            case "torch", _ if name in _NUMBERS:
                return np.dtype(_NUMBERS[name])
        raise pickle.UnpicklingError(f"{module}.{name} has no place in a model")

    def persistent_load(self, identity: Any) -> Array:
        _, numbers, name, _, _ = identity
        return np.frombuffer(self._archive.read(f"{self._folder}data/{name}"), numbers.newbyteorder("<"))


def _tensor(numbers: Array, offset: int, shape: tuple[int, ...], strides: tuple[int, ...], *_: Any) -> Array:
    """A tensor as it lies in its numbers; numpy checks that it lies inside."""
    if math.prod(shape) > len(numbers):
        raise pickle.UnpicklingError("a tensor is larger than its numbers")
    size = numbers.itemsize
    return np.ndarray(shape, numbers.dtype, numbers, offset * size, tuple(stride * size for stride in strides)).copy()


def _spec(path: Path, content: dict[str, Any]) -> tuple[NetSpec, int]:
    if content.get("format") != FORMAT:
        raise WorkloadError(f"The model {path} has format {content.get('format')!r}, this release reads {FORMAT}.")
    described, steps = content.get("spec"), content.get("steps")
    try:
        spec = NetSpec(**{"rows": False} | described)  # type: ignore[operator]
    except TypeError as error:
        raise WorkloadError(f"The model {path} does not describe its network.") from error
    sizes = {"channels": (spec.channels, MAX_CHANNELS), "blocks": (spec.blocks, MAX_BLOCKS)}
    for name, (size, most) in sizes.items():
        if type(size) is not int or not 0 <= size <= most:
            raise WorkloadError(f"The model {path} asks for {size!r} {name}; 0 to {most} are possible.")
    if spec.config not in CONFIGS or type(steps) is not int or steps < 0:
        raise WorkloadError(f"The model {path} does not say which game it plays or how long it was trained.")
    return spec, steps

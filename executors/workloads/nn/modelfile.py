"""Reads model files without torch. A model file is a zip archive of pickled metadata and raw tensor data."""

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

from executors.engines.learner_parameters import ARCHITECTURE, BLOCKS, CHANNELS
from executors.workloads.contract import WorkloadError, read_bounded
from executors.workloads.games.base import AnyGame, Array
from executors.workloads.games.boards import CONFIGS

#: Format 2 adds the OpenSpiel game and the ONNX graph. Format 3 adds architecture 2 and the int8 graph. A model keeps
#: the oldest format that can hold it, so that earlier releases can read it.
FORMAT, OPENSPIEL_FORMAT, ARCHITECTURE_FORMAT = 1, 2, 3
LATEST_ARCHITECTURE = int(ARCHITECTURE.maximum)
MAX_CHANNELS, MAX_BLOCKS = int(CHANNELS.maximum), int(BLOCKS.maximum)
STEM = 7  # Kernel size of the first convolution, which covers every line of four through the center cell.
POLICY_MAPS, SCORE_MAPS, SCORE_HIDDEN = 16, 16, 32
LANDING = 1  # Observation code of the cell where the column's next disc lands.
DISCS = 2  # Observation codes from this value up are discs. The disc count determines whose turn it is.
MAX_MODEL_BYTES = 1 << 30
_STORAGE_DTYPES = {"FloatStorage": np.float32, "LongStorage": np.int64, "ByteStorage": np.uint8}


@dataclass(frozen=True, slots=True)
class NetSpec:
    """The architecture of a network, stored with its weights.

    ``rows``: whether the network has a bias for each board row and seat to move. Models from release 0.1 do not.
    ``lines``: whether the network receives line features, and its blocks use column and board averages.
    ``openspiel``: the OpenSpiel game that the network plays. Such a network has neither ``rows`` nor ``lines``.
    ``architecture``: the version of the network for OpenSpiel games. Version 2 also predicts the final board, sees the
    corrected board of a game whose shape OpenSpiel declares wrongly, and plays in int8 on CPUs.
    """

    config: str
    channels: int
    blocks: int
    rows: bool = True
    lines: bool = False
    openspiel: str = ""
    architecture: int = 1

    @classmethod
    def of(cls, game: AnyGame, channels: int, blocks: int, *, lines: bool = False, architecture: int = 1) -> NetSpec:
        """Return the spec of a new network for a game."""
        return cls(game.key, channels, blocks, not game.openspiel, lines, game.openspiel, architecture)

    def description(self) -> dict[str, object]:
        """Return the spec for a model file, omitting disabled features so that older releases can read it."""
        fields = {name: value for name, value in asdict(self).items() if value is not False and value != ""}
        if self.architecture == 1:
            del fields["architecture"]
        return fields


@dataclass(frozen=True, slots=True)
class Model:
    """The contents of a model file. ``steps`` is the number of optimizer steps that the weights were trained for.

    ``graph`` is the network in ONNX format. Only models of OpenSpiel games contain one. ``int8_graph`` is a faster
    approximation of it, which a model of architecture 2 may contain.
    """

    spec: NetSpec
    steps: int
    weights: Mapping[str, Array]
    graph: bytes = b""
    int8_graph: bytes = b""


def read(path: Path, config: str | None = None) -> Model:
    """Read a model file. If a game config is given, the model must belong to it.

    Raises WorkloadError if the file is missing, is not a valid model, or belongs to another config.
    """
    file_bytes = read_bounded(path, MAX_MODEL_BYTES, "model")
    try:
        with zipfile.ZipFile(io.BytesIO(file_bytes)) as archive:
            content = _RestrictedUnpickler(archive).load()
    except (
        *(zipfile.BadZipFile, zlib.error, NotImplementedError, pickle.UnpicklingError, EOFError, OSError),
        *(ValueError, KeyError, TypeError, AttributeError, IndexError, RuntimeError, StopIteration),
    ) as error:
        raise WorkloadError(f"The file {path} is not a model in the built-in format.") from error
    if not isinstance(content, dict):
        raise WorkloadError(f"The file {path} is not a model in the built-in format.")
    spec, steps = _parse_architecture_and_step_count(path, content)
    if config is not None and spec.config != config:
        raise WorkloadError(f"The model {path} is for config {spec.config}, not {config}; use a model for {config}.")
    weights = content.get("weights")
    if not isinstance(weights, dict) or not all(isinstance(weight, np.ndarray) for weight in weights.values()):
        raise WorkloadError(f"The weights in the model {path} do not match its declared architecture.")
    if not all(bool(np.isfinite(weight).all()) for weight in weights.values()):
        raise WorkloadError(f"The model {path} has NaN or infinite weights; train it again.")
    graphs = (content.get(name) for name in ("graph", "int8_graph"))
    return Model(spec, steps, weights, *(graph.tobytes() if isinstance(graph, np.ndarray) else b"" for graph in graphs))


def read_for(path: Path, game: AnyGame) -> Model:
    """Read a model file like `read`, and also check that it was made for the same rules."""
    model = read(path, game.key)
    if model.spec.openspiel != game.openspiel:
        theirs, ours = (rules or "a built-in game" for rules in (model.spec.openspiel, game.openspiel))
        raise WorkloadError(f"The model {path} plays {theirs}, not {ours}; check --openspiel.")
    return model


class _RestrictedUnpickler(pickle.Unpickler):
    """An unpickler that builds only plain values and numeric arrays, and rejects any other object."""

    def __init__(self, archive: zipfile.ZipFile) -> None:
        self._archive = archive
        (name,) = (name for name in archive.namelist() if name.endswith("/data.pkl"))
        self._folder = name.removesuffix("data.pkl")
        if any(entry.compress_type != zipfile.ZIP_STORED for entry in archive.infolist()):
            raise pickle.UnpicklingError(
                "compressed model archives are not supported; save the model with torch.save()"
            )
        super().__init__(io.BytesIO(archive.read(name)))

    def find_class(self, module: str, name: str) -> Any:
        match module, name:
            case "collections", "OrderedDict":
                return OrderedDict
            case "torch._utils", "_rebuild_tensor_v2":
                return _rebuild_tensor
            case "torch", _ if name in _STORAGE_DTYPES:
                return np.dtype(_STORAGE_DTYPES[name])
        raise pickle.UnpicklingError(f"{module}.{name} is not allowed in a model file")

    def persistent_load(self, identity: Any) -> Array:
        _, dtype, name, _, _ = identity
        return np.frombuffer(self._archive.read(f"{self._folder}data/{name}"), dtype.newbyteorder("<"))


def _rebuild_tensor(storage: Array, offset: int, shape: tuple[int, ...], strides: tuple[int, ...], *_: Any) -> Array:
    """Copy a tensor out of its storage array. numpy checks that the offset and strides stay within bounds."""
    if math.prod(shape) > len(storage):
        raise pickle.UnpicklingError("a tensor is larger than its storage")
    item_size = storage.itemsize
    return np.ndarray(
        shape, storage.dtype, storage, offset * item_size, tuple(stride * item_size for stride in strides)
    ).copy()


def _parse_architecture_and_step_count(path: Path, content: dict[str, Any]) -> tuple[NetSpec, int]:
    if content.get("format") not in (FORMAT, OPENSPIEL_FORMAT, ARCHITECTURE_FORMAT):
        raise WorkloadError(
            f"The model {path} has format {content.get('format')!r}, "
            f"but this release supports only formats {FORMAT} to {ARCHITECTURE_FORMAT}."
        )
    spec_fields, steps = content.get("spec"), content.get("steps")
    try:
        spec = NetSpec(**{"rows": False} | spec_fields)  # type: ignore[operator]
    except TypeError as error:
        raise WorkloadError(f"The model {path} has no valid description of its network architecture.") from error
    sizes = {"channels": (spec.channels, MAX_CHANNELS), "blocks": (spec.blocks, MAX_BLOCKS)}
    for name, (size, limit) in sizes.items():
        if type(size) is not int or not 0 <= size <= limit:
            raise WorkloadError(f"The model {path} specifies {size!r} {name}; expected 0 to {limit}.")
    if type(spec.architecture) is not int or not 1 <= spec.architecture <= LATEST_ARCHITECTURE:
        raise WorkloadError(
            f"The model {path} has architecture {spec.architecture!r}; expected 1 to {LATEST_ARCHITECTURE}. "
            "Upgrade this installation."
        )
    has_game = type(spec.config) is type(spec.openspiel) is str and (spec.openspiel or spec.config in CONFIGS)
    if not has_game or type(steps) is not int or steps < 0:
        raise WorkloadError(f"The model {path} does not specify a valid config and training step count.")
    return spec, steps

"""The inputs of a work item, including a training window that is too large for `AddWork.inputs`."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from statemachine.schema.artifacts import Artifact
from statemachine.schema.work import Work
from statemachine.types import Input


def games_inputs(artifacts: Mapping[str, Artifact], digests: Sequence[str]) -> tuple[Input, ...]:
    """Name the files of a window `games-0000.EXT` and so on, so that their names sort in the given order."""
    width = max(4, len(str(len(digests) - 1)))
    rows = [artifacts.get(digest) for digest in digests]
    return tuple(
        Input(f"games-{number:0{width}d}.{_extension(row.name if row is not None else '')}", digest)
        for number, (row, digest) in enumerate(zip(rows, digests, strict=True))
    )


def _extension(path: str) -> str:
    """Return the extension of a file, or that of the built-in programs' files if it has none."""
    stem, _, extension = path.rpartition("/")[2].rpartition(".")
    return extension if stem and extension else "npz"


def inputs_of(artifacts: Mapping[str, Artifact], work: Work) -> tuple[Input, ...]:
    """Return all inputs of an item: the files of its window, then those of its spec."""
    if not work.window:
        return work.spec.inputs
    return (*games_inputs(artifacts, work.window), *work.spec.inputs)

"""The inputs of a work item, including a training window that is too large for `AddWork.inputs`."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from pathlib import PurePosixPath

from statemachine.schema.artifacts import Artifact
from statemachine.schema.work import Work
from statemachine.types import Input


def games_inputs(artifacts: Mapping[str, Artifact], digests: Sequence[str]) -> tuple[Input, ...]:
    """Name the files of a window `games-0000.EXT` and so on, so that their names sort in the given order."""
    width = max(4, len(str(len(digests) - 1)))
    rows = [artifacts.get(digest) for digest in digests]
    names = [row.name if row is not None else "" for row in rows]
    # Most files of a window have the same name, and parsing a path is slow.
    suffixes = {name: PurePosixPath(name).suffix or ".npz" for name in set(names)}
    return tuple(
        Input(f"games-{number:0{width}d}{suffixes[name]}", digest)
        for number, (name, digest) in enumerate(zip(names, digests, strict=True))
    )


def inputs_of(artifacts: Mapping[str, Artifact], work: Work) -> tuple[Input, ...]:
    """Return all inputs of an item: the files of its window, then those of its spec."""
    if not work.window:
        return work.spec.inputs
    return (*games_inputs(artifacts, work.window), *work.spec.inputs)

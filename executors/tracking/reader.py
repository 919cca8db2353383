"""Reads the losses that this node has kept of trainings."""

from __future__ import annotations

import math
from collections.abc import Sequence
from pathlib import Path
from threading import Lock

from msgspec import Struct

from executors.tracking import tensorboard
from executors.tracking.recorder import FOLDER, run_folder
from executors.tracking.tensorboard import Point
from executors.types import Curve

#: losses that are told, those with the most points first
CURVES = 8
#: files whose points are remembered, so that only what was added is read
REMEMBERED = 16


class _File(Struct):
    read_to: int = 0
    points: list[Point] = []


class LossFiles:
    """The event files below `<data>/losses`, and those of SSH hosts. Threads may share it."""

    def __init__(self, data_dir: Path) -> None:
        self._data_dir = data_dir
        self._files: dict[Path, _File] = {}
        self._lock = Lock()

    def points(self, config: str, work: str) -> list[Point]:
        """What was kept of a training, by step; empty when there is nothing. Blocks.

        A program that was started again goes on from a checkpoint, so what an earlier start said of later steps is out.
        """
        found: list[Point] = []
        folders = (self._data_dir, *self._data_dir.glob("hosts/*"))
        files = [path for one in folders for path in run_folder(one / FOLDER, config, work).glob("*tfevents*")]
        with self._lock:
            for path in sorted(files, key=lambda path: path.name):
                if points := self._read(path):
                    first = min(point.step for point in points)
                    found = [point for point in found if point.step < first] + points
        return found

    def _read(self, path: Path) -> list[Point]:
        file = self._files.pop(path, None) or _File()
        try:
            with path.open("rb") as opened:
                size = opened.seek(0, 2)
                if size < file.read_to:
                    file = _File()  # it was mended
                opened.seek(file.read_to)
                points, read = tensorboard.decode(opened.read())
        except OSError:
            return []
        self._files[path] = _File(file.read_to + read, file.points + points)
        for old in list(self._files)[:-REMEMBERED]:
            del self._files[old]
        return self._files[path].points


def curves(points: Sequence[Point], most: int) -> dict[str, Curve]:
    """The losses in some points, each with so many values at most, evenly over the steps."""
    by_name: dict[str, list[Point]] = {}
    for point in points:
        for name in point.values:
            by_name.setdefault(name, []).append(point)
    longest = sorted(by_name, key=lambda name: -len(by_name[name]))[:CURVES]
    return {name: _curve(name, thinned(by_name[name], most), points[0].at_s) for name in sorted(longest)}


def thinned(points: Sequence[Point], most: int) -> list[Point]:
    """At most so many of some points: the first, and the last one of each of equal spans of steps."""
    if len(points) <= most:
        return list(points)
    first, last = points[0].step, points[-1].step
    width = max(last - first, 1) / (most - 1)
    spans = {max(math.ceil((point.step - first) / width), 1): point for point in points[1:]}
    return [points[0], *(point for _, point in sorted(spans.items()))]


def _curve(name: str, points: Sequence[Point], since_s: float) -> Curve:
    values = [point.values[name] for point in points]
    return Curve(
        [point.step for point in points],
        [round(point.at_s - since_s) for point in points],
        [float(f"{value:.6g}") if math.isfinite(value) else None for value in values],
    )

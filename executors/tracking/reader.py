"""Reads the curves that this node has recorded for training jobs."""

from __future__ import annotations

import math
from collections.abc import Sequence
from pathlib import Path
from threading import Lock

from msgspec import Struct

from executors.tracking import tensorboard
from executors.tracking.curve_names import MAX_CURVES, rank_curve
from executors.tracking.run_directories import FOLDER, get_run_directory
from executors.tracking.tensorboard import ScalarPoint
from executors.types import Curve

#: The number of values per curve in a stored file, which is the most that a client can request.
MAX_STORED_POINTS = 2000
#: Only the curves of the highest priority are stored in such detail, because each request decodes the whole file.
DETAILED_CURVES, MAX_COARSE_POINTS = 8, 300
#: The number of event files whose points are cached, so that only newly appended data has to be read.
MAX_CACHED_FILES = 16


class _CachedFile(Struct):
    read_to: int = 0
    points: list[ScalarPoint] = []


class LossFileReader:
    """Reads the event files under `<data>/losses`, including those recorded for SSH hosts. Thread-safe."""

    def __init__(self, data_dir: Path) -> None:
        self._data_dir = data_dir
        self._files: dict[Path, _CachedFile] = {}
        self._lock = Lock()

    def read_points(self, config: str, work: str) -> list[ScalarPoint]:
        """Return the recorded points of a training work item in step order, or an empty list. Blocks.

        A restarted program resumes from a checkpoint, so points that an earlier run recorded for the repeated steps are
        dropped.
        """
        merged: list[ScalarPoint] = []
        folders = (self._data_dir, *self._data_dir.glob("hosts/*"))
        files = [
            path for folder in folders for path in get_run_directory(folder / FOLDER, config, work).glob("*tfevents*")
        ]
        with self._lock:
            for path in sorted(files, key=lambda path: path.name):
                if points := self._read_event_file(path):
                    first_step = min((point.step for point in points if point.values), default=math.inf)
                    merged = [point for point in merged if point.step < first_step] + points
        return merged

    def _read_event_file(self, path: Path) -> list[ScalarPoint]:
        file = self._files.pop(path, None) or _CachedFile()
        try:
            with path.open("rb") as opened:
                size = opened.seek(0, 2)
                if size < file.read_to:
                    file = _CachedFile()  # The file shrank because it was repaired.
                opened.seek(file.read_to)
                points, consumed_bytes = tensorboard.decode_points(opened.read())
        except OSError:
            return []
        self._files[path] = _CachedFile(file.read_to + consumed_bytes, file.points + points)
        for old in list(self._files)[:-MAX_CACHED_FILES]:
            del self._files[old]
        return self._files[path].points


def build_loss_curves(points: Sequence[ScalarPoint], max_points: int) -> dict[str, Curve]:
    """Group points into one curve per name, each evenly downsampled to at most the given number of values."""
    samples = _sample_each_curve(points, max_points)
    return {name: _build_loss_curve(name, sample, points[0].at_s) for name, sample in samples.items()}


def encode_loss_file(points: Sequence[ScalarPoint], now_s: float) -> bytes:
    """Return an event file with only the values that a client can request."""
    values_by_point: dict[int, dict[str, float]] = {}
    for name, sample in _sample_each_curve(points, MAX_STORED_POINTS).items():
        for point in sample:
            values_by_point.setdefault(id(point), {})[name] = point.values[name]
    kept_points = [point._replace(values=values) for point in points if (values := values_by_point.get(id(point)))]
    if omitted := find_omitted_description(points):
        kept_points.append(ScalarPoint(0, now_s, {}, omitted))
    return tensorboard.encode_file_header(now_s) + tensorboard.encode_points(kept_points)


def find_omitted_description(points: Sequence[ScalarPoint]) -> str:
    """Return the description of the curves and files that a recording has omitted, or "" if it is complete."""
    return next((point.omitted for point in reversed(points) if point.omitted), "")


def _sample_each_curve(points: Sequence[ScalarPoint], max_points: int) -> dict[str, list[ScalarPoint]]:
    by_name: dict[str, list[ScalarPoint]] = {}
    for point in points:
        for name in point.values:
            by_name.setdefault(name, []).append(point)
    names = sorted(by_name, key=rank_curve)[:MAX_CURVES]
    limits = dict.fromkeys(names[DETAILED_CURVES:], min(max_points, MAX_COARSE_POINTS))
    return {name: downsample_loss_points(by_name[name], limits.get(name, max_points)) for name in sorted(names)}


def downsample_loss_points(points: Sequence[ScalarPoint], max_points: int) -> list[ScalarPoint]:
    """Downsample points to a maximum count, keeping the first point and the last point of each equal step range."""
    if len(points) <= max_points:
        return list(points)
    first, last = points[0].step, points[-1].step
    width = max(last - first, 1) / (max_points - 1)
    spans = {max(math.ceil((point.step - first) / width), 1): point for point in points[1:]}
    return [points[0], *(point for _, point in sorted(spans.items()))]


def _build_loss_curve(name: str, points: Sequence[ScalarPoint], since_s: float) -> Curve:
    values = [point.values[name] for point in points]
    return Curve(
        [point.step for point in points],
        [round(point.at_s - since_s) for point in points],
        [float(f"{value:.6g}") if math.isfinite(value) else None for value in values],
    )

"""Loads a training window without the files that cannot be read, so that one bad file does not stop a config."""

from __future__ import annotations

import sys
from collections.abc import Callable, Sequence
from pathlib import Path

from executors.workloads import shards
from executors.workloads.contract import WorkloadError
from executors.workloads.games.base import AnyGame
from executors.workloads.nn.dataset import Window


def load_readable_window(
    game: AnyGame, paths: Sequence[Path], load: Callable[[Sequence[Path]], Window]
) -> tuple[Window | None, list[Path]]:
    """Return the window, or None if no file is readable, and the files that were omitted. Raises WorkloadError."""
    try:
        return load(paths), []
    except WorkloadError:
        unreadable_paths = [path for path in paths if _has_unreadable_content(path, game)]
        if not unreadable_paths:
            raise
    readable_paths = [path for path in paths if path not in unreadable_paths]
    return load(readable_paths) if readable_paths else None, unreadable_paths


def _has_unreadable_content(path: Path, game: AnyGame) -> bool:
    """Raises WorkloadError if the file is missing or the disk fails, which says nothing about the games."""
    try:
        shards.read_for(path, game)
    except WorkloadError as error:
        if isinstance(error.__cause__, OSError) and error.__cause__.errno:
            raise
        print(f"Warning: {error} Training omits this file.", file=sys.stderr)
        return True
    return False

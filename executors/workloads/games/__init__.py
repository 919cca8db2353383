"""The built-in games: their interface, registry and rules."""

from __future__ import annotations

from executors.workloads.contract import WorkloadError
from executors.workloads.games.boards import CONFIGS, board
from executors.workloads.games.dropk import DropK


def load(key: str) -> DropK:
    """Return the game of a config key such as ``hex8_3p``; raises WorkloadError for an unknown key."""
    config = CONFIGS.get(key)
    if config is None:
        raise WorkloadError(f"There is no config {key!r}; the known ones are {', '.join(CONFIGS)}.")
    return DropK(key, board(config.board), config.k, config.players)

"""The built-in games: their interface, registry and rules."""

from __future__ import annotations

from executors.workloads.contract import WorkloadError
from executors.workloads.games.boards import CONFIGS, board
from executors.workloads.games.dropk import DropK


def load(key: str) -> DropK:
    """Return the game for a config key such as ``hex8_3p``. Raises WorkloadError if the key is unknown."""
    config = CONFIGS.get(key)
    if config is None:
        raise WorkloadError(f"Unknown game config {key!r}; expected one of: {', '.join(CONFIGS)}.")
    return DropK(key, board(config.board), config.k, config.players)

"""The built-in games: their interface, registry and rules."""

from __future__ import annotations

import sys

from executors.game_rules.openspiel_defects import find_defect
from executors.workloads.contract import WorkloadError
from executors.workloads.games.boards import CONFIGS, board
from executors.workloads.games.dropk import DropK
from executors.workloads.games.openspiel import OpenSpielGame


def load(key: str, openspiel: str = "") -> DropK | OpenSpielGame:
    """Return the built-in game for a config key such as ``hex8_3p``, or the OpenSpiel game if one is named.

    Raises WorkloadError if the game is unknown or unsupported.
    """
    if openspiel:
        # Earlier releases created configs of such games, which keep running.
        if defect := find_defect(openspiel):
            print(f"Warning: {openspiel} is not played correctly: {defect}.", file=sys.stderr)
        return OpenSpielGame(key, openspiel)
    config = CONFIGS.get(key)
    if config is None:
        raise WorkloadError(f"Unknown config {key!r}; expected one of: {', '.join(CONFIGS)}.")
    return DropK(key, board(config.board), config.k, config.players)

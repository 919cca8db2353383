"""Infers the capacity of a trainer below feature level 7, where that capacity limits generations but not the window."""

from __future__ import annotations

from itertools import islice

from statemachine.settings.game_configs import GameConfig
from statemachine.state import State

#: Number of a config's newest models that are checked for a training window that did not fit into memory.
MAX_CHECKED_MODELS = 64


def infer_memory_capacity(state: State, key: str, config: GameConfig) -> int | None:
    """Return the number of games that the trainer could hold, if it has recently omitted positions."""
    ram_bytes = state.resource_needs(config.training.stage).ram_bytes
    for _, digest in islice(reversed(state.index.models.get(key, ())), MAX_CHECKED_MODELS):
        item, lineage = state.work.get(state.models[digest].work), state.derivations.get(digest)
        if item is None or lineage is None or lineage.window is None:
            continue
        used, omitted = (item.metrics.get(name, "") for name in ("positions", "omitted_positions"))
        if used.isdecimal() and omitted.isdecimal() and state.resource_needs(item.spec).ram_bytes >= ram_bytes:
            return max(lineage.window.games * int(used) // max(int(used) + int(omitted), 1), 1)
    return None

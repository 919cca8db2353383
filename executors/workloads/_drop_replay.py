"""Reconstructs the moves of a built-in game from its rows in a shard."""

from __future__ import annotations

import numpy as np

from executors.workloads import shards
from executors.workloads.games.base import Array
from executors.workloads.games.dropk import Drop, DropK


def restore_drop_game(game: DropK, rows: shards.Positions) -> tuple[Drop, Array]:
    """Return the positions of one game, including the final one, and the actions between them."""
    states = game.restore(rows.observation)
    last_state = states.take(np.array([-1]))
    # The shard does not store the last action. Infer it: that action either won the game or filled the board.
    options = game.winning(last_state) if game.winning(last_state).any() else game.legal(last_state)
    action = np.argmax(np.where(options, 1 + rows.policy[-1:].astype(np.float32), 0), 1)
    states = Drop.join([states, game.step(last_state, action)])
    return states, np.argmax(np.diff(states.heights, axis=0), 1)

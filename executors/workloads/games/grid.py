"""How positions of drop-k are printed for people: the places of cells, and figures in few digits."""

from __future__ import annotations

from typing import Literal

import numpy as np

from executors.engines.positions import EMPTY, OUTSIDE
from executors.workloads.games.base import Array
from executors.workloads.games.boards import CONFIGS, board
from executors.workloads.games.dropk import Drop, DropK

LEAST_SHARE = 0.005  # of a policy, what is shown


def shares(scores: Array) -> tuple[float, ...]:
    """Scores as people read them."""
    return tuple(round(min(max(float(score), 0.0), 1.0), 2) for score in scores)


class Grid:
    """Where the cells of a game stand, so that discs fall down."""

    def __init__(self, game: DropK) -> None:
        hexagons = len(board(CONFIGS[game.key].board).directions) == 3
        self.kind: Literal["hex", "square"] = "hex" if hexagons else "square"
        self._columns = board(CONFIGS[game.key].board).columns
        self._shape = game.height, game.width
        row, column = np.indices(self._shape)
        self._rows = 3 * (game.width // 2) - column - row if hexagons else game.height - 1 - row

    def lines(self, cells: Array) -> tuple[str, ...]:
        signs = np.full(self._shape, OUTSIDE)
        for at in (cell for column in self._columns for cell in column):
            row, column = divmod(at, self._shape[1])
            signs[self._rows[row, column], column] = str(cells[at]) if cells[at] else EMPTY
        return tuple("".join(line) for line in signs)

    def landing(self, states: Drop, ply: int, action: int) -> tuple[int, int]:
        """The cell where a disc in that column comes to lie."""
        row, column = divmod(self._columns[action][states.heights[ply, action]], self._shape[1])
        return int(self._rows[row, column]), column

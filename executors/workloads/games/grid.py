"""Display of drop-k positions: cell layout and rounding of scores."""

from __future__ import annotations

from typing import Literal

import numpy as np

from executors.engines.appearance import Appearance, Color
from executors.engines.positions import EMPTY, OUTSIDE
from executors.workloads.games.base import Array
from executors.workloads.games.boards import CONFIGS, board
from executors.workloads.games.dropk import Drop, DropK

LEAST_SHARE = 0.005  # Actions with a lower policy probability are not displayed.
_DISC_COLORS: tuple[Color, ...] = ("red", "yellow", "green", "purple")


def shares(scores: Array) -> tuple[float, ...]:
    """Clamp scores to [0, 1] and round them to two decimals for display."""
    return tuple(round(min(max(float(score), 0.0), 1.0), 2) for score in scores)


class Grid:
    """Maps the cells of a board to display coordinates, oriented so that discs fall downward."""

    def __init__(self, game: DropK) -> None:
        is_hex = len(board(CONFIGS[game.key].board).directions) == 3
        self.kind: Literal["hex", "square"] = "hex" if is_hex else "square"
        self._columns = board(CONFIGS[game.key].board).columns
        self._shape = game.height, game.width
        row, column = np.indices(self._shape)
        self._rows = 3 * (game.width // 2) - column - row if is_hex else game.height - 1 - row
        self._winning_lines = game.winning_lines
        column_names = tuple(str(number) for number in range(1, game.width + 1))
        self.appearance = Appearance("frame", colors=_DISC_COLORS[: game.players], columns=column_names)

    def lines(self, cells: Array) -> tuple[str, ...]:
        symbols = np.full(self._shape, OUTSIDE)
        for cell_index in (cell for column in self._columns for cell in column):
            row, column = divmod(cell_index, self._shape[1])
            symbols[self._rows[row, column], column] = str(cells[cell_index]) if cells[cell_index] else EMPTY
        return tuple("".join(line) for line in symbols)

    def find_winning_cells(self, cells: Array) -> tuple[tuple[int, int], ...]:
        """Return the display (row, column) of each disc in a complete line."""
        owners = cells[self._winning_lines]
        is_complete = (owners[:, 0] > 0) & (owners == owners[:, :1]).all(1)
        return tuple(map(self.coordinates, np.unique(self._winning_lines[is_complete]).tolist()))

    def landing(self, states: Drop, ply: int, action: int) -> tuple[int, int]:
        """Return the display (row, column) at which a disc dropped into column `action` lands."""
        return self.coordinates(self._columns[action][states.heights[ply, action]])

    def coordinates(self, cell: int) -> tuple[int, int]:
        """Return the display (row, column) of a cell."""
        row, column = divmod(cell, self._shape[1])
        return int(self._rows[row, column]), column

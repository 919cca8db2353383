"""Board geometry and game configs for the drop-k games (generalized Connect Four)."""

from __future__ import annotations

from dataclasses import dataclass

OFF_BOARD = -1


@dataclass(frozen=True, slots=True)
class Board:
    """A board of columns inside a rectangle of ``height`` rows and ``width`` columns.

    A cell is identified by the index ``row * width + column``. ``columns[c]`` lists the cells of a column from bottom
    to top. ``directions`` holds the (row, column) steps along which a line may run, omitting their opposites.
    """

    height: int
    width: int
    columns: tuple[tuple[int, ...], ...]
    directions: tuple[tuple[int, int], ...]

    @property
    def cells(self) -> int:
        return sum(len(column) for column in self.columns)

    def windows(self, k: int) -> dict[int, list[list[int]]]:
        """Return the ``2k - 1`` cells centered on each cell in each direction, using OFF_BOARD outside the board."""
        board_cells = {cell for column in self.columns for cell in column}

        def cell_index(row: int, column: int) -> int:
            cell = row * self.width + column
            return cell if 0 <= row < self.height and 0 <= column < self.width and cell in board_cells else OFF_BOARD

        return {
            cell: [
                [cell_index(cell // self.width + dr * i, cell % self.width + dc * i) for i in range(1 - k, k)]
                for dr, dc in self.directions
            ]
            for cell in sorted(board_cells)
        }

    def mirror(self) -> list[int]:
        """Return the cell permutation that mirrors the board from left to right."""
        permutation = list(range(self.height * self.width))
        for column, opposite in zip(self.columns, reversed(self.columns), strict=True):
            for cell, mirrored_cell in zip(column, opposite, strict=True):
                permutation[cell] = mirrored_cell
        return permutation


def rectangle(height: int, width: int) -> Board:
    """Build a board of square cells, on which lines run along columns, rows and both diagonals."""
    columns = tuple(tuple(row * width + column for row in range(height)) for column in range(width))
    return Board(height, width, columns, ((1, 0), (0, 1), (1, 1), (1, -1)))


def hexagon(radius: int) -> Board:
    """Build a board of the hexagonal cells (q, r) with max(abs(q), abs(r), abs(q + r)) <= radius (axial coordinates).

    Columns run along r. A cell is stored at row ``r + radius`` and column ``q + radius``, so the bottom edge of the
    board is skewed in the array.
    """
    width = 2 * radius + 1
    columns = tuple(
        tuple((r + radius) * width + q + radius for r in range(max(-radius, -q - radius), min(radius, radius - q) + 1))
        for q in range(-radius, radius + 1)
    )
    return Board(width, width, columns, ((1, 0), (0, 1), (1, -1)))


@dataclass(frozen=True, slots=True)
class Config:
    """A game variant: the board, the line length `k` needed to win, and the number of players."""

    key: str
    board: str
    k: int
    players: int


# Line length needed to win on each board. Four is short enough for games on boards of about 60 cells to be decided by
# skill. On boards of 361 and 469 cells, four in a row occurs by chance within a few plies, but five does not.
BOARDS = {"connect4": 4, "square8": 4, "square19": 5, "hex8": 4, "hexagonal": 5}


def _build_game_configs() -> dict[str, Config]:
    configs = {"connect4_2p": Config("connect4_2p", "connect4", BOARDS["connect4"], 2)}
    for board in ("square8", "square19", "hex8", "hexagonal"):
        for players in (2, 3, 4):
            key = f"{board}_{players}p"
            configs[key] = Config(key, board, BOARDS[board], players)
    return configs


CONFIGS = _build_game_configs()


def board(name: str) -> Board:
    """Build the named board. ``name`` must be a key of BOARDS."""
    match name:
        case "connect4":
            return rectangle(6, 7)
        case "square8":
            return rectangle(8, 8)
        case "square19":
            return rectangle(19, 19)
        case "hex8":
            return hexagon(4)
        case "hexagonal":
            return hexagon(12)
    raise KeyError(name)

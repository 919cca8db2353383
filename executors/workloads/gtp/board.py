"""What the GTP boards of all games share: the move history, the names of cells, and the diagram."""

from __future__ import annotations

import re
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterator, Mapping
from string import ascii_lowercase
from typing import NamedTuple

from executors.workloads.games.openspiel import OpenSpielGame, OpenSpielState
from executors.workloads.gtp.protocol import BLACK, ILLEGAL_MOVE, SYNTAX_ERROR, WHITE, Command, CommandError

PASS = "pass"  # noqa: S105 - a move, not a password
_VERTEX = re.compile(r"([a-z])([0-9]{1,2})")

#: Searches a position and returns OpenSpiel's action.
Search = Callable[[OpenSpielState], int]


class Move(NamedTuple):
    """A move as the controller knows it. The vertex is in lower case, and is a cell or a word such as `pass`."""

    color: int
    vertex: str


class Board(ABC):
    """A game as a GTP controller sees it. A cell is ``row * columns + column``, and row 0 has the number 1.

    GTP allows move orders that OpenSpiel does not, so each game derives an OpenSpiel position from ``moves``.
    """

    #: The argument of `set_game`.
    name: str
    letters = ascii_lowercase
    #: The vertices that are not cells.
    words: tuple[str, ...] = (PASS,)
    #: The (row, column) steps to a cell's neighbors.
    directions: tuple[tuple[int, int], ...] = ((0, 1), (1, 0), (0, -1), (-1, 0))

    def __init__(self, game: OpenSpielGame) -> None:
        self.game = game
        self.rows, self.columns = game.board.rows, game.board.columns
        self.moves: list[Move] = []

    @abstractmethod
    def play(self, move: Move) -> None:
        """Add a move. Raises CommandError."""

    def play_model_move(self, move: Move) -> None:
        """Add a move that the model chose. Raises CommandError."""
        self.play(move)

    @abstractmethod
    def choose_vertex(self, color: int, search: Search) -> str:
        """Return the model's move without playing it. Raises CommandError."""

    @abstractmethod
    def read_stones(self) -> dict[int, int]:
        """Return the color of each occupied cell."""

    @abstractmethod
    def format_score(self) -> str:
        """Return the response to `final_score`. Raises CommandError."""

    def list_commands(self, search: Search) -> Mapping[str, Command]:
        """Return the commands that only this game has."""
        return {}

    def set_komi(self, komi: float) -> None:
        if komi:
            raise CommandError("unacceptable komi", f"{self.name} has no komi; expected 0")

    def clear(self) -> None:
        self.moves = []

    def undo(self) -> None:
        if not self.moves:
            raise CommandError("cannot undo", "no move has been played")
        self.moves.pop()

    def parse_vertex(self, word: str) -> str:
        """Return the standard spelling of a vertex. Raises CommandError."""
        vertex = word.lower()
        return vertex if vertex in self.words else self.name_cell(self.find_cell(vertex))

    def find_cell(self, vertex: str) -> int:
        """Return the cell of a vertex in lower case. Raises CommandError."""
        match = _VERTEX.fullmatch(vertex)
        if match is None or match[1] not in self.letters:
            raise CommandError(SYNTAX_ERROR, f"{vertex!r} is not a vertex in {self.name}")
        row, column = int(match[2]) - 1, self.letters.index(match[1])
        if not (0 <= row < self.rows and column < self.columns):
            raise CommandError(ILLEGAL_MOVE, f"{vertex} is outside the {self.columns}x{self.rows} board")
        return row * self.columns + column

    def name_cell(self, cell: int) -> str:
        row, column = divmod(cell, self.columns)
        return f"{self.letters[column]}{row + 1}"

    def find_reachable_cells(self, start: set[int], passable: set[int]) -> set[int]:
        """Return the cells of ``start``, and the passable cells that are connected to them."""
        reached, frontier = set(start), list(start)
        while frontier:
            new_cells = (set(self._list_neighbors(frontier.pop())) & passable) - reached
            reached |= new_cells
            frontier += new_cells
        return reached

    def _list_neighbors(self, cell: int) -> Iterator[int]:
        row, column = divmod(cell, self.columns)
        for row_step, column_step in self.directions:
            if 0 <= row + row_step < self.rows and 0 <= column + column_step < self.columns:
                yield cell + row_step * self.columns + column_step

    def draw(self) -> str:
        """Return the response to `showboard`, in which X is black and O is white."""
        symbols = ["."] * self.game.cells
        for cell, color in self.read_stones().items():
            symbols[cell] = {BLACK: "X", WHITE: "O"}[color]
        rows = [
            " ".join([f"{row + 1:2}", *symbols[row * self.columns : (row + 1) * self.columns]])
            for row in range(self.rows)
        ]
        heading = "   " + " ".join(self.letters[: self.columns])
        return "\n".join(["", heading, *self.arrange_rows(rows)])

    def arrange_rows(self, rows: list[str]) -> list[str]:
        """Return the lines of the diagram from top to bottom."""
        return rows


def format_margin(black_lead: float) -> str:
    return f"{'B' if black_lead > 0 else 'W'}+{abs(black_lead):g}" if black_lead else "0"

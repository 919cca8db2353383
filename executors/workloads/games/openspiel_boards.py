"""The boards of the OpenSpiel games that are drawn. OpenSpiel itself does not describe the geometry of a board."""

from __future__ import annotations

from abc import ABC, abstractmethod
from functools import cached_property
from itertools import product
from string import ascii_lowercase
from typing import Any, Literal

import numpy as np
from msgspec.structs import replace

from executors.engines.appearance import Appearance, Color
from executors.engines.positions import EMPTY, Position
from executors.game_rules.openspiel_strings import parse_game_string
from executors.workloads.games.base import Array
from executors.workloads.games.openspiel import OpenSpielGame
from executors.workloads.games.winning_cells import Cell, find_chain, find_lines, find_stones

#: The games whose actions are the cells of a grid.
GRIDS: dict[str, Literal["square", "hex"]] = {
    **dict.fromkeys(("go", "gomoku", "mnk", "othello", "tic_tac_toe"), "square"),
    "hex": "hex",
}
_GO_COLUMNS = "ABCDEFGHJKLMNOPQRSTUVWXYZ"
#: Above this size, OpenSpiel names the rows of some games with punctuation.
_MAX_ROWS_WITH_DIGITS = 9

#: The player and the label of each symbol in OpenSpiel's text. In chess, OpenSpiel's first player is Black.
_Symbols = dict[str, tuple[int, str]]
_CHESS_SYMBOLS: _Symbols = {
    **{letter.lower(): (1, letter) for letter in "KQRBNP"},
    **{letter: (2, letter) for letter in "KQRBNP"},
}
_PIECE_GAMES: dict[str, tuple[Literal["stones", "chess", "checkers"], tuple[Color, Color], _Symbols]] = {
    "antichess": ("chess", ("black", "white"), _CHESS_SYMBOLS),
    "breakthrough": ("chess", ("black", "white"), {"b": (1, "P"), "w": (2, "P")}),
    "checkers": ("checkers", ("white", "black"), {"o": (1, ""), "8": (1, "K"), "+": (2, ""), "*": (2, "K")}),
    "chess": ("chess", ("black", "white"), _CHESS_SYMBOLS),
    "clobber": ("stones", ("white", "black"), {"o": (1, ""), "x": (2, "")}),
    "lines_of_action": ("checkers", ("black", "white"), {"x": (1, ""), "o": (2, "")}),
}


class DrawnBoard(ABC):
    """Converts the states and actions of one OpenSpiel game to the display format."""

    appearance: Appearance

    @abstractmethod
    def draw(self, state: Any) -> Position:
        """Return the pieces of a state and, if the game is over, the cells that won it."""

    @abstractmethod
    def locate_move(self, state: Any, action: int) -> tuple[Cell, ...]:
        """Return the cells that select a move, with the destination last. A pass or a swap has no cells."""

    @abstractmethod
    def name_move(self, state: Any, action: int) -> str:
        """Return the name of a move in the coordinates of `appearance`."""


def choose_board(game: OpenSpielGame) -> DrawnBoard | None:
    """Return the board of a game, or None if the game is shown as text."""
    name = game.openspiel.partition("(")[0]
    if game.board.columns > len(ascii_lowercase):
        return None
    if name == "connect_four":
        return _ConnectFourBoard(game)
    if name in _PIECE_GAMES:
        return _PieceBoard(game, name)
    # Gomoku can have another number of dimensions.
    if name in GRIDS and game.actions_per_cell == 1 and _read_parameter(game, "dims", 2) == 2:
        return StoneBoard(game, name)
    return None


class StoneBoard(DrawnBoard):
    """A game in which an action places a stone on a cell. The stones are read from the observation tensor."""

    def __init__(self, game: OpenSpielGame, name: str) -> None:
        self._game = game
        self._name = name
        #: OpenSpiel's first row is always row 1, which Go and Gomoku have at the bottom.
        self._is_first_row_at_bottom = name in ("go", "gomoku")
        self.appearance = self._choose_appearance()

    def draw(self, state: Any) -> Position:
        layout = self._game.board
        owners = (self._read_observation_planes(state) * self._owners[:, None]).max(0)
        lines = ["".join(str(owner or EMPTY) for owner in row) for row in owners.reshape(layout.rows, layout.columns)]
        board = tuple(reversed(lines) if self._is_first_row_at_bottom else lines)
        position = Position(board, GRIDS[self._name])
        if self._name == "othello" and state.is_terminal():
            counts = sorted((len(find_stones(board, player)) for player in (1, 2)), reverse=True)
            return replace(position, text=f"{counts[0]} to {counts[1]} discs")
        winner = _find_winner(state)
        return replace(position, highlight=self._find_winning_cells(board, winner)) if winner else position

    def locate_move(self, state: Any, action: int) -> tuple[Cell, ...]:
        return self.locate_action(action)

    def locate_action(self, action: int) -> tuple[Cell, ...]:
        if action >= self._game.cells:
            return ()
        row, column = divmod(action, self._game.board.columns)
        return ((self._game.board.rows - 1 - row if self._is_first_row_at_bottom else row, column),)

    def name_move(self, state: Any, action: int) -> str:
        for cell in self.locate_action(action):
            return self.appearance.name_cell(*cell)
        return str(state.action_to_string(action).split()[-1].lower())

    def _choose_appearance(self) -> Appearance:
        height, width = self._game.board.rows, self._game.board.columns
        rows = _number_rows_from_bottom(height)
        named = Appearance(
            columns=tuple((_GO_COLUMNS if self._name == "go" else ascii_lowercase)[:width]),
            rows=rows if self._is_first_row_at_bottom else rows[::-1],
        )
        if self._name in ("go", "gomoku"):
            return replace(named, surface="lines", colors=("black", "white"), stars=_place_star_points(height))
        if self._name == "othello":
            return replace(named, surface="felt", colors=("black", "white"))
        if self._name == "hex":
            return replace(named, surface="rhombus", colors=("red", "blue"), goals=("top-bottom", "left-right"))
        return replace(named, pieces="marks")

    def _find_winning_cells(self, board: tuple[str, ...], winner: int) -> tuple[Cell, ...]:
        match self._name:
            case "hex":
                return find_chain(board, winner, self.appearance.goals[winner - 1])
            case "gomoku":
                return find_lines(board, winner, _read_parameter(self._game, "connect", 5))
            case "mnk":
                return find_lines(board, winner, _read_parameter(self._game, "k", 5))
            case "tic_tac_toe":
                return find_lines(board, winner, 3)
        return ()

    def _read_observation_planes(self, state: Any) -> Array:
        """Return the observation tensor of the first seat, bool [planes, cells]."""
        return np.array(state.observation_tensor(0)).reshape(-1, self._game.cells) > 0

    @cached_property
    def _owners(self) -> Array:
        """Return the player (from 1) whose stones each plane shows, or 0, by watching random games."""
        game, generator = self._game, np.random.default_rng(0)
        owners = np.zeros(game.tensor_planes, np.int64)
        for _ in range(max(2, 1000 // game.cells)):
            state = game.start(1).states[0]
            while not state.is_terminal() and state.move_number() < game.cells:
                action, mover = int(generator.choice(state.legal_actions())), state.current_player()
                child = state.child(action)
                if action < game.cells:
                    # A plane that changes everywhere shows whose turn it is.
                    before, after = self._read_observation_planes(state), self._read_observation_planes(child)
                    owners[after[:, action] & ~before[:, action] & ~after.all(1)] = mover + 1
                state = child
        return owners


class _ConnectFourBoard(DrawnBoard):
    """Connect Four, in which an action is a column."""

    def __init__(self, game: OpenSpielGame) -> None:
        self._line_length = _read_parameter(game, "x_in_row", 4)
        columns = tuple(str(column + 1) for column in range(game.actions))
        self.appearance = Appearance("frame", colors=("red", "yellow"), columns=columns)

    def draw(self, state: Any) -> Position:
        board = tuple(str(state).translate(str.maketrans("xo", "12")).split())
        winner = _find_winner(state)
        return Position(board, highlight=find_lines(board, winner, self._line_length) if winner else ())

    def locate_move(self, state: Any, action: int) -> tuple[Cell, ...]:
        empty_count = sum(line[action] == EMPTY for line in str(state).split())
        return ((empty_count - 1, action),)

    def name_move(self, state: Any, action: int) -> str:
        return self.appearance.columns[action]


class _PieceBoard(DrawnBoard):
    """A game in which an action moves a piece. The pieces are read from OpenSpiel's text."""

    def __init__(self, game: OpenSpielGame, name: str) -> None:
        pieces, colors, self._symbols = _PIECE_GAMES[name]
        self._height, self._width = game.board.rows, game.board.columns
        columns = tuple(ascii_lowercase[: self._width])
        self.appearance = Appearance("checkered", pieces, colors, columns, _number_rows_from_bottom(self._height))

    def draw(self, state: Any) -> Position:
        pieces = self._read_pieces(state)
        board = tuple(
            "".join(str(pieces[row, column][0]) if (row, column) in pieces else EMPTY for column in range(self._width))
            for row in range(self._height)
        )
        return Position(board, labels=tuple((*cell, label) for cell, (_, label) in pieces.items() if label))

    def locate_move(self, state: Any, action: int) -> tuple[Cell, ...]:
        """Compare the mover's pieces before and after the move, because each game encodes its actions differently."""
        mover = state.current_player() + 1
        before, after = (
            {cell: label for cell, (player, label) in self._read_pieces(each).items() if player == mover}
            for each in (state, state.child(action))
        )
        origins = [cell for cell in before if cell not in after]
        destinations = [cell for cell in after if cell not in before]
        if len(origins) > 1:  # Castling is selected as a move of the king.
            origins = [cell for cell in origins if before[cell] == "K"]
            destinations = [cell for cell in destinations if after[cell] == "K"]
        return (*origins, *destinations) if len(origins) == len(destinations) == 1 else ()

    def name_move(self, state: Any, action: int) -> str:
        if self._height > _MAX_ROWS_WITH_DIGITS and (cells := self.locate_move(state, action)):
            return "".join(self.appearance.name_cell(*cell) for cell in cells)
        return "_".join(state.action_to_string(action).split())

    def _read_pieces(self, state: Any) -> dict[Cell, tuple[int, str]]:
        text = str(state)
        if self._symbols is _CHESS_SYMBOLS:
            ranks = text.split()[0].split("/")  # The text is a FEN.
            lines = ["".join(EMPTY * int(symbol) if symbol.isdigit() else symbol for symbol in rank) for rank in ranks]
        else:
            lines = [line[-self._width :] for line in text.split("\n")[: self._height]]  # A line starts with its name.
        return {
            (row, column): self._symbols[symbol]
            for row, line in enumerate(lines)
            for column, symbol in enumerate(line)
            if symbol != EMPTY
        }


def _read_parameter(game: OpenSpielGame, name: str, default: int) -> int:
    return parse_game_string(game.openspiel).get_integer(name, default)


def _find_winner(state: Any) -> int:
    """Return the winner of a game for two players, counted from 1, or 0 if there is none."""
    first, second = state.returns()
    return 0 if first == second else 1 if first > second else 2


def _number_rows_from_bottom(height: int) -> tuple[str, ...]:
    return tuple(str(number) for number in range(height, 0, -1))


def _place_star_points(size: int) -> tuple[Cell, ...]:
    """Return the customary star points: the corners from 8x8, the center of an odd size, and the sides from 17x17."""
    distance = 3 if size >= 12 else 2
    lines = [distance, size - 1 - distance] if size >= 8 else []
    center = [size // 2] if size % 2 and size >= 5 else []
    if size >= 17:
        lines += center
    return tuple(sorted({*product(lines, lines), *product(center, center)}))

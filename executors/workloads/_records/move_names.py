"""Translates between the actions of an OpenSpiel game and the names that its records give them."""

from __future__ import annotations

import re
from typing import Any

import numpy as np

from executors.workloads._records.record import PASS
from executors.workloads.games.openspiel import OpenSpielGame, OpenSpielState
from executors.workloads.games.openspiel_boards import StoneBoard, choose_board
from executors.workloads.games.openspiel_view import OpenSpielView

_CELL = re.compile(r"[a-z][0-9]+|pass|pa|ps|--")
_PASS_SPELLINGS = ("pa", "ps", "--")
_CHESS_MOVE = re.compile(r"([KQRBN]?[a-h]?[1-8]?)[-:]?(x?[a-h][1-8])(?:=?([QRBNqrbn]))?|O-O(?:-O)?")
_OUTCOME_NUMBER = re.compile(r"#([0-9]{1,10})$")
#: With more columns, the moves of a transcript need separators.
MAX_DIGIT_COLUMNS = 9


def wrap_state(position: Any, choices: list[int]) -> OpenSpielState:
    """Return a `pyspiel.State` as a batch, for naming its moves or, without choices, for reading its result."""
    states, choice_lists = (np.fromiter([value], object, 1) for value in (position, choices))
    zeros = np.zeros(1, np.int64)
    return OpenSpielState(states, choice_lists, zeros, np.array([not choices]), zeros > 0, zeros, zeros > 0, zeros > 0)


class MoveNames:
    """The names that `games play` uses. They can depend on the position."""

    def __init__(self, game: OpenSpielGame) -> None:
        self._view = OpenSpielView(game)

    def split_words(self, words: list[str]) -> list[str]:
        """Separate the moves that are written without spaces."""
        return words

    def name_action(self, position: Any, action: int) -> str:
        return self._list_names(position)[action]

    def find_action(self, position: Any, word: str) -> int | None:
        """Return the action with this name. The caller checks that it is legal."""
        names = self._list_names(position)
        for normalize in (str, lambda name: name.casefold().strip(',;"')):
            actions = [action for action, name in names.items() if normalize(name) == normalize(word)]
            if len(actions) == 1:
                return actions[0]
        return None

    def _list_names(self, position: Any) -> dict[int, str]:
        names = self._view.move_names(wrap_state(position, position.legal_actions()))
        # A word that starts with this sign would be read as a comment.
        return {action: f"_{name}" if name.startswith("#") else name for action, name in names.items()}


class _ChanceNames(MoveNames):
    """An outcome has its number after its name, so that an event does not have to name thousands of outcomes."""

    def name_action(self, position: Any, action: int) -> str:
        if not position.is_chance_node():
            return super().name_action(position, action)
        name = "_".join(position.action_to_string(action).replace("#", " ").split())
        return f"{name or '_'}#{action}"

    def find_action(self, position: Any, word: str) -> int | None:
        if position.is_chance_node() and (number := _OUTCOME_NUMBER.search(word)):
            outcome = int(number[1])
            # Naming an outcome that does not exist can crash OpenSpiel.
            if outcome in position.legal_actions() and self.name_action(position, outcome) == word:
                return outcome
        return super().find_action(position, word)


class _FixedNames(MoveNames):
    """The names of cells or columns, which are the same in every position."""

    def __init__(self, game: OpenSpielGame, names: list[str], move_pattern: re.Pattern[str]) -> None:
        self._names = names
        self._move_pattern = move_pattern
        self._actions = {name.lower(): action for action, name in enumerate(names)}
        if PASS in self._actions:
            self._actions |= dict.fromkeys(_PASS_SPELLINGS, self._actions[PASS])

    def split_words(self, words: list[str]) -> list[str]:
        return split_joined_moves(words, self._move_pattern)

    def name_action(self, position: Any, action: int) -> str:
        return self._names[action]

    def find_action(self, position: Any, word: str) -> int | None:
        return self._actions.get(word)


class _ChessNames(MoveNames):
    """Standard algebraic notation. Long algebraic notation, as in UCI, is also read."""

    def name_action(self, position: Any, action: int) -> str:
        return str(position.action_to_string(action))

    def find_action(self, position: Any, word: str) -> int | None:
        move = _CHESS_MOVE.fullmatch(word.strip(',"').rstrip("+#!?").removesuffix("e.p.").replace("0", "O"))
        if move is None:
            return None
        origin, target, promotion = move.groups("")
        if len(origin) == 2 and origin.islower():
            return self._find_uci_action(position, f"{origin}{target.lstrip('x')}{promotion.lower()}")
        text = f"{origin}{target}{'=' if promotion else ''}{promotion.upper()}" if target else move[0]
        action: int = position.parse_move_to_action(text)
        return action

    def _find_uci_action(self, position: Any, text: str) -> int | None:
        """Compare with the legal moves, because OpenSpiel's own parser fails on an illegal move in this notation."""
        import pyspiel

        board = position.board()
        actions = position.legal_actions()
        return next(
            (action for action in actions if pyspiel.chess.action_to_move(action, board).to_lan() == text), None
        )


def build_column_pattern(columns: int) -> re.Pattern[str]:
    return re.compile("[0-9]" if columns <= MAX_DIGIT_COLUMNS else "[0-9]+")


def split_joined_moves(words: list[str], move_pattern: re.Pattern[str]) -> list[str]:
    """Split transcripts such as `F5d6C3` or `4,4,5` into moves in lower case. Keep any other word as it is."""
    moves: list[str] = []
    for word in re.split(r'[\s,;"]+', " ".join(words).lower()):
        parts = move_pattern.findall(word)
        moves += parts if "".join(parts) == word else [word]
    return moves


def choose_move_names(game: OpenSpielGame) -> MoveNames:
    name, board = game.openspiel.partition("(")[0], choose_board(game)
    if game.has_chance:
        return _ChanceNames(game)
    if name == "chess":
        return _ChessNames(game)
    if board is None or not (isinstance(board, StoneBoard) or name == "connect_four"):
        return MoveNames(game)
    start = game.start(1).states[0]
    names = [board.name_move(start, action) for action in range(game.actions)]
    return _FixedNames(game, names, _CELL if isinstance(board, StoneBoard) else build_column_pattern(game.actions))

"""The known defects of OpenSpiel 2.0.2's games that random games do not reveal, and the corrections of their boards.

Only the game string is read, so a node without OpenSpiel can check the configs that already exist.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import NamedTuple

from executors.game_rules.openspiel_strings import GameString, InvalidGameStringError, parse_game_string

_HEX_SIZE, _GO_SIZE, _GOMOKU_SIZE, _DOTS_AND_BOXES_SIZE = 11, 19, 15, 2
_MAX_GO_HANDICAP = 9

#: The parameters that OpenSpiel does not check, with their minimums. Below them, it crashes or plays another game.
_MINIMUMS: Mapping[str, Mapping[str, int]] = {
    "chinese_checkers": {"max_moves": 1},
    "connect_four": {"rows": 1, "columns": 1, "x_in_row": 1},
    "crazyhouse": {"insanity": 0},
    "cursor_go": {"handicap": 0, "max_cursor_moves": 1},
    "go": {"handicap": 0, "max_game_length": 2},
    "gomoku": {"size": 1, "dims": 1, "connect": 1},
    "havannah": {"board_size": 1},
    "hex": {"board_size": 2, "num_rows": 2, "num_cols": 2},
    "hive": {"board_size": 1},
    "lines_of_action": {"max_game_length": 1},
    "mnk": {"m": 1, "n": 1, "k": 1},
    "oware": {"num_houses_per_player": 1, "num_seeds_per_house": 1},
    "quoridor": {"players": 2, "wall_count": 0},
    "y": {"board_size": 1},
}

_UNSUITABLE_WRAPPERS = {
    "add_noise": "add_noise adds a random number to each result, which turns every draw into a win or a loss",
    "cached_tree": "cached_tree keeps every position in memory until the job runs out of it",
    "coop_to_1p": "coop_to_1p leaves only one player",
}


class BoardLayout(NamedTuple):
    """The true arrangement of the values in one plane of an observation: [rows, columns, values per cell]."""

    rows: int
    columns: int
    depth: int = 1


def find_defect(rules: str) -> str:
    """Return why OpenSpiel would not play the game that a string describes, and what to do. Return "" if it would."""
    try:
        layers = parse_game_string(rules).list_layers()
    except InvalidGameStringError as error:
        return str(error)
    return next(filter(None, map(_find_defect_of_layer, layers)), "")


def find_board_layout(rules: str, height: int, width: int) -> BoardLayout:
    """Return the board of a game whose observation planes are declared as `height` by `width`.

    `rules` is OpenSpiel's canonical spelling. The wrappers pass on the tensor of the innermost game.
    """
    declared = BoardLayout(height, width)
    try:
        game = parse_game_string(rules).list_layers()[0]
    except InvalidGameStringError:
        return declared
    if game.name == "hex":
        # OpenSpiel declares columns by rows, but stores one row after another.
        board = BoardLayout(*_read_hex_size(game))
    elif game.name == "dots_and_boxes":
        # OpenSpiel declares dots by 3. Each dot has the line to its right, the line below it, and a box.
        rows, columns = (game.get_integer(name, _DOTS_AND_BOXES_SIZE) for name in ("num_rows", "num_cols"))
        board = BoardLayout(rows + 1, columns + 1, 3)
    elif game.name == "gomoku":
        # OpenSpiel declares only the number of cells, so a cube of 4x4x4 looks like 8x8. Its layers are stacked.
        size, dimensions = game.get_integer("size", _GOMOKU_SIZE), game.get_integer("dims", 2)
        board = BoardLayout(size ** (dimensions - dimensions // 2), size ** (dimensions // 2))
    else:
        return declared
    return board if board.rows * board.columns * board.depth == height * width else declared


def _find_defect_of_layer(game: GameString) -> str:
    if game.name in _UNSUITABLE_WRAPPERS:
        return f"{_UNSUITABLE_WRAPPERS[game.name]}; use the game without this wrapper"
    for name, minimum in _MINIMUMS.get(game.name, {}).items():
        if (value := game.get_integer(name, minimum)) < minimum:
            return f"{name} is {value}, but {game.name} needs at least {minimum}"
    check_game = _CHECKS.get(game.name)
    return check_game(game) if check_game else ""


def _read_hex_size(game: GameString) -> tuple[int, int]:
    size = game.get_integer("board_size", _HEX_SIZE)
    return game.get_integer("num_rows", size), game.get_integer("num_cols", size)


def _find_hex_defect(game: GameString) -> str:
    rows, columns = _read_hex_size(game)
    if rows != columns and game.is_enabled("swap"):
        return (
            f"on a Hex board of {rows} rows and {columns} columns, OpenSpiel's swap moves the first stone to a wrong "
            "cell or off the board; use a square board or remove `swap`"
        )
    if rows != columns and game.is_enabled("plain_obs_tensor"):
        return (
            f"on a Hex board of {rows} rows and {columns} columns, OpenSpiel's plain observation tensor mixes up the "
            "cells; remove `plain_obs_tensor`"
        )
    return ""


def _find_quoridor_defect(game: GameString) -> str:
    players = game.get_integer("players", 2)
    if players in (3, 4):
        return (
            f"in Quoridor for {players} players, OpenSpiel credits the wins of players 2 and 3 to each other; "
            "use 2 players"
        )
    return ""


def _find_go_defect(game: GameString) -> str:
    handicap, size = game.get_integer("handicap", 0), game.get_integer("board_size", _GO_SIZE)
    if handicap > _MAX_GO_HANDICAP:
        return f"OpenSpiel places no stones for a handicap of {handicap}; use at most {_MAX_GO_HANDICAP}"
    if handicap > 1 and size != _GO_SIZE:
        return (
            f"OpenSpiel places handicap stones on the points of a 19x19 board, but the board size is {size}; "
            "use `komi` instead of `handicap`"
        )
    return ""


def _find_antichess_defect(game: GameString) -> str:
    if game.parameters.get("fen"):
        return "OpenSpiel ignores `fen` and starts antichess from the usual position; remove it, or use start_at"
    return ""


def _find_backgammon_defect(game: GameString) -> str:
    if game.is_enabled("hyper_backgammon"):
        return "OpenSpiel scores every game of hyper-backgammon as a draw; remove `hyper_backgammon`"
    return ""


_CHECKS: Mapping[str, Callable[[GameString], str]] = {
    "antichess": _find_antichess_defect,
    "backgammon": _find_backgammon_defect,
    "cursor_go": _find_go_defect,
    "go": _find_go_defect,
    "hex": _find_hex_defect,
    "quoridor": _find_quoridor_defect,
}

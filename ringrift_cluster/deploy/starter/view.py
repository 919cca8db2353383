"""Describe positions for the dashboard: `show FILE NUMBER` replays a game, and `play MODEL` plays against a user."""

import json
import sys
from pathlib import Path

import game
import model

#: How the dashboard draws the board. Without this, the dashboard draws a plain grid.
APPEARANCE = {"surface": "frame", "colors": ["red", "yellow"], "columns": [str(n + 1) for n in range(game.COLUMNS)]}


def find_landing_cell(moves: list[int], column: int) -> list[int]:
    """Return the row (counted from the top) and the column at which a disc lands."""
    return [game.ROWS - 1 - moves.count(column), column]


def find_winning_cells(moves: list[int]) -> list[list[int]]:
    """Return the row and the column of each disc in a line of four."""
    cells = game.build_board(moves)
    lines = [line for line in game.LINES if cells[line[0]] and len({cells[cell] for cell in line}) == 1]
    return [[game.ROWS - 1 - cell // game.COLUMNS, cell % game.COLUMNS] for line in lines for cell in line]


def describe_position(moves: list[int]) -> dict[str, object]:
    """Return the board and the player to move, and the result if the game is over."""
    cells = "".join(".12"[player] for player in game.build_board(moves))
    rows = [cells[row * game.COLUMNS : (row + 1) * game.COLUMNS] for row in reversed(range(game.ROWS))]
    position: dict[str, object] = {"board": rows, "appearance": APPEARANCE}
    if game.legal_moves(moves):
        return position | {"player": len(moves) % 2 + 1}
    result = [[0.5, 0.5], [1, 0], [0, 1]][game.find_winner(moves)]
    return position | {"value": result, "highlight": find_winning_cells(moves)}


def print_recorded_game(path: Path, number: int) -> None:
    """Print each position of a recorded game."""
    moves = json.loads(path.read_text().splitlines()[number - 1])["moves"]
    for length, column in enumerate(moves):
        print(json.dumps(describe_position(moves[:length]) | {"move": [find_landing_cell(moves[:length], column)]}))
    print(json.dumps(describe_position(moves)))


def respond_to_moves(weights: list[float], names: list[str]) -> dict[str, object]:
    """Return the position after the named moves, with its legal moves and the model's choice."""
    moves: list[int] = []
    for name in names:
        if name not in [str(column + 1) for column in game.legal_moves(moves)]:
            return {"error": f"column {name} cannot be played"}
        moves.append(int(name) - 1)
    if not (legal := game.legal_moves(moves)):
        return describe_position(moves)
    choices = {str(column + 1): [find_landing_cell(moves, column)] for column in legal}
    return describe_position(moves) | {"moves": choices, "choice": str(model.choose_best_move(weights, moves) + 1)}


if sys.argv[1] == "show":
    print_recorded_game(Path(sys.argv[2]), int(sys.argv[3]))
else:
    loaded_weights = model.load_weights(Path(sys.argv[2]))
    for line in sys.stdin:
        print(json.dumps(respond_to_moves(loaded_weights, json.loads(line)["moves"])), flush=True)

"""Print the positions of one game of a PGN file for the dashboard: `python show_game.py FILE NUMBER`."""

from __future__ import annotations

import json
import sys
from pathlib import Path
from typing import Any

import chess
import chess.pgn

APPEARANCE = {
    "surface": "checkered",
    "pieces": "chess",
    "colors": ["white", "black"],
    "columns": list("abcdefgh"),
    "rows": list("87654321"),
}
PLAYERS = {chess.WHITE: 1, chess.BLACK: 2}
SCORES = {"1-0": [1, 0], "0-1": [0, 1], "1/2-1/2": [0.5, 0.5]}
MAX_NAME_LENGTH = 100


def locate_square(square: chess.Square) -> list[int]:
    """Return the row, counted from the top, and the column of a square."""
    return [7 - chess.square_rank(square), chess.square_file(square)]


def describe_pieces(board: chess.Board) -> dict[str, Any]:
    rows = [["."] * 8 for _ in range(8)]
    labels = []
    for square, piece in board.piece_map().items():
        row, column = locate_square(square)
        rows[row][column] = str(PLAYERS[piece.color])
        labels.append([row, column, piece.symbol().upper()])
    return {"board": ["".join(row) for row in rows], "labels": labels}


def describe_move(board: chess.Board, move: chess.Move) -> dict[str, Any]:
    destination = move.to_square
    if board.is_castling(move):  # In Chess960, the move names the square of the rook.
        destination = chess.square(6 if board.is_kingside_castling(move) else 2, chess.square_rank(destination))
    cells = [locate_square(move.from_square), locate_square(destination)]
    return {"player": PLAYERS[board.turn], "move": cells, "text": board.san(move)}


def describe_game(game: chess.pgn.Game) -> list[dict[str, Any]]:
    board = game.board()
    names = [game.headers[side][:MAX_NAME_LENGTH] for side in ("White", "Black")]
    introduction = {"appearance": APPEARANCE, "players": names, "ply": board.ply()}
    positions = []
    for move in game.mainline_moves():
        positions.append(describe_pieces(board) | describe_move(board, move))
        board.push(move)
    outcome = board.outcome(claim_draw=True)
    reason = game.headers.get("Termination", "")[:MAX_NAME_LENGTH]
    if reason in ("", "normal"):
        reason = outcome.termination.name.lower().replace("_", " ") if outcome else ""
    positions.append(describe_pieces(board) | {"value": SCORES.get(game.headers["Result"], []), "text": reason})
    positions[0] |= introduction
    return positions


def print_game(path: Path, number: int) -> None:
    with path.open(encoding="utf-8") as file:
        for _ in range(number - 1):
            if not chess.pgn.skip_game(file):
                break
        game = chess.pgn.read_game(file)
    if game is None:
        sys.exit(f"the file has fewer than {number} games")
    if game.errors:
        sys.exit(f"game {number} is not valid PGN: {game.errors[0]}")
    for position in describe_game(game):
        print(json.dumps(position))


if __name__ == "__main__":
    print_game(Path(sys.argv[1]), int(sys.argv[2]))

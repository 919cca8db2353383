"""Print each position of one game from a RingRift checkout, for the `[show]` stage.

    show_games.py FILE NUMBER --board-type BOARD --num-players N

FILE is a database or a JSON Lines file that the checkout's scripts can read. The checkout's engine replays the moves.
Forced no-op moves and skip moves are not shown.
"""

from __future__ import annotations

import argparse
import contextlib
import json
import os
import sqlite3
import sys
import tempfile
from collections.abc import Iterator
from itertools import islice
from pathlib import Path
from typing import Any

#: Type prefixes of forced no-op moves and skip moves.
PASS_MOVE_PREFIXES = ("no_", "skip_")
HEXAGONS = ("hex8", "hexagonal")


def read_game_json_line(file: Path, number: int) -> bytes:
    """Return the JSON line of a game, or empty bytes if the file is a database. Exit if the line does not exist."""
    with file.open("rb") as lines:
        if lines.read(6) == b"SQLite":
            return b""
        lines.seek(0)
        line = next(islice(filter(bytes.strip, lines), number - 1, None), b"")
    return line or sys.exit(f"game {number} does not exist in the file")


def find_game(path: Path, board: str, players: int, number: int) -> tuple[str, int | None]:
    """Return the ID and the winner of a game. Exit if the game does not exist."""
    with contextlib.closing(sqlite3.connect(path)) as database:
        # Some scripts store the board type in upper case.
        from_clause = "FROM games WHERE lower(board_type) = ? AND num_players = ?"
        query = f"SELECT game_id, winner {from_clause} ORDER BY rowid LIMIT 1 OFFSET ?"
        if game := database.execute(query, (board, players, number - 1)).fetchone():
            return game[0], game[1]
        (count,) = database.execute(f"SELECT count(*) {from_clause}", (board, players)).fetchone()
    sys.exit(f"game {number} does not exist in the file ({players}-player games on {board}: {count})")


class CellLayout:
    """Maps board coordinates to display cells. On hexagonal boards, the first axis is the column."""

    def __init__(self, kind: str, size: int) -> None:
        self.hexagons = kind in HEXAGONS
        self.size = size
        self.middle = size // 2 if self.hexagons else 0

    def to_display_coordinates(self, x: int, y: int) -> list[int]:
        return [y + self.middle, x + self.middle]

    def render_board_rows(self, board: Any) -> list[str]:
        indexes = range(self.size)
        symbols = [
            [" " if self.hexagons and abs(row + column - 2 * self.middle) > self.middle else "." for column in indexes]
            for row in indexes
        ]
        owners = {
            **{key: "ABCD"[player - 1] for key, player in board.collapsed_spaces.items()},
            **{key: "abcd"[marker.player - 1] for key, marker in board.markers.items() if marker.type == "regular"},
            **{key: str(stack.controlling_player) for key, stack in board.stacks.items()},
        }
        for key, symbol in owners.items():
            row, column = self.to_display_coordinates(*self.parse_cell_key(key))
            symbols[row][column] = symbol
        return ["".join(line) for line in symbols]

    def parse_cell_key(self, key: str) -> tuple[int, int]:
        x, y, *_ = map(int, key.split(","))
        return x, y


def replay_positions(initial: Any, moves: list[Any], winner: int | None, replay: Any) -> Iterator[dict[str, Any]]:
    """Yield the positions of a game. `replay` applies a move to a state and returns the next state."""
    state, board = initial, CellLayout(initial.board_type.value, initial.board.size)

    def describe_board() -> dict[str, Any]:
        heights = [
            [*board.to_display_coordinates(*board.parse_cell_key(key)), str(s.stack_height)]
            for key, s in state.board.stacks.items()
        ]
        grid = {"grid": "hex"} if board.hexagons else {}
        return {"board": board.render_board_rows(state.board), **grid, "labels": heights}

    for move in moves:
        if not move.type.value.startswith(PASS_MOVE_PREFIXES):
            cells = [
                board.to_display_coordinates(place.x, place.y)
                for place in (move.from_pos, move.to)
                if place is not None
            ]
            yield {**describe_board(), "player": move.player, "move": cells, "text": move.type.value.replace("_", " ")}
        state = replay(state, move)
    # Use the recorded winner, because the rules cannot determine the winner of a truncated game.
    players = [player.player_number for player in state.players]
    yield {**describe_board(), "value": [float(n == winner) if winner else round(1 / len(players), 3) for n in players]}


def replay_json_record(record: dict[str, Any]) -> list[dict[str, Any]]:
    """Return the positions of a JSON game record, or an empty list if the record omits forced moves."""
    from app.game_engine import GameEngine
    from app.models import BoardType, GameState, Move
    from app.training.initial_state import create_initial_state

    initial_state = record.get("initial_state")
    try:
        board, players = BoardType(str(record["board_type"]).lower()), int(record["num_players"])
        initial = GameState.model_validate(initial_state) if initial_state else create_initial_state(board, players)
        moves = [Move.model_validate({"id": str(number), **move}) for number, move in enumerate(record["moves"])]
        return list(replay_positions(initial, moves, record.get("winner"), GameEngine.apply_move))
    except (KeyError, ValueError, RuntimeError):
        return []


def replay_database_game(path: Path, line: bytes, board: str, players: int, number: int) -> list[dict[str, Any]]:
    """Return the positions of a game in a database. If `line` is given, import it into the database first."""
    from app.db.game_replay import GameReplayDB
    from app.game_engine import GameEngine

    games = GameReplayDB(str(path), enforce_canonical_history=False)
    if line:
        from scripts.import_gpu_selfplay_to_db import import_game

        if not import_game(games, json.loads(line), "games"):
            sys.exit("the checkout's rules cannot replay this game")
    game_id, winner = find_game(path, board, players, number)

    def replay(state: Any, move: Any) -> Any:
        return GameEngine.apply_move(games._auto_inject_before_move(state, move), move, trace_mode=True)

    game_positions = list(replay_positions(games.get_initial_state(game_id), games.get_moves(game_id), winner, replay))
    games.close()
    return game_positions


def main() -> None:
    parser = argparse.ArgumentParser(allow_abbrev=False)
    parser.add_argument("file", type=Path)
    parser.add_argument("number", type=int)
    parser.add_argument("--board-type", required=True)
    parser.add_argument("--num-players", type=int, required=True)
    args = parser.parse_args()
    line = read_game_json_line(args.file, args.number)
    # Redirect stdout, because the checkout's modules also print to it.
    output, sys.stdout = sys.stdout, sys.stderr
    with tempfile.TemporaryDirectory() as folder:
        game_positions = replay_json_record(json.loads(line)) if line else []
        if not game_positions:
            path, number = (Path(folder, "game.db"), 1) if line else (args.file, args.number)
            game_positions = replay_database_game(path, line, args.board_type, args.num_players, number)
    for position in game_positions:
        output.write(json.dumps(position) + "\n")
    output.flush()
    # Exit immediately, because threads started by the checkout's modules would delay a normal exit.
    os._exit(0)


if __name__ == "__main__":
    main()

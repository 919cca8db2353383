"""Print one game of a RingRift checkout, position by position, for `[show]`.

    show_games.py FILE NUMBER --board-type BOARD --num-players N

FILE is a database, or games as JSON lines, which a script of the checkout can read. The checkout's engine replays the
moves; those that nobody chose are not shown.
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

#: how the types of moves begin that nobody chose
PASSING = ("no_", "skip_")
HEXAGONS = ("hex8", "hexagonal")


def line_of(file: Path, number: int) -> bytes:
    """The line of a game; empty when the file is a database. Ends the program when there is no such line."""
    with file.open("rb") as lines:
        if lines.read(6) == b"SQLite":
            return b""
        lines.seek(0)
        found = next(islice(filter(bytes.strip, lines), number - 1, None), b"")
    return found or sys.exit(f"the file has no game {number}")


def chosen_game(path: Path, board: str, players: int, number: int) -> tuple[str, int | None]:
    """The name and the winner of a game. Ends the program when there is none."""
    with contextlib.closing(sqlite3.connect(path)) as found:
        # A script may write boards in capitals.
        ours = "FROM games WHERE lower(board_type) = ? AND num_players = ?"
        one = f"SELECT game_id, winner {ours} ORDER BY rowid LIMIT 1 OFFSET ?"
        if game := found.execute(one, (board, players, number - 1)).fetchone():
            return game[0], game[1]
        (count,) = found.execute(f"SELECT count(*) {ours}", (board, players)).fetchone()
    sys.exit(f"the file has {count} games of {board} with {players} players, so there is no game {number}")


class CellLayout:
    """Where the cells of a board stand. The columns of hexagons are those of their first axis."""

    def __init__(self, kind: str, size: int) -> None:
        self.hexagons = kind in HEXAGONS
        self.size = size
        self.middle = size // 2 if self.hexagons else 0

    def cell(self, x: int, y: int) -> list[int]:
        return [y + self.middle, x + self.middle]

    def lines(self, board: Any) -> list[str]:
        reach = range(self.size)
        signs = [
            [" " if self.hexagons and abs(row + column - 2 * self.middle) > self.middle else "." for column in reach]
            for row in reach
        ]
        owners = {
            **{key: "ABCD"[player - 1] for key, player in board.collapsed_spaces.items()},
            **{key: "abcd"[marker.player - 1] for key, marker in board.markers.items() if marker.type == "regular"},
            **{key: str(stack.controlling_player) for key, stack in board.stacks.items()},
        }
        for key, sign in owners.items():
            row, column = self.cell(*self.place(key))
            signs[row][column] = sign
        return ["".join(line) for line in signs]

    def place(self, key: str) -> tuple[int, int]:
        x, y, *_ = map(int, key.split(","))
        return x, y


def positions(initial: Any, moves: list[Any], winner: int | None, replay: Any) -> Iterator[dict[str, Any]]:
    """The positions of a game. `replay` plays a move in a state and returns the next one."""
    state, board = initial, CellLayout(initial.board_type.value, initial.board.size)

    def shown() -> dict[str, Any]:
        heights = [[*board.cell(*board.place(key)), str(s.stack_height)] for key, s in state.board.stacks.items()]
        grid = {"grid": "hex"} if board.hexagons else {}
        return {"board": board.lines(state.board), **grid, "labels": heights}

    for move in moves:
        if not move.type.value.startswith(PASSING):
            cells = [board.cell(place.x, place.y) for place in (move.from_pos, move.to) if place is not None]
            yield {**shown(), "player": move.player, "move": cells, "text": move.type.value.replace("_", " ")}
        state = replay(state, move)
    # A game that was cut short has a winner whom the rules do not know.
    players = [player.player_number for player in state.players]
    yield {**shown(), "value": [float(n == winner) if winner else round(1 / len(players), 3) for n in players]}


def recorded(record: dict[str, Any]) -> list[dict[str, Any]]:
    """The positions of a line that has every move; none when it leaves out those that nobody chose."""
    from app.game_engine import GameEngine
    from app.models import BoardType, GameState, Move
    from app.training.initial_state import create_initial_state

    begin = record.get("initial_state")
    try:
        board, players = BoardType(str(record["board_type"]).lower()), int(record["num_players"])
        initial = GameState.model_validate(begin) if begin else create_initial_state(board, players)
        moves = [Move.model_validate({"id": str(number), **move}) for number, move in enumerate(record["moves"])]
        return list(positions(initial, moves, record.get("winner"), GameEngine.apply_move))
    except (KeyError, ValueError, RuntimeError):
        return []


def replayed(path: Path, line: bytes, board: str, players: int, number: int) -> list[dict[str, Any]]:
    """The positions of a game in a database, to which a line is added first."""
    from app.db.game_replay import GameReplayDB
    from app.game_engine import GameEngine

    games = GameReplayDB(str(path), enforce_canonical_history=False)
    if line:
        from scripts.import_gpu_selfplay_to_db import import_game

        if not import_game(games, json.loads(line), "games"):
            sys.exit("the checkout's rules cannot replay this game")
    name, winner = chosen_game(path, board, players, number)

    def replay(state: Any, move: Any) -> Any:
        return GameEngine.apply_move(games._auto_inject_before_move(state, move), move, trace_mode=True)

    found = list(positions(games.get_initial_state(name), games.get_moves(name), winner, replay))
    games.close()
    return found


def main() -> None:
    parser = argparse.ArgumentParser(allow_abbrev=False)
    parser.add_argument("file", type=Path)
    parser.add_argument("number", type=int)
    parser.add_argument("--board-type", required=True)
    parser.add_argument("--num-players", type=int, required=True)
    chosen = parser.parse_args()
    line = line_of(chosen.file, chosen.number)
    # The checkout's modules print to stdout as well.
    output, sys.stdout = sys.stdout, sys.stderr
    with tempfile.TemporaryDirectory() as folder:
        found = recorded(json.loads(line)) if line else []
        if not found:
            path, number = (Path(folder, "game.db"), 1) if line else (chosen.file, chosen.number)
            found = replayed(path, line, chosen.board_type, chosen.num_players, number)
    for position in found:
        output.write(json.dumps(position) + "\n")
    output.flush()
    # Threads of the checkout's modules would keep the process for a while.
    os._exit(0)


if __name__ == "__main__":
    main()

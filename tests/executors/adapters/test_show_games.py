"""Conversion of RingRift games to displayable positions, tested without a RingRift checkout."""

from __future__ import annotations

import sqlite3
from pathlib import Path
from types import SimpleNamespace as Made
from typing import Any

import msgspec
import pytest

from executors.adapters import show_games
from executors.engines.positions import Position


def state(kind: str, size: int, **cells: dict[str, Any]) -> Made:
    board = Made(size=size, **{"stacks": {}, "markers": {}, "collapsed_spaces": {}, **cells})
    return Made(board_type=Made(value=kind), board=board, players=[Made(player_number=1), Made(player_number=2)])


def move(kind: str, to: tuple[int, int], origin: tuple[int, int] | None = None) -> Made:
    place = Made(x=origin[0], y=origin[1]) if origin else None
    return Made(type=Made(value=kind), player=1, from_pos=place, to=Made(x=to[0], y=to[1]))


def test_stacks_markers_and_ground_are_shown_but_automatic_moves_are_not() -> None:
    begin = state("square8", 3, stacks={"1,0": Made(controlling_player=2, stack_height=4)})
    end = state("square8", 3, markers={"0,2": Made(player=1, type="regular")}, collapsed_spaces={"2,2": 2})
    moves = [move("no_line_action", (0, 0)), move("move_stack", (2, 1), (1, 0))]
    found = show_games.replay_positions(begin, moves, 1, lambda now, one: end if one is moves[1] else now)
    assert msgspec.convert(list(found), list[Position]) == [
        Position((".2.", "...", "..."), labels=((0, 1, "4"),), player=1, move=((0, 1), (1, 2)), text="move stack"),
        Position(("...", "...", "a.B"), value=(1.0, 0.0)),
    ]


def test_hex_cells_are_arranged_in_columns_by_their_first_axis() -> None:
    begin = state("hex8", 3, collapsed_spaces={"-1,1,0": 1, "1,0,-1": 2})
    (only,) = show_games.replay_positions(begin, [], None, None)
    assert (only["grid"], only["board"], only["value"]) == ("hex", [" ..", "..B", "A. "], [0.5, 0.5])


def test_games_are_counted_by_board_and_players(tmp_path: Path) -> None:
    path = tmp_path / "games.db"
    with sqlite3.connect(path) as made:
        made.execute("CREATE TABLE games (game_id, board_type, num_players, winner)")
        rows = [("a", "square8", 2, 1), ("b", "hex8", 2, 2), ("c", "SQUARE8", 2, None)]
        made.executemany("INSERT INTO games VALUES (?, ?, ?, ?)", rows)
    made.close()
    assert show_games.read_game_json_line(path, 2) == b""
    assert show_games.find_game(path, "square8", 2, 2) == ("c", None)
    with pytest.raises(SystemExit, match=r"\b3\b"):
        show_games.find_game(path, "square8", 2, 3)


def test_missing_line_is_reported(tmp_path: Path) -> None:
    path = tmp_path / "games.jsonl"
    path.write_text('\n{"moves": []}\n\n')
    assert show_games.read_game_json_line(path, 1) == b'{"moves": []}\n'
    with pytest.raises(SystemExit, match=r"\b2\b"):
        show_games.read_game_json_line(path, 2)

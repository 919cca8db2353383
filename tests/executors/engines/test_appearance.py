"""The optional `appearance` of a position: its validation, and its use in shortened games and in the terminal."""

from __future__ import annotations

import json
from typing import Any

import pytest

from executors.engines import positions, protocol
from executors.engines.appearance import Appearance
from executors.engines.positions import InvalidGameRecordError, Position

NAMED = Appearance(columns=("a", "b", "c"), rows=("2", "1"))


@pytest.mark.parametrize(
    ("grid", "appearance", "field"),
    [
        ("square", {"surface": "marble"}, "surface"),
        ("square", {"surface": "rhombus"}, "rhombus"),
        ("hex", {"surface": "lines"}, "lines"),
        ("text", {}, "text"),
        ("square", {"colors": ["red", "url(x)"]}, "colors"),
        ("square", {"colors": ["red", "red"]}, "colors"),
        ("square", {"columns": ["a", "b"]}, "columns"),
        ("square", {"rows": ["1", "2", "3"]}, "rows"),
        ("square", {"rows": ["1", "long"]}, "rows"),
        ("square", {"stars": [[0, 0]]}, "stars"),
        ("square", {"surface": "lines", "stars": [[2, 0]]}, "star"),
        ("hex", {"goals": ["top-bottom"]}, "goals"),
        ("hex", {"surface": "rhombus", "goals": ["top-bottom", "top-bottom"]}, "goals"),
    ],
)
def test_an_appearance_that_does_not_fit_is_refused(grid: str, appearance: dict[str, Any], field: str) -> None:
    line = json.dumps({"board": ["...", "..."], "grid": grid, "appearance": appearance}).encode()
    with pytest.raises(InvalidGameRecordError) as shown:
        positions.parse_game_positions(line)
    with pytest.raises(protocol.EngineResponseError) as played:
        protocol.parse_response(line)
    for error in (shown.value, played.value):
        assert field in str(error).partition('{"board"')[0]


def test_the_end_of_a_game_keeps_its_length_appearance_and_players() -> None:
    first = Position(("...", "..."), ply=4, appearance=NAMED, players=("new", "old"))
    game = (first, Position(("1..", "...")), Position(("12.", "...")))
    assert positions.keep_last_positions(game, 1) == (
        Position(("12.", "..."), ply=6, appearance=NAMED, players=("new", "old")),
    )
    assert positions.keep_last_positions(game, 9) == game
    assert positions.keep_last_positions((first, Position(("1",))), 1)[0].appearance is None


def test_the_terminal_shows_coordinates_and_chess_pieces() -> None:
    appearance = Appearance("checkered", "chess", ("black", "white"), NAMED.columns, NAMED.rows)
    position = Position(("1..", "..2"), labels=((0, 0, "K"), (1, 2, "Q"), (0, 1, "b2"), (9, 9, "K")), move=((1, 2),))
    lines = positions.render_board_text(position, appearance)
    assert lines == ["  a  b  c", "2 k  .  .", "1 .  . [Q]"]
    larger = Position(("....",))
    assert positions.render_board_text(larger, appearance) == positions.render_board_text(larger)


def test_the_terminal_shifts_the_rows_of_a_rhombus() -> None:
    appearance = Appearance("rhombus", columns=("a", "b"), rows=("1", "2"))
    assert positions.render_board_text(Position(("1.", ".2"), "hex"), appearance) == ["  a   b", "1 1   .", "  2 .   2"]

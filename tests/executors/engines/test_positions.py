"""Parsing and rendering of the game positions that programs print."""

from __future__ import annotations

import re

import pytest

from executors.engines import positions
from executors.engines.positions import InvalidGameRecordError, Position


def test_a_board_of_squares_is_lines_of_cells_with_the_move_in_brackets() -> None:
    shown = Position(board=("...", ".1.", "2  "), labels=((1, 1, "K"),), move=((0, 0),))
    assert positions.render_board_text(shown) == ["[. ] .   .", " .   1K  .", " 2"]


def test_a_column_of_hexagons_stands_half_a_cell_lower_than_the_one_before() -> None:
    assert positions.render_board_text(Position(board=(" .", "1.", "2 "), grid="hex")) == ["    .", " 1", "    .", " 2"]


def test_lines_of_text_stay_as_they_are() -> None:
    assert positions.render_board_text(Position(board=("  a b ", ""), grid="text")) == ["  a b ", ""]


@pytest.mark.parametrize(
    ("printed", "why"),
    [
        (b"\n", None),
        (b'{"board": ["."], "chance": true, "player": 2}', r"chance.*\b2\b"),
        (b'{"board": ["."]}\nloading\n', r"\b2\b.*loading"),
        (b'{"board": []}', "board"),
        (b'{"board": ["."], "value": [2]}', "value"),
        (b'{"board": ["\xff"]}', r"\b1\b"),
        (b'{"board": ["."]}\n' * 5_001, "5000"),
    ],
    ids=lambda value: str(value)[:20],
)
def test_invalid_game_is_rejected_with_a_reason(printed: bytes, why: str | None) -> None:
    with pytest.raises(InvalidGameRecordError, match=why):
        positions.parse_game_positions(printed)


@pytest.mark.parametrize(
    ("value", "winners"), [((0.0, 1.0), ["2"]), ((0.5, 0.5), []), ((0.5, 0.5, 0.0), ["1", "2"]), ((), [])]
)
def test_the_value_of_the_last_position_is_the_result(value: tuple[float, ...], winners: list[str]) -> None:
    result = positions.describe_game_result(Position(board=(".",), value=value))
    assert (bool(result), re.findall(r"\d", result)) == (bool(value), winners)

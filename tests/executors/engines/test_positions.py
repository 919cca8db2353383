"""What programs print of games."""

from __future__ import annotations

import pytest

from executors.engines import positions
from executors.engines.positions import NoPositions, Position


def test_a_board_of_squares_is_lines_of_cells_with_the_move_in_brackets() -> None:
    shown = Position(board=("...", ".1.", "2  "), labels=((1, 1, "K"),), move=((0, 0),))
    assert positions.as_text(shown) == ["[. ] .   .", " .   1K  .", " 2"]


def test_a_column_of_hexagons_stands_half_a_cell_lower_than_the_one_before() -> None:
    assert positions.as_text(Position(board=(" .", "1.", "2 "), grid="hex")) == ["    .", " 1", "    .", " 2"]


def test_lines_of_text_stay_as_they_are() -> None:
    assert positions.as_text(Position(board=("  a b ", ""), grid="text")) == ["  a b ", ""]


@pytest.mark.parametrize(
    ("printed", "why"),
    [
        (b"\n", "no positions"),
        (b'{"board": ["."]}\nloading\n', "line 2 .* loading"),
        (b'{"board": []}', "line 1"),
        (b'{"board": ["."], "value": [2]}', "value"),
        (b'{"board": ["\xff"]}', "line 1"),
        (b'{"board": ["."]}\n' * 5_001, "at most 5000"),
    ],
)
def test_what_is_no_game_says_why(printed: bytes, why: str) -> None:
    with pytest.raises(NoPositions, match=why):
        positions.read(printed)


@pytest.mark.parametrize(
    ("value", "said"),
    [((0.0, 1.0), "player 2 won"), ((0.5, 0.5), "a draw"), ((0.5, 0.5, 0.0), "players 1 and 2 drew"), ((), "")],
)
def test_the_value_of_the_last_position_is_the_result(value: tuple[float, ...], said: str) -> None:
    assert positions.result(Position(board=(".",), value=value)) == said

"""The example's `[show]` program."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from types import ModuleType

import pytest

from executors.engines.positions import describe_game_result, parse_game_positions

pytestmark = pytest.mark.long("test-engines")

PGN = """[White "new"]
[Black "old"]
[Result "0-1"]

1. f3 e5 2. g4 Qh4# 0-1

[Variant "Chess960"]
[SetUp "1"]
[FEN "4k3/P7/8/8/8/8/8/1K5R w H - 0 9"]
[Result "*"]

9. O-O Kd7 10. a8=N *
"""


def test_games_are_printed_with_their_players_moves_and_result(
    import_example: Callable[[str], ModuleType], tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    print_game = import_example("show_game").print_game
    path = tmp_path / "games.pgn"
    path.write_text(PGN)
    print_game(path, 1)
    first, *_, mate, final = parse_game_positions(capsys.readouterr().out.encode())
    assert first.appearance is not None
    assert (first.players, first.appearance.colors[mate.player - 1]) == (("new", "old"), "black")
    assert [first.appearance.name_cell(*cell) for cell in mate.move] == ["d8", "h4"]
    assert (final.value, final.text) == ((0, 1), "checkmate")

    print_game(path, 2)
    castling, *_, final = parse_game_positions(capsys.readouterr().out.encode())
    assert (castling.ply, castling.move) == (16, ((7, 1), (7, 6)))
    assert {(0, 0, "N"), (7, 6, "K"), (7, 5, "R")} <= set(final.labels)
    assert not describe_game_result(final)
    with pytest.raises(SystemExit):
        print_game(path, 3)

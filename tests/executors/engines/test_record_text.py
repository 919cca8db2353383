"""Game records are shown as text if a project has no `[show]` command."""

from __future__ import annotations

from pathlib import Path

import numpy as np
import pytest

from executors.engines import record_text
from executors.engines.positions import InvalidGameRecordError

GAMES = {
    "pgn": ['[Event "1"]\n[Site "Köln"]\n\n1. e4 {\n[%clk 0:01]} 1-0', '[Event "2"]\n\n1. d4 0-1'],
    "sgf": ["(;GM[1]C[:) \\] (ü]\n;B[aa](;W[bb])(;W[cc]))", "(;GM[1];B[dd])"],
    "lines": ['{"moves": "ü"}', "[3, 4]"],
}


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
@pytest.mark.parametrize("kind", GAMES)
def test_each_game_is_found(tmp_path: Path, kind: str, encoding: str) -> None:
    path = tmp_path / "records"
    path.write_text("\n\n".join(GAMES[kind]) + "\n", encoding=encoding, newline="\r\n")
    for number, game in enumerate(GAMES[kind], 1):
        position = record_text.read_game_as_text(path, number)
        assert position is not None
        assert "\n".join(position.board) == game
    with pytest.raises(InvalidGameRecordError, match="3"):
        record_text.read_game_as_text(path, 3)


def test_a_long_record_is_truncated_and_a_binary_file_is_left_to_the_program(tmp_path: Path) -> None:
    (tmp_path / "long").write_text("\x1b[2J" * 100_000)
    position = record_text.read_game_as_text(tmp_path / "long", 1)
    assert position is not None
    assert position.text
    assert position.board == (" [2J" * 25,) * record_text.MAX_ROWS
    np.savez_compressed(tmp_path / "games.npz", moves=np.ones(3))
    assert record_text.read_game_as_text(tmp_path / "games.npz", 1) is None


def test_a_game_in_a_legacy_code_page_is_shown_with_replacement_characters(tmp_path: Path) -> None:
    path = tmp_path / "records"
    path.write_text("Köln 1-0\n", encoding="cp1252")
    position = record_text.read_game_as_text(path, 1)
    assert position is not None
    assert position.board == ("K\ufffdln 1-0",)


def test_a_damaged_game_is_refused_with_its_position(tmp_path: Path) -> None:
    path = tmp_path / "records"
    path.write_bytes("e4 1-0\nd4 0-1".encode("utf-16")[:-1])
    with pytest.raises(InvalidGameRecordError, match="line 2"):
        record_text.read_game_as_text(path, 2)

"""Counting the games in imported files, and in output files for which the program gave no count."""

from __future__ import annotations

import gzip
import json
import os
import sqlite3
from collections.abc import Callable
from contextlib import closing
from pathlib import Path

import numpy as np
import pytest
from hypothesis import given
from hypothesis import strategies as st

from executors.game_records.formats import GameImportError
from executors.game_records.importer import (
    SKIP_DUPLICATE,
    SKIP_NO_MOVES,
    SKIP_OTHER_CONFIG,
    SKIP_UNREADABLE,
    GameFile,
    UnknownFormatError,
    apportion_game_count_by_file_size,
    inspect_game_file,
)
from executors.workloads import shards
from statemachine.settings.templates import OutputRule
from statemachine.types import Output
from tests.support.state_machine import digest_of

SQUARE = "square8_2p"
#: Output rule for a program that writes its own line format.
LINES = OutputRule("*.txt", "games", count="lines", unit="games")


@pytest.fixture
def folder(tmp_path: Path) -> Path:
    (tmp_path / "copies").mkdir()
    return tmp_path


def look(path: Path, *rules: OutputRule, seen: set[bytes] | None = None, config: str = SQUARE) -> GameFile:
    return inspect_game_file(path, config, rules, set() if seen is None else seen, path.parent / "copies")


def game(*moves: int, board: str = "square8", **more: object) -> str:
    return json.dumps({"game_id": "g", "board_type": board, "num_players": 2, "moves": [*moves], **more})


def database(path: Path, *games: tuple[str, list[str]], wal: bool = False) -> sqlite3.Connection:
    """Create a database with RingRift's schema from (board, moves) pairs."""
    made = sqlite3.connect(path)
    made.execute(f"PRAGMA journal_mode={'WAL' if wal else 'DELETE'}")
    made.execute("CREATE TABLE games (game_id TEXT, board_type TEXT, num_players INTEGER)")
    made.execute("CREATE TABLE game_moves (game_id TEXT, move_json TEXT)")
    for number, (board, moves) in enumerate(games):
        made.execute("INSERT INTO games VALUES (?, ?, 2)", (f"{path.name}-{number}", board))
        made.executemany("INSERT INTO game_moves VALUES (?, ?)", [(f"{path.name}-{number}", move) for move in moves])
    made.commit()
    return made


def test_lines_that_are_no_games_of_the_config_are_left_out_and_counted_by_reason(folder: Path) -> None:
    path = folder / "old.jsonl"
    lines = [game(1, 2), game(1, 2, game_id="h"), game(3, board="hex8"), game(), '{"moves": [1', "[]", "", game(4)]
    path.write_text("\n".join(lines))
    found = look(path)
    assert (found.games, found.left_out) == (
        2,
        {SKIP_DUPLICATE: 1, SKIP_OTHER_CONFIG: 1, SKIP_NO_MOVES: 1, SKIP_UNREADABLE: 2},
    )
    assert found.path.read_text() == f"{lines[0]}\n{lines[-1]}\n"


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
@pytest.mark.parametrize("end", ["\n", "\r\n"])
def test_lines_in_another_encoding_are_the_same_games(folder: Path, encoding: str, end: str) -> None:
    path = folder / "old.jsonl"
    plain = [game(1, by="Zoë"), game(2)]
    path.write_bytes("".join(line + end for line in plain).encode(encoding))
    found = look(path)
    assert found.games == 2
    assert found.path.read_bytes() == "".join(f"{line}\n" for line in plain).encode()


@pytest.mark.parametrize(("text", "encoding"), [("café 4453", "cp1252"), ("炮二平五", "gbk"), ("▲７六歩", "shift_jis")])
@pytest.mark.parametrize("compress", [bytes, gzip.compress])
def test_lines_in_a_legacy_code_page_keep_their_bytes(
    folder: Path, text: str, encoding: str, compress: Callable[[bytes], bytes]
) -> None:
    path, content = folder / "mine.txt", f"{text} 1-0\n{text} 0-1\n".encode(encoding)
    path.write_bytes(compress(content))
    found = look(path, LINES)
    assert (found.games, found.path.read_bytes()) == (2, content)


@pytest.mark.parametrize(
    ("name", "content", "position"),
    [
        ("old.jsonl", f'{game(1)}\n\n{{"by": "Zoë", "moves": [2]}}\n'.encode("cp1252"), "line 3, column 11"),
        ("mine.txt", ("e4 1-0\n" * 999 + "d4 \ud800\n").encode("utf-16", "surrogatepass"), "line 1000, column 4"),
        ("mine.txt", "e4 1-0\nd4 0-1".encode("utf-16")[:-1], "line 2, column 6"),
    ],
    ids=["JSON in a code page", "damaged UTF-16", "truncated UTF-16"],
)
def test_bytes_that_cannot_be_stored_unchanged_are_refused_with_their_position(
    folder: Path, name: str, content: bytes, position: str
) -> None:
    (folder / name).write_bytes(content)
    with pytest.raises(GameImportError, match=position):
        look(folder / name, *([LINES] if name.endswith(".txt") else []))


def test_a_json_line_that_was_cut_within_a_character_is_only_skipped(folder: Path) -> None:
    path = folder / "old.jsonl"
    path.write_bytes(f'{game(1)}\n{{"by": "Zoë'.encode()[:-1])
    assert look(path).left_out == {SKIP_UNREADABLE: 1}


def test_a_program_that_writes_lines_of_its_own_has_them_counted_as_its_template_says(folder: Path) -> None:
    path = folder / "mine.txt"
    path.write_text("e2e4 e7e5\ne2e4 e7e5\n\n")
    assert look(path, LINES).games == 2
    with pytest.raises(UnknownFormatError):
        look(path)


def test_a_database_counts_the_games_of_the_config_that_were_not_found_before(folder: Path) -> None:
    one, other, seen = folder / "one.db", folder / "other.db", set[bytes]()
    database(one, ("square8", ["1"]), ("square8", ["2"]), ("hex8", ["3"]), ("square8", [])).close()
    database(other, ("square8", ["2"]), ("square8", ["4"])).close()
    before = one.read_bytes()
    found = look(one, seen=seen)
    assert (found.path, found.games, found.left_out) == (one, 2, {SKIP_OTHER_CONFIG: 1, SKIP_NO_MOVES: 1})
    assert look(other, seen=seen) == GameFile(other, 1, {SKIP_DUPLICATE: 1})
    assert one.read_bytes() == before


def test_games_in_the_sqlite_wal_are_imported_without_changing_the_source(folder: Path) -> None:
    path = folder / "live.db"
    writer = database(path, ("square8", ["1"]), wal=True)
    before = path.read_bytes()
    found = look(path)
    assert found.games == 1
    assert path.read_bytes() == before
    writer.close()
    with closing(sqlite3.connect(found.path)) as copy:
        assert copy.execute("SELECT count(*) FROM games").fetchone() == (1,)


def test_the_table_and_the_condition_of_a_template_are_used(folder: Path) -> None:
    path = folder / "mine.db"
    made = sqlite3.connect(path)
    made.execute("CREATE TABLE matches (state TEXT)")
    made.executemany("INSERT INTO matches VALUES (?)", [("over",), ("over",), ("running",)])
    made.commit()
    made.close()
    assert look(path, OutputRule("x.db", "games", count="rows:matches:state=over", unit="games")).games == 2
    with pytest.raises(GameImportError, match=r"'games'.*matches"):
        look(path)


def test_a_file_of_the_built_in_programs_is_read_without_a_rule(folder: Path) -> None:
    path, number = folder / "games.npz", np.array([7, 7, 8, 9, 9])
    none = np.zeros((5, 1))
    shards.write(path, "tictactoe_2p", shards.Positions(none, none, none, none, number, number, number))
    assert look(path, config="tictactoe_2p") == GameFile(path, 3, {})
    assert look(path) == GameFile(path, 0, {SKIP_OTHER_CONFIG: 3})


@pytest.mark.parametrize(
    ("content", "kind"),
    [
        (b"", GameImportError),
        (b" \n", GameImportError),
        (b"\x80\x04\x00\x95", UnknownFormatError),
        (b"PK\x03\x04 torn", UnknownFormatError),
        (b"SQLite format 3\0" + b"x" * 200, GameImportError),
    ],
)
def test_a_file_without_games_differs_from_one_of_an_unknown_format(
    folder: Path, content: bytes, kind: type[Exception]
) -> None:
    path = folder / "odd"
    path.write_bytes(content)
    with pytest.raises(kind) as raised:
        look(path)
    assert raised.type is kind


def test_path_that_is_not_a_file_is_rejected(folder: Path) -> None:
    for path in (folder, folder / "none"):
        with pytest.raises(GameImportError, match="directory"):
            look(path)


FILE = st.tuples(st.sampled_from(["games", "stats"]), st.integers(0, 10**9), st.none() | st.integers(0, 50))


@given(st.integers(0, 10**6), st.lists(FILE, max_size=9))
def test_files_without_a_count_share_what_the_item_played(games: int, files: list[tuple[str, int, int | None]]) -> None:
    made = [
        Output(str(n), digest_of(str(n)), size, kind, {} if count is None else {"games": count})
        for n, (kind, size, count) in enumerate(files)
    ]
    found = apportion_game_count_by_file_size(games, made)
    own = sum(one.counts.get("games", 0) for one in made if one.kind == "games")
    counted = sum(one.counts.get("games", 0) for one in found if one.kind == "games")
    shares = [one for one in made if one.kind == "games" and not one.counts and one.size_bytes]
    assert counted == (max(games, own) if shares else own)
    assert [one for one in found if one.kind != "games"] == [one for one in made if one.kind != "games"]


def test_a_pipe_is_refused_without_waiting_for_its_writer(folder: Path) -> None:
    os.mkfifo(folder / "games.txt")
    with pytest.raises(GameImportError, match="pipe"):
        look(folder / "games.txt", LINES)

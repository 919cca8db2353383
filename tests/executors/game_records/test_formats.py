"""An imported file is counted correctly or rejected, whatever its format, and a grown file adds only its new games."""

from __future__ import annotations

import bz2
import gzip
import hashlib
import json
import lzma
import sqlite3
from contextlib import closing
from pathlib import Path
from tempfile import mkdtemp
from typing import Any

import pytest

from executors.game_records import importer
from executors.game_records.earlier_imports import ImportedFile
from executors.game_records.formats import GameImportError
from executors.game_records.importer import SKIP_IMPORTED, SKIP_UNREADABLE, GameFile, UnknownFormatError
from statemachine.settings.templates import OutputRule

JSONL = OutputRule("*.jsonl", "games", count="lines", unit="games")
PGN = OutputRule("*.pgn", "games")
DATABASE = OutputRule("*.db", "games", count="rows:games", unit="games")
PGN_GAME = b'[Event "t"]\n[Result "1-0"]\n\n1. e4 e5 1-0\n\n'
GAMES = [{"moves": [1, 2]}, {"moves": [3]}]


def lines(count: int) -> bytes:
    return b"".join(b'{"moves": [%d]}\n' % number for number in range(count))


class Config:
    """Imports files as `games add` does, and remembers them."""

    def __init__(self, folder: Path, rule: OutputRule) -> None:
        self.folder, self.rule, self.earlier = folder, rule, list[ImportedFile]()

    def add(self, name: str, content: bytes | None = None, **options: Any) -> GameFile:
        if content is not None:
            (self.folder / name).write_bytes(content)
        copies = Path(mkdtemp(dir=self.folder))
        file = importer.inspect_game_file(
            self.folder / name, "square8_2p", [self.rule], set(), copies, earlier=self.earlier, **options
        )
        data = file.path.read_bytes()
        digest = hashlib.sha256(data).hexdigest()
        self.earlier.append(ImportedFile(file.name, digest, len(data), file.games, lambda path: path.write_bytes(data)))
        return file


@pytest.mark.parametrize(
    ("name", "content", "left_out"),
    [
        ("a.jsonl", lines(2) + b'{"moves": [5, ', {SKIP_UNREADABLE: 1}),
        ("a.jsonl", b"5, 6]}\n" + lines(2), {SKIP_UNREADABLE: 1}),
        ("a.ndjson", lines(2), {}),
        ("a.JSONL", lines(2), {}),
        ("a.jsonl", gzip.compress(lines(2), mtime=0), {}),
        ("a.jsonl.bz2", bz2.compress(lines(2)), {}),
        ("a.jsonl.xz", lzma.compress(lines(2)), {}),
    ],
    ids=range(7),
)
def test_only_complete_games_are_stored(tmp_path: Path, name: str, content: bytes, left_out: dict[str, int]) -> None:
    file = Config(tmp_path, JSONL).add(name, content)
    assert (file.name, file.games, file.left_out, file.path.read_bytes()) == ("a.jsonl", 2, left_out, lines(2))


@pytest.mark.parametrize("name", ["a.jsonl", "a.pgn"])
@pytest.mark.parametrize("declared_games", [0, 2])
@pytest.mark.parametrize(
    "content",
    [
        json.dumps(GAMES, indent=1).encode(),
        json.dumps(GAMES).encode(),
        b'[{"moves": [1]},\n {"moves": [2]}]',
        PGN_GAME * 2,
        b"version https://git-lfs.github.com/spec/v1\noid sha256:0\nsize 4\n",
        b"SQLite format 3\0" + bytes(100),
        gzip.compress(lines(200))[:-20],
        b"\x28\xb5\x2f\xfd\n\n",
    ],
    ids=range(8),
)
def test_other_formats_are_rejected(tmp_path: Path, name: str, content: bytes, declared_games: int) -> None:
    with pytest.raises(GameImportError) as raised:
        Config(tmp_path, JSONL).add(name, content, declared_games=declared_games)
    assert raised.type is GameImportError
    assert ("LFS" in str(raised.value)) == (b"lfs" in content)


@pytest.mark.parametrize(
    ("rule", "name", "content", "stored"),
    [
        (PGN, "a.pgn", PGN_GAME, PGN_GAME),
        (OutputRule("*.bin", "games"), "a.bin", gzip.compress(b"x", mtime=0), gzip.compress(b"x", mtime=0)),
        (PGN, "a.pgn.gz", gzip.compress(PGN_GAME), PGN_GAME),
        (OutputRule("*.pgn.gz", "games"), "a.pgn.gz", gzip.compress(b"x", mtime=0), gzip.compress(b"x", mtime=0)),
        (OutputRule("*.jsonl", "games", count="lines", unit="positions"), "a.jsonl", b'{"x": 1}\n{"x', b'{"x": 1}\n'),
    ],
    ids=range(5),
)
def test_declared_count_applies_to_uncountable_files(
    tmp_path: Path, rule: OutputRule, name: str, content: bytes, stored: bytes
) -> None:
    with pytest.raises(UnknownFormatError):
        Config(tmp_path, rule).add(name, content)
    file = Config(tmp_path, rule).add(name, declared_games=5)
    assert (file.games, file.path.read_bytes()) == (5, stored)


def test_rule_that_matches_any_name_still_checks_the_format(tmp_path: Path) -> None:
    config = Config(tmp_path, OutputRule("*", "games", count="lines", unit="games"))
    assert config.add("a.jsonl", lines(2) + b'{"mo').games == 2
    for name, content in (("a.pgn", PGN_GAME), ("a.json", json.dumps(GAMES, indent=1).encode()), ("a.bin", b"\n\0\0")):
        with pytest.raises(GameImportError):
            config.add(name, content)


def test_declared_count_must_agree_with_the_actual_count(tmp_path: Path) -> None:
    with pytest.raises(GameImportError, match=r"3.*6"):
        Config(tmp_path, JSONL).add("a.jsonl", lines(3), declared_games=6)
    assert Config(tmp_path, JSONL).add("a.jsonl", declared_games=3).games == 3


@pytest.mark.parametrize("content", [b"\0" * 501, gzip.compress(b"\0" * 501)], ids=["plain", "compressed"])
def test_size_is_checked_before_the_content(tmp_path: Path, content: bytes) -> None:
    with pytest.raises(GameImportError, match="500"):
        Config(tmp_path, JSONL).add("a.jsonl", content, max_bytes=500)


def test_whole_floats_identify_the_config(tmp_path: Path) -> None:
    rows = b'{"num_players": 2.0}\n{"num_players": "2.0"}\n{"num_players": 20}\n'
    assert Config(tmp_path, JSONL).add("a.jsonl", rows).games == 2
    with closing(sqlite3.connect(tmp_path / "a.db")) as database:
        database.executescript("CREATE TABLE games (num_players REAL); INSERT INTO games VALUES (2), (3)")
    assert Config(tmp_path, DATABASE).add("a.db").games == 1


def test_grown_text_file_adds_only_its_new_games(tmp_path: Path) -> None:
    config = Config(tmp_path, JSONL)
    files = [config.add(f"{count}.jsonl", lines(count) + b'{"mo') for count in (200, 210, 215)]
    assert [(file.games, file.left_out.get(SKIP_IMPORTED)) for file in files] == [(200, None), (10, 200), (5, 210)]
    assert b"".join(file.path.read_bytes() for file in files) == lines(215)
    with pytest.raises(GameImportError):
        config.add("215.jsonl")
    config = Config(tmp_path, PGN)
    assert [config.add("a.pgn", PGN_GAME * count, declared_games=count).games for count in (3, 4)] == [3, 1]


def test_grown_file_that_may_have_a_header_is_rejected(tmp_path: Path) -> None:
    config = Config(tmp_path, OutputRule("*.bin", "games"))
    config.add("a.bin", b"\0head1", declared_games=1)
    with pytest.raises(GameImportError, match="games remove"):
        config.add("a.bin", b"\0head12", declared_games=2)


def test_grown_database_adds_only_its_new_games_and_is_not_modified(tmp_path: Path) -> None:
    config, path = Config(tmp_path, DATABASE), tmp_path / "a.db"
    for numbers in (range(20), range(20, 23), range(23, 25)):
        with closing(sqlite3.connect(path)) as database, database:
            database.executescript(
                "PRAGMA journal_mode=WAL; CREATE TABLE IF NOT EXISTS games (id INTEGER PRIMARY KEY, winner);"
                "CREATE TABLE IF NOT EXISTS moves (game REFERENCES games); CREATE TABLE IF NOT EXISTS notes (game_id)"
            )
            for statement in ("games VALUES (?, NULL)", "moves VALUES (?)", "notes VALUES (?)"):
                database.executemany(f"INSERT INTO {statement}", [(number,) for number in numbers])
        before = path.read_bytes()
        file = config.add("a.db")
        assert (path.read_bytes(), list(tmp_path.glob("a.db*"))) == (before, [path])
        assert (file.games, file.left_out.get(SKIP_IMPORTED, 0)) == (len(numbers), numbers.start)
        with closing(sqlite3.connect(file.path)) as copy:
            for query in ("SELECT id FROM games", "SELECT game FROM moves", "SELECT game_id FROM notes"):
                assert [number for (number,) in copy.execute(query)] == list(numbers)
    assert config.add("a.db").games == 0

"""Finds the games of a file that were imported before the file grew, so that they are not counted twice."""

from __future__ import annotations

import contextlib
import hashlib
import sqlite3
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import BinaryIO, NamedTuple

from executors.game_records.counting import CHUNK_BYTES
from executors.game_records.duplicates import quote_identifier


class ImportedFile(NamedTuple):
    """A file that was imported earlier and is still stored. `download` writes it to the given path."""

    name: str
    digest: str
    size_bytes: int
    games: int
    download: Callable[[Path], object]


def find_imports_matching_file_start(path: Path, earlier: Sequence[ImportedFile]) -> list[ImportedFile]:
    """Return the earlier imports whose contents, joined in this order, are the start of a file."""
    parts: list[ImportedFile] = []
    with path.open("rb") as file:
        size = file.seek(0, 2)
        while True:
            offset = file.seek(sum(part.size_bytes for part in parts))
            candidates = [candidate for candidate in earlier if 0 < candidate.size_bytes <= size - offset]
            part = _find_longest_matching_import(
                file, [candidate for candidate in candidates if candidate not in parts]
            )
            if part is None:
                return parts
            parts.append(part)


def _find_longest_matching_import(file: BinaryIO, candidates: Sequence[ImportedFile]) -> ImportedFile | None:
    """Compare all candidates with the bytes at the current position, in one pass."""
    hasher, length, match = hashlib.sha256(), 0, None
    for candidate in sorted(candidates, key=lambda candidate: candidate.size_bytes):
        while chunk := file.read(min(CHUNK_BYTES, candidate.size_bytes - length)):
            hasher.update(chunk)
            length += len(chunk)
        if hasher.hexdigest() == candidate.digest:
            match = candidate
    return match


def delete_imported_rows(copy: sqlite3.Connection, table: str, earlier_database: Path) -> int:
    """Delete the games of an earlier version of a database from `copy`, with their rows in other tables.

    Return the number of deleted games. A database is an earlier version if most of its rows in `table` are in `copy`.
    """
    try:
        with contextlib.closing(sqlite3.connect(earlier_database)) as database:
            earlier_rows = {digest for _, digest in _hash_table_rows(database, table)}
        row_ids = [(row_id,) for row_id, digest in _hash_table_rows(copy, table) if digest in earlier_rows]
    except sqlite3.DatabaseError:  # The earlier file has another format, or the table has no row IDs.
        return 0
    if 2 * len(row_ids) <= len(earlier_rows):
        return 0
    with copy:
        copy.execute("CREATE TEMP TABLE imported_rows (row_id INTEGER PRIMARY KEY)")
        copy.executemany("INSERT INTO imported_rows VALUES (?)", row_ids)
        games = f"FROM {quote_identifier(table)} WHERE rowid IN (SELECT row_id FROM imported_rows)"  # noqa: S608
        for other_table, column, key in list(_find_referencing_columns(copy, table)):
            copy.execute(f"DELETE FROM {other_table} WHERE {column} IN (SELECT {key} {games})")  # noqa: S608 - quoted
        copy.execute(f"DELETE {games}")
        copy.execute("DROP TABLE imported_rows")
    copy.execute("VACUUM")
    return len(row_ids)


def _hash_table_rows(database: sqlite3.Connection, table: str) -> Iterator[tuple[int, bytes]]:
    for row_id, *values in database.execute(f"SELECT rowid, * FROM {quote_identifier(table)}"):  # noqa: S608 - quoted
        yield row_id, hashlib.blake2b(repr(values).encode(), digest_size=16).digest()


def _find_referencing_columns(database: sqlite3.Connection, table: str) -> Iterator[tuple[str, ...]]:
    """Yield the quoted table, column and referenced column of each foreign key or `game_id` that refers to `table`."""
    columns = dict(database.execute("SELECT name, pk FROM pragma_table_info(?)", (table,)))
    primary_key = next((name for name, position in columns.items() if position), "rowid")
    for (other,) in database.execute("SELECT name FROM sqlite_master WHERE type = 'table' AND name != ?", (table,)):
        query = 'SELECT "from", "to" FROM pragma_foreign_key_list(?) WHERE "table" = ?'
        keys = {column: key or primary_key for column, key in database.execute(query, (other, table))}
        if database.execute("SELECT 1 FROM pragma_table_info(?) WHERE name = 'game_id'", (other,)).fetchone():
            keys.setdefault("game_id", "game_id" if "game_id" in columns else primary_key)
        yield from (tuple(map(quote_identifier, (other, column, key))) for column, key in keys.items())

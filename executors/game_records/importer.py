"""Inspects game files for import: counts the games of a config, and determines which games to skip.

The config's self-play template specifies how files are counted. If it has no rule for a format, the defaults are the
rows of the `games` table, the lines of a JSON Lines file, or the games in a built-in workload's NPZ shard.
"""

from __future__ import annotations

import contextlib
import json
import sqlite3
import zipfile
import zlib
from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from itertools import pairwise
from pathlib import Path, PurePath
from typing import Any

from msgspec.structs import replace

from executors.game_records import counting as file_counts
from executors.game_records import duplicates
from executors.game_records.duplicates import quote_identifier
from executors.jobs.templates import parse_config_key
from executors.text import files as text_files
from statemachine.settings.templates import OutputRule
from statemachine.types import Output

#: Reasons for skipping a game. These strings are keys in the CLI's JSON output.
SKIP_OTHER_CONFIG, SKIP_DUPLICATE, SKIP_NO_MOVES, SKIP_UNREADABLE = (
    "of another config",
    "copies of others",
    "without moves",
    "unreadable",
)
#: Number of bytes to read from the start of a file to detect its format.
HEAD_BYTES = 4096
#: Location of a game's moves in RingRift databases and JSON Lines files.
MOVES = {"rows": "game_moves:game_id:move_json", "lines": "moves"}


class GameImportError(Exception):
    """A file cannot be imported. The message gives the reason and has no final period."""


class UnknownFormatError(GameImportError):
    """No rule specifies how to count the games in the file."""


@dataclass(frozen=True)
class GameFile:
    """The result of inspecting a game file.

    `path` is the file to upload. It is a copy if lines were filtered or a write-ahead log had to be merged.
    """

    path: Path
    games: int
    left_out: Mapping[str, int]


def read(path: Path, config: str, rules: Sequence[OutputRule], seen: set[bytes], folder: Path) -> GameFile:
    """Count the games of a config in a file, without modifying the file. Raises NoGames.

    `rules` are the template's output rules, and `seen` holds the digests of the games found so far. Any copy of the
    file is written to `folder`.
    """
    try:
        with path.open("rb") as file:
            head = file.read(HEAD_BYTES)
        if not head.strip():
            raise GameImportError("the file is empty")
        kind = _detect_format(head)
        rule = _select_output_rule(path, kind, rules)
        if kind == "rows":
            return _read_database(path, config, rule, seen, folder, logged=head[18] == 2)
        if kind == "lines" and (rule is None or rule.count == "lines"):
            return _read_jsonl(path, config, rule, seen, folder / path.name, text_files.detect_encoding(head))
        if rule is not None:
            return GameFile(path, file_counts.count_records(path, rule.count), {})
        if kind == "npz" and (shard_info := inspect_npz_shard(path)):
            shard_config, games = shard_info
            return GameFile(
                path,
                games if shard_config == config else 0,
                {} if shard_config == config else {SKIP_OTHER_CONFIG: games},
            )
    except (OSError, UnicodeError) as error:
        raise GameImportError(getattr(error, "strerror", None) or str(error)) from error
    except (file_counts.RecordCountError, sqlite3.Error) as error:
        raise GameImportError(f"cannot count the games: {error}") from error
    raise UnknownFormatError("no output rule specifies how to count the games in this file")


def _detect_format(head: bytes) -> str:
    """Return the count method for the file's format ("rows", "npz" or "lines"), or "" if it is unknown."""
    if head.startswith(b"SQLite format 3\0"):
        return "rows"
    if head.startswith(b"PK"):
        return "npz"
    return "" if b"\0" in head and text_files.detect_encoding(head) == "utf-8" else "lines"


def _select_output_rule(path: Path, kind: str, rules: Sequence[OutputRule]) -> OutputRule | None:
    """Return the output rule for a file, preferring a rule that matches both its format and its name."""

    def fit(rule: OutputRule) -> tuple[bool, bool]:
        return rule.count.partition(":")[0] == kind, PurePath(path.name).match(PurePath(rule.glob).name)

    candidates = [rule for rule in rules if rule.kind == "games" and rule.count and any(fit(rule))]
    return max(candidates, key=fit, default=None)


def _config_field_values(config: str) -> dict[str, str]:
    """Return the field values that identify a config's games in RingRift databases and JSON Lines files."""
    board = parse_config_key(config)
    return {"board_type": board["board"], "num_players": board["players"]} if board else {}


def _read_jsonl(
    path: Path, config: str, rule: OutputRule | None, seen: set[bytes], copy: Path, encoding: str
) -> GameFile:
    """Write the accepted lines to `copy`. If the rule does not locate the moves, lines may have any format."""
    expected_fields = _config_field_values(config)
    strict = rule is None or bool(rule.distinct)
    moves_key = rule.distinct if rule else MOVES["lines"]
    games, skipped = 0, Counter[str]()
    with path.open(encoding=encoding, errors="replace") as source, copy.open("w", encoding="utf-8") as output:
        for line in filter(str.strip, source):
            skip_reason = _skip_reason(_parse_object(line), expected_fields, moves_key, seen, strict=strict)
            if skip_reason:
                skipped[skip_reason] += 1
            else:
                games += 1
                output.write(line.rstrip("\n") + "\n")
    return GameFile(copy, games, skipped)


def _parse_object(line: str) -> dict[str, Any] | None:
    try:
        value = json.loads(line)
    except (ValueError, RecursionError):
        return None
    return value if isinstance(value, dict) else None


def _skip_reason(
    game: dict[str, Any] | None,
    expected_fields: Mapping[str, str],
    moves_key: str,
    seen: set[bytes],
    *,
    strict: bool,
) -> str:
    if game is None:
        return SKIP_UNREADABLE if strict else ""
    if any(str(game.get(name, value)).lower() != value for name, value in expected_fields.items()):
        return SKIP_OTHER_CONFIG
    if not strict:
        return ""
    if not game.get(moves_key):
        return SKIP_NO_MOVES
    try:
        moves = duplicates.digest_moves(game[moves_key])
    except ValueError:
        return SKIP_UNREADABLE
    if moves in seen:
        return SKIP_DUPLICATE
    seen.add(moves)
    return ""


def _read_database(
    path: Path, config: str, rule: OutputRule | None, seen: set[bytes], folder: Path, *, logged: bool
) -> GameFile:
    """Count the games in a database. A database in WAL mode is copied, because its newest games may be in the log."""
    with contextlib.closing(sqlite3.connect(f"{path.absolute().as_uri()}?mode=ro", uri=True, timeout=5.0)) as database:
        if logged:
            path = folder / path.name
            with contextlib.closing(sqlite3.connect(path)) as copy:
                database.backup(copy)
                copy.execute("PRAGMA journal_mode=DELETE")
        tables = {name for (name,) in database.execute("SELECT name FROM sqlite_master WHERE type = 'table'")}
        table, _, condition = (rule.count.removeprefix("rows:") if rule else "games").partition(":")
        if table not in tables:
            raise GameImportError(
                f"the database has no table {table!r} (tables: {', '.join(sorted(tables)) or 'none'})"
            )
        columns = {name for _, name, *_ in database.execute(f"PRAGMA table_info({quote_identifier(table)})")}
        conditions = [_sql_equals(column, value) for column, _, value in [condition.partition("=")] if column]
        conditions += [
            _sql_equals(name, value) for name, value in _config_field_values(config).items() if name in columns
        ]
        from_clause = f"FROM {quote_identifier(table)} WHERE {' AND '.join(conditions) or 'true'}"
        (total,), (games,) = (
            database.execute(f"SELECT count(*) {clause}").fetchone()
            for clause in (f"FROM {quote_identifier(table)}", from_clause)
        )
        skipped = {SKIP_OTHER_CONFIG: total - games}
        moves_location = rule.distinct if rule else MOVES["rows"]
        if moves_location and moves_location.partition(":")[0] in tables:
            game = moves_location.split(":")[1]
            game_query = f"SELECT {quote_identifier(game)} {from_clause}" if game in columns else ""
            moves = list(duplicates.database_game_digests(database, moves_location, game_query))
            new_games = {*moves} - seen
            skipped |= {SKIP_DUPLICATE: len(moves) - len(new_games), SKIP_NO_MOVES: max(games - len(moves), 0)}
            games = len(new_games)
            seen |= new_games
    return GameFile(path, games, {reason: count for reason, count in skipped.items() if count})


def _sql_equals(column: str, value: str) -> str:
    text = value.replace("'", "''")
    return f"CAST({quote_identifier(column)} AS TEXT) = '{text}' COLLATE NOCASE"


def inspect_npz_shard(path: Path) -> tuple[str, int] | None:
    """Return the config and game count of a built-in workload's NPZ shard, or None for any other archive."""
    try:
        with zipfile.ZipFile(path) as archive:
            config, game = (_npy_data(archive.read(f"{name}.npy")) for name in ("config", "game"))
    # NotImplementedError means that Python does not support the archive's compression method.
    except (KeyError, ValueError, EOFError, NotImplementedError, zipfile.BadZipFile, zlib.error):
        return None
    # The rows of each game are contiguous.
    rows = memoryview(game).cast("q")
    return config.decode(errors="replace"), bool(rows) + sum(
        previous != current for previous, current in pairwise(rows)
    )


def _npy_data(array: bytes) -> bytes:
    """Return the data that follows the header of a version 1 NPY file."""
    return array[10 + int.from_bytes(array[8:10], "little") :]


def distribute_game_count(games: int, outputs: Sequence[Output]) -> tuple[Output, ...]:
    """Distribute a job's remaining games over the game files that have no count, in proportion to their size."""
    uncounted = [output for output in outputs if output.kind == "games" and "games" not in output.counts]
    remaining_games = games - sum(output.counts.get("games", 0) for output in outputs if output.kind == "games")
    total_bytes = sum(output.size_bytes for output in uncounted)
    if remaining_games <= 0 or not total_bytes:
        return tuple(outputs)
    games_by_path, start = {}, 0
    for output in uncounted:
        end = start + output.size_bytes
        games_by_path[output.path] = remaining_games * end // total_bytes - remaining_games * start // total_bytes
        start = end
    return tuple(
        replace(output, counts={**output.counts, "games": games_by_path[output.path]})
        if output.path in games_by_path
        else output
        for output in outputs
    )

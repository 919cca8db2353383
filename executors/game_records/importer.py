"""Inspects game files for import: counts the games of a config, and determines which games to skip.

The config's self-play template specifies the format of its files and how they are counted. A file of another format is
rejected, because the training program could not read it. If the template has no output rules, the defaults are the rows
of the `games` table, the lines of a JSON Lines file, or the games in a built-in workload's NPZ shard.
"""

from __future__ import annotations

import contextlib
import json
import re
import shutil
import sqlite3
import zipfile
import zlib
from array import array
from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from itertools import pairwise
from pathlib import Path
from typing import Any

from msgspec.structs import replace

from executors.game_records import counting as file_counts
from executors.game_records import duplicates, formats
from executors.game_records.duplicates import quote_identifier
from executors.game_records.earlier_imports import ImportedFile, delete_imported_rows, find_imports_matching_file_start
from executors.game_records.formats import GameFileFormat, GameImportError
from executors.jobs.templates import parse_config_key
from executors.text import files as text_files
from statemachine.settings.templates import OutputRule
from statemachine.types import MAX_COUNT, Output

#: Reasons for skipping a game. These strings are keys in the CLI's JSON output.
SKIP_OTHER_CONFIG, SKIP_DUPLICATE, SKIP_NO_MOVES, SKIP_UNREADABLE = (
    "of another config",
    "copies of others",
    "without moves",
    "unreadable",
)
SKIP_IMPORTED = "already added"
#: Location of a game's moves in RingRift databases and JSON Lines files.
MOVES = {"rows": "game_moves:game_id:move_json", "lines": "moves"}
_PGN_TAG_LINE = re.compile(rb'\W{0,8}\[\w+ "[^"\n]*"\]\r?\n')
#: The errors of an unreadable archive. zipfile raises NotImplementedError if damage has changed a member's compression
#: method to an unknown one. The trainer could not read such a file either.
_ARCHIVE_ERRORS = (KeyError, ValueError, EOFError, NotImplementedError, zipfile.BadZipFile, zlib.error)
_ONE_GAME_PER_LINE = "write one game per line, for example with `jq -c '.[]'` for an array or `jq -c .` for objects"


class UnknownFormatError(GameImportError):
    """No rule specifies how to count the games in the file."""


@dataclass(frozen=True)
class GameFile:
    """The result of inspecting a game file.

    `path` is the file to upload. It is a copy if the file was decompressed, filtered or merged with a write-ahead log.
    """

    path: Path
    games: int
    left_out: Mapping[str, int]
    #: The name under which the file is stored. Its extension tells the training program the format.
    name: str = field(default="", compare=False)


def inspect_game_file(
    path: Path,
    config: str,
    rules: Sequence[OutputRule],
    seen: set[bytes],
    folder: Path,
    *,
    declared_games: int = 0,
    earlier: Sequence[ImportedFile] = (),
    max_bytes: int = MAX_COUNT,
    is_ringrift: bool = False,
) -> GameFile:
    """Count the games of a config in a file, without modifying the file. Raises GameImportError.

    `rules` are the template's output rules, and `seen` holds the digests of the games found so far. Any copy of the
    file is written to `folder`. `declared_games` is used if the games cannot be counted, and must otherwise be 0 or
    agree with the count. Games that are in one of the `earlier` imports are skipped.
    """
    rules = [rule for rule in rules if rule.kind == "games"]
    if problem := formats.describe_unusable_file_type(path):
        raise GameImportError(problem)
    try:
        formats.check_file_size_limit(path.stat().st_size, max_bytes)
        if not _should_keep_file_compressed(path, rules, declared_games):
            path = formats.decompress(path, formats.read_first_bytes(path), folder, max_bytes)
        head = formats.read_first_bytes(path)
        if problem := formats.describe_unusable_content(head):
            raise GameImportError(problem)
        file_format = formats.detect_format(head)
        rule = _select_output_rule(path.name, file_format, rules, is_ringrift=is_ringrift)
        suffix = formats.get_output_rule_extension(rule) if rule else ""
        name = path.name if path.name.endswith(suffix) else path.stem + suffix
        if file_format is GameFileFormat.SQLITE:
            same_name = [imported for imported in earlier if imported.name == name]
            result = _inspect_game_database(path, config, rule, seen, folder, same_name, declared_games)
        else:
            result = _inspect_non_database_game_file(path, file_format, config, rule, seen, folder, declared_games)
            result = _strip_already_imported_games(
                result, folder, earlier, is_stream=_is_splittable_at_game_boundaries(name, file_format, rule)
            )
    except (OSError, UnicodeError, text_files.InvalidTextError) as error:
        raise GameImportError(getattr(error, "strerror", None) or str(error)) from error
    except (file_counts.RecordCountError, sqlite3.Error) as error:
        raise GameImportError(f"cannot count the games: {error}") from error
    total = result.games + sum(result.left_out.values())
    if declared_games and not result.games <= declared_games <= total:
        raise GameImportError(f"the file has {total} games, but --games specifies {declared_games}; omit --games")
    return GameFile(result.path, result.games, result.left_out, name)


def _should_keep_file_compressed(path: Path, rules: Sequence[OutputRule], declared_games: int) -> bool:
    """Return whether compression may be part of the config's format, in which case the file must stay compressed."""
    if not rules:
        return declared_games > 0
    opaque_rules = (rule for rule in rules if not rule.count and formats.infer_output_rule_format(rule) is None)
    return any(path.name.lower().endswith(formats.get_output_rule_extension(rule)) for rule in opaque_rules)


def _select_output_rule(
    name: str, file_format: GameFileFormat, rules: Sequence[OutputRule], *, is_ringrift: bool
) -> OutputRule | None:
    """Return the output rule for a file, or None if the defaults apply. Reject a file of another format."""
    rule = formats.find_output_rule_for_file(name, file_format, rules)
    if rule is not None:
        return rule if rule.unit in ("", "games") else replace(rule, count=rule.counts.get("games", ""), distinct="")
    # RingRift's export stage reads both of its formats, whichever the self-play template writes.
    if not rules or (is_ringrift and file_format in (GameFileFormat.SQLITE, GameFileFormat.JSON)):
        return None
    patterns = " or ".join(rule.glob for rule in rules)
    raise GameImportError(
        f"the config's games are {patterns} files, and this file ({file_format}) has another format or extension"
    )


def _get_game_counting_method(rule: OutputRule | None) -> str:
    return rule.count if rule else ""


def _is_splittable_at_game_boundaries(name: str, file_format: GameFileFormat, rule: OutputRule | None) -> bool:
    """Return whether the end of a file is a valid file without its start."""
    if file_format not in (GameFileFormat.JSON, GameFileFormat.TEXT) or name.endswith((".csv", ".tsv")):
        return False
    return _get_game_counting_method(rule) == "lines" or name.endswith(formats.STREAM_SUFFIXES)


def _inspect_non_database_game_file(
    path: Path,
    file_format: GameFileFormat,
    config: str,
    rule: OutputRule | None,
    seen: set[bytes],
    folder: Path,
    declared_games: int,
) -> GameFile:
    """Count the games in any file other than a database."""
    method, copy = _get_game_counting_method(rule), folder / path.name
    if rule is not None and method == "lines":
        if not _PGN_TAG_LINE.match(formats.read_first_bytes(path)):
            is_json = bool(rule.distinct) or formats.infer_output_rule_format(rule) is GameFileFormat.JSON
            is_json = is_json or path.suffix.lower() in formats.JSON_SUFFIXES
            return _copy_accepted_game_lines(path, config, rule.distinct, seen, copy, declared_games, is_json=is_json)
        if formats.get_output_rule_extension(rule) != ".pgn":
            raise GameImportError("the file is PGN, but the config's files have one game per line")
        method = ""
    if method:
        return GameFile(path, file_counts.count_records(path, method), {})
    if file_format is GameFileFormat.ZIP and (shard_info := inspect_npz_shard(path)):
        _verify_archive(path)
        shard_config, games = shard_info
        return GameFile(path, games, {}) if shard_config == config else GameFile(path, 0, {SKIP_OTHER_CONFIG: games})
    if file_format is GameFileFormat.JSON and (rule is None or formats.get_output_rule_extension(rule) != ".json"):
        # Without a rule, a line is known to be a game only if it has moves. It might otherwise be a position.
        result = _copy_accepted_game_lines(path, config, MOVES["lines"], seen, copy, declared_games, is_json=True)
        if result.games or not result.left_out.get(SKIP_NO_MOVES):
            return result
        path = _copy_accepted_game_lines(path, config, "", seen, copy, declared_games, is_json=True).path
    if not declared_games:
        raise UnknownFormatError("no output rule specifies how to count the games in this file")
    return GameFile(path, declared_games, {})


def _strip_already_imported_games(
    result: GameFile, folder: Path, earlier: Sequence[ImportedFile], *, is_stream: bool
) -> GameFile:
    """Remove the start of a file if it was imported before the file grew."""
    parts = find_imports_matching_file_start(result.path, earlier)
    if not parts:
        return result
    offset, games = sum(part.size_bytes for part in parts), sum(part.games for part in parts)
    if offset == result.path.stat().st_size:
        raise GameImportError("the cluster already has this file")
    if not is_stream or games >= result.games:
        raise GameImportError(
            f"the file starts with the {games} games that were added as {parts[0].name}; "
            "remove those with `games remove`, or add a file with only the new games"
        )
    remainder = folder / f"{result.path.name}.new"
    with result.path.open("rb") as source, remainder.open("wb") as output:
        source.seek(offset)
        shutil.copyfileobj(source, output)
    return GameFile(remainder, result.games - games, {**result.left_out, SKIP_IMPORTED: games})


def _get_fields_identifying_config(config: str) -> dict[str, str]:
    """Return the field values that identify a config's games in RingRift databases and JSON Lines files."""
    board = parse_config_key(config)
    return {"board_type": board["board"], "num_players": board["players"]} if board else {}


def _copy_accepted_game_lines(
    path: Path, config: str, moves_key: str, seen: set[bytes], copy: Path, declared_games: int, *, is_json: bool
) -> GameFile:
    """Write the accepted lines to `copy`. Duplicates are skipped if `moves_key` locates the moves.

    Text keeps the bytes of a legacy code page. JSON must be Unicode, or the training program could not parse it.
    """
    expected_fields = _get_fields_identifying_config(config)
    games, skipped = 0, Counter[str]()
    with copy.open("w", encoding="utf-8", errors="surrogateescape") as output:
        for number, line in enumerate(text_files.read_lines(path), 1):
            if not line.strip():
                continue
            game = _parse_game_json_line(line)
            if is_json and not games and not skipped:
                _reject_json_that_is_not_jsonl(path, line, game, declared_games)
            if game is None:
                skip_reason = SKIP_UNREADABLE if is_json else ""
            else:
                skip_reason = _find_reason_to_skip_game(
                    game if isinstance(game, dict) else {}, expected_fields, moves_key, seen
                )
            if skip_reason:
                skipped[skip_reason] += 1
                continue
            if is_json:
                text_files.reject_invalid_bytes(line, number)
            games += 1
            output.write(line.rstrip("\n") + "\n")
    if 2 * skipped[SKIP_UNREADABLE] > games + skipped.total():
        raise GameImportError(f"most lines are not valid JSON; {_ONE_GAME_PER_LINE}")
    return GameFile(copy, games, skipped)


def _reject_json_that_is_not_jsonl(path: Path, first_line: str, value: object, declared_games: int) -> None:
    """Reject an indented JSON document, and a file whose only line is an array of objects."""
    if first_line.strip() in ("[", "{"):
        raise GameImportError(f"the file is an indented JSON document; {_ONE_GAME_PER_LINE}")
    is_object_array = isinstance(value, list) and bool(value) and all(isinstance(item, dict) for item in value)
    if is_object_array and declared_games != 1 and file_counts.count_lines(path) <= 1:
        raise GameImportError(f"the file is one JSON array; {_ONE_GAME_PER_LINE}, or pass --games 1 if it is one game")


def _parse_game_json_line(line: str) -> dict[str, Any] | list[Any] | None:
    try:
        value = json.loads(line)
    except ValueError, RecursionError:
        return None
    return value if value and isinstance(value, dict | list) else None


def _normalize_field_value(value: object) -> str:
    """Return a field's value for comparison. Table tools export the integer 2 as 2.0."""
    return str(value).strip().lower().removesuffix(".0")


def _find_reason_to_skip_game(
    game: dict[str, Any], expected_fields: Mapping[str, str], moves_key: str, seen: set[bytes]
) -> str:
    if any(_normalize_field_value(game.get(name, value)) != value for name, value in expected_fields.items()):
        return SKIP_OTHER_CONFIG
    if not moves_key:
        return ""
    if not game.get(moves_key):
        return SKIP_NO_MOVES
    try:
        moves = duplicates.hash_game_moves(game[moves_key])
    except ValueError:
        return SKIP_UNREADABLE
    if moves in seen:
        return SKIP_DUPLICATE
    seen.add(moves)
    return ""


def _copy_database(path: Path, copy: Path) -> None:
    """Copy a database together with the newest games in its write-ahead log, without creating files beside it."""
    path = path.resolve()
    wal, index = (path.with_name(f"{path.name}-{suffix}") for suffix in ("wal", "shm"))
    if index.exists() or not _is_in_wal_mode(path):
        with (
            contextlib.closing(_open_read_only(path)) as source,
            contextlib.closing(sqlite3.connect(copy)) as target,
        ):
            source.backup(target)
    else:  # No program has the database open. Opening it would create the two files, and fail on a read-only mount.
        shutil.copyfile(path, copy)
        if wal.exists():
            shutil.copyfile(wal, copy.with_name(f"{copy.name}-wal"))
    with contextlib.closing(sqlite3.connect(copy)) as database:
        database.execute("PRAGMA journal_mode=DELETE")


def _is_in_wal_mode(path: Path) -> bool:
    return formats.read_first_bytes(path)[18:19] == b"\2"


def _open_read_only(path: Path) -> sqlite3.Connection:
    return sqlite3.connect(f"{path.absolute().as_uri()}?mode=ro", uri=True, timeout=5.0)


def _inspect_game_database(
    path: Path,
    config: str,
    rule: OutputRule | None,
    seen: set[bytes],
    folder: Path,
    earlier: Sequence[ImportedFile],
    declared_games: int,
) -> GameFile:
    """Count the games in a database, without those of its `earlier` versions."""
    table, _, condition = (_get_game_counting_method(rule).removeprefix("rows:") or "games").partition(":")
    if earlier or _is_in_wal_mode(path):
        _copy_database(path, folder / path.name)
        path = folder / path.name
    imported_games = 0
    for imported in earlier:
        imported.download(earlier_path := folder / f"{path.name}.earlier")
        with contextlib.closing(sqlite3.connect(path)) as copy:
            imported_games += delete_imported_rows(copy, table, earlier_path)
    with contextlib.closing(_open_read_only(path)) as database:
        tables = {name for (name,) in database.execute("SELECT name FROM sqlite_master WHERE type = 'table'")}
        if table not in tables:
            if declared_games and not _get_game_counting_method(rule):
                return GameFile(path, declared_games, {})
            raise GameImportError(
                f"the database has no table {table!r} (tables: {', '.join(sorted(tables)) or 'none'})"
            )
        columns = {name for _, name, *_ in database.execute(f"PRAGMA table_info({quote_identifier(table)})")}
        column, _, required_value = condition.partition("=")
        conditions = [_build_sql_equality_condition(column, required_value)] if column else []
        conditions += [
            _build_sql_equality_condition(name, value)
            for name, value in _get_fields_identifying_config(config).items()
            if name in columns
        ]
        from_clause = f"FROM {quote_identifier(table)} WHERE {' AND '.join(conditions) or 'true'}"
        (total,) = database.execute(f"SELECT count(*) FROM {quote_identifier(table)}").fetchone()  # noqa: S608 - quoted
        (games,) = database.execute(f"SELECT count(*) {from_clause}").fetchone()
        skipped = {SKIP_OTHER_CONFIG: total - games, SKIP_IMPORTED: imported_games}
        moves_location = rule.distinct if rule and rule.count else MOVES["rows"]
        if moves_location and moves_location.partition(":")[0] in tables:
            game = moves_location.split(":")[1]
            game_query = f"SELECT {quote_identifier(game)} {from_clause}" if game in columns else ""
            moves = list(duplicates.hash_games_in_database(database, moves_location, game_query))
            new_games = {*moves} - seen
            skipped |= {SKIP_DUPLICATE: len(moves) - len(new_games), SKIP_NO_MOVES: max(games - len(moves), 0)}
            games = len(new_games)
            seen |= new_games
    return GameFile(path, games, {reason: count for reason, count in skipped.items() if count})


def _build_sql_equality_condition(column: str, value: str) -> str:
    text = value.replace("'", "''")
    return f"CAST({quote_identifier(column)} AS TEXT) COLLATE NOCASE IN ('{text}', '{text}.0')"


def inspect_npz_shard(path: Path) -> tuple[str, int] | None:
    """Return the config and game count of a built-in workload's NPZ shard, or None for any other archive."""
    try:
        with zipfile.ZipFile(path) as archive:
            config, game = (_strip_npy_header(archive.read(f"{name}.npy")) for name in ("config", "game"))
    except _ARCHIVE_ERRORS:
        return None
    # The rows of each game are contiguous.
    rows = memoryview(game).cast("q")
    game_changes = sum(previous != current for previous, current in pairwise(rows))
    return config.decode(errors="replace"), bool(rows) + game_changes


def is_npz_shard(path: Path) -> bool:
    try:
        return formats.detect_format(formats.read_first_bytes(path)) is GameFileFormat.ZIP and bool(
            inspect_npz_shard(path)
        )
    except OSError:
        return False


def read_distinct_seeds(path: Path) -> bytes:
    """Return a shard's seeds as 64-bit integers, or b"" for another file. A converted game has its own seed."""
    try:
        with zipfile.ZipFile(path) as archive:
            seeds = memoryview(_strip_npy_header(archive.read("seed.npy"))).cast("q")
    except (TypeError, *_ARCHIVE_ERRORS):
        return b""
    return array("q", set(seeds)).tobytes()


def _verify_archive(path: Path) -> None:
    """Raise GameImportError unless every member of a ZIP archive has its checksum."""
    try:
        with zipfile.ZipFile(path) as archive:
            is_intact = archive.testzip() is None
    except _ARCHIVE_ERRORS:
        is_intact = False
    if not is_intact:
        raise GameImportError("the archive is damaged; copy the file again from its source")


def _strip_npy_header(member: bytes) -> bytes:
    """Return the data that follows the header of a version 1 NPY file."""
    return member[10 + int.from_bytes(member[8:10], "little") :]


def apportion_game_count_by_file_size(games: int, outputs: Sequence[Output]) -> tuple[Output, ...]:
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

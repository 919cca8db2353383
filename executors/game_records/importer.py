"""Files of games that were played elsewhere: how many of a config each has, and what is left out of it.

The template of a config's selfplay says how its files are counted. Where it says nothing of a format, games are the
rows of the table `games`, the lines of JSON, or those of the built-in programs.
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
from executors.game_records.duplicates import quoted
from executors.jobs.templates import board_of
from executors.text import files as text_files
from statemachine.settings.templates import OutputRule
from statemachine.types import Output

#: why games are left out
OTHER, COPIES, EMPTY, BROKEN = "of another config", "copies of others", "without moves", "unreadable"
#: read at the beginning of a file to know its format
HEAD_BYTES = 4096
#: where RingRift's databases and lines have the moves of a game
MOVES = {"rows": "game_moves:game_id:move_json", "lines": "moves"}


class NoGames(Exception):  # noqa: N818 - an answer
    """Why a file cannot be used, in a sentence without its end."""


class Unknown(NoGames):
    """Nothing says how its games are counted."""


@dataclass(frozen=True)
class GameFile:
    """What a file has; `path` is the file to take, a copy where something was left out or not yet written back."""

    path: Path
    games: int
    left_out: Mapping[str, int]


def read(path: Path, config: str, rules: Sequence[OutputRule], seen: set[bytes], folder: Path) -> GameFile:
    """Count the games of a config in a file, without a change to it. Raises NoGames.

    `rules` are those of the template, `seen` the games that were found before, and copies are written to `folder`.
    """
    try:
        with path.open("rb") as file:
            head = file.read(HEAD_BYTES)
        if not head.strip():
            raise NoGames("it is empty")
        kind = _format(head)
        rule = _rule(path, kind, rules)
        if kind == "rows":
            return _database(path, config, rule, seen, folder, logged=head[18] == 2)
        if kind == "lines" and (rule is None or rule.count == "lines"):
            return _lines(path, config, rule, seen, folder / path.name, text_files.encoding_of(head))
        if rule is not None:
            return GameFile(path, file_counts.count(path, rule.count), {})
        if kind == "npz" and (found := shard(path)):
            played, games = found
            return GameFile(path, games if played == config else 0, {} if played == config else {OTHER: games})
    except (OSError, UnicodeError) as error:
        raise NoGames(getattr(error, "strerror", None) or str(error)) from error
    except (file_counts.Uncountable, sqlite3.Error) as error:
        raise NoGames(f"it cannot be counted: {error}") from error
    raise Unknown("nothing says how its games are counted")


def _format(head: bytes) -> str:
    """As rules call it; empty for one that none knows."""
    if head.startswith(b"SQLite format 3\0"):
        return "rows"
    if head.startswith(b"PK"):
        return "npz"
    return "" if b"\0" in head and text_files.encoding_of(head) == "utf-8" else "lines"


def _rule(path: Path, kind: str, rules: Sequence[OutputRule]) -> OutputRule | None:
    """The rule for a file, best one that fits both its format and its name."""

    def fit(rule: OutputRule) -> tuple[bool, bool]:
        return rule.count.partition(":")[0] == kind, PurePath(path.name).match(PurePath(rule.glob).name)

    counting = [rule for rule in rules if rule.kind == "games" and rule.count and any(fit(rule))]
    return max(counting, key=fit, default=None)


def _wanted(config: str) -> dict[str, str]:
    """What RingRift's databases and lines say of each game of a config, by the name there."""
    board = board_of(config)
    return {"board_type": board["board"], "num_players": board["players"]} if board else {}


def _lines(path: Path, config: str, rule: OutputRule | None, seen: set[bytes], copy: Path, encoding: str) -> GameFile:
    """Write the lines that count to `copy`. Without a rule for the moves a line may be of any format."""
    wanted = _wanted(config)
    strict = rule is None or bool(rule.distinct)
    where = rule.distinct if rule else MOVES["lines"]
    games, left = 0, Counter[str]()
    with path.open(encoding=encoding, errors="replace") as source, copy.open("w", encoding="utf-8") as kept:
        for line in filter(str.strip, source):
            wrong = _why_left_out(_object(line), wanted, where, seen, strict=strict)
            if wrong:
                left[wrong] += 1
            else:
                games += 1
                kept.write(line.rstrip("\n") + "\n")
    return GameFile(copy, games, left)


def _object(line: str) -> dict[str, Any] | None:
    try:
        found = json.loads(line)
    except (ValueError, RecursionError):
        return None
    return found if isinstance(found, dict) else None


def _why_left_out(
    game: dict[str, Any] | None,
    wanted: Mapping[str, str],
    where: str,
    seen: set[bytes],
    *,
    strict: bool,
) -> str:
    if game is None:
        return BROKEN if strict else ""
    if any(str(game.get(name, value)).lower() != value for name, value in wanted.items()):
        return OTHER
    if not strict:
        return ""
    if not game.get(where):
        return EMPTY
    try:
        moves = duplicates.digest(game[where])
    except ValueError:
        return BROKEN
    if moves in seen:
        return COPIES
    seen.add(moves)
    return ""


def _database(
    path: Path, config: str, rule: OutputRule | None, seen: set[bytes], folder: Path, *, logged: bool
) -> GameFile:
    """Count in a database. One with a write-ahead log is copied, since its newest games may be in the log."""
    with contextlib.closing(sqlite3.connect(f"{path.absolute().as_uri()}?mode=ro", uri=True, timeout=5.0)) as found:
        if logged:
            path = folder / path.name
            with contextlib.closing(sqlite3.connect(path)) as copy:
                found.backup(copy)
                copy.execute("PRAGMA journal_mode=DELETE")
        tables = {name for (name,) in found.execute("SELECT name FROM sqlite_master WHERE type = 'table'")}
        table, _, condition = (rule.count.removeprefix("rows:") if rule else "games").partition(":")
        if table not in tables:
            raise NoGames(f"it has no table {table!r}, only {', '.join(sorted(tables)) or 'none'}")
        columns = {name for _, name, *_ in found.execute(f"PRAGMA table_info({quoted(table)})")}
        ours = [_is(column, value) for column, _, value in [condition.partition("=")] if column]
        ours += [_is(name, value) for name, value in _wanted(config).items() if name in columns]
        of = f"FROM {quoted(table)} WHERE {' AND '.join(ours) or 'true'}"
        (every,), (games,) = (
            found.execute(f"SELECT count(*) {which}").fetchone() for which in (f"FROM {quoted(table)}", of)
        )
        left = {OTHER: every - games}
        where = rule.distinct if rule else MOVES["rows"]
        if where and where.partition(":")[0] in tables:
            game = where.split(":")[1]
            chosen = f"SELECT {quoted(game)} {of}" if game in columns else ""
            moves = list(duplicates.in_database(found, where, chosen))
            new = {*moves} - seen
            left |= {COPIES: len(moves) - len(new), EMPTY: max(games - len(moves), 0)}
            games = len(new)
            seen |= new
    return GameFile(path, games, {reason: count for reason, count in left.items() if count})


def _is(column: str, value: str) -> str:
    text = value.replace("'", "''")
    return f"CAST({quoted(column)} AS TEXT) = '{text}' COLLATE NOCASE"


def shard(path: Path) -> tuple[str, int] | None:
    """The config and the number of games of a file of the built-in programs; None for any other archive."""
    try:
        with zipfile.ZipFile(path) as archive:
            config, game = (_values(archive.read(f"{name}.npy")) for name in ("config", "game"))
    # NotImplementedError: an archive with a compression that Python does not know.
    except (KeyError, ValueError, EOFError, NotImplementedError, zipfile.BadZipFile, zlib.error):
        return None
    # Rows of one game stand together.
    rows = memoryview(game).cast("q")
    return config.decode(errors="replace"), bool(rows) + sum(one != other for one, other in pairwise(rows))


def _values(array: bytes) -> bytes:
    """What stands behind the header of an NPY file of format 1."""
    return array[10 + int.from_bytes(array[8:10], "little") :]


def shared(games: int, outputs: Sequence[Output]) -> tuple[Output, ...]:
    """Give each file of games that has no count of its own its part of those that an item played, by its size."""
    unknown = [one for one in outputs if one.kind == "games" and "games" not in one.counts]
    left = games - sum(one.counts.get("games", 0) for one in outputs if one.kind == "games")
    total = sum(one.size_bytes for one in unknown)
    if left <= 0 or not total:
        return tuple(outputs)
    parts, before = {}, 0
    for one in unknown:
        until = before + one.size_bytes
        parts[one.path] = left * until // total - left * before // total
        before = until
    return tuple(
        replace(one, counts={**one.counts, "games": parts[one.path]}) if one.path in parts else one for one in outputs
    )

"""Detects duplicate games, which have the same moves but may have different IDs and timestamps.

A program that ignores its seed plays the same games in every job. The `distinct` field of a template's output rule
specifies where the moves are stored: either `KEY` in each line's JSON object, or `TABLE:GAME:MOVE` for a SQLite table
with one row per move.
"""

from __future__ import annotations

import contextlib
import hashlib
import json
import re
import sqlite3
from collections.abc import Iterator
from itertools import groupby, islice
from pathlib import Path
from typing import Any

from statemachine.schema.work import Work, WorkStatus
from statemachine.state import State

#: Name of the job metric that holds a digest of the moves of all the job's games.
MOVES = "moves"
#: Number of recent work items to compare with.
MAX_ITEMS = 5_000
#: Matches move fields, such as IDs and timestamps, that differ between otherwise identical moves.
_VOLATILE = re.compile(r"^(?i:id)$|_id$|Id$|(?i:uuid|time)|^date|_at$|At$|_ms$|Ms$")
_TOO_DEEP = "the JSON is nested too deeply"


def hash_games_in_file(path: Path, moves_location: str) -> Iterator[bytes]:
    """Yield a digest of each game's moves in a file. Raises OSError, ValueError, KeyError and sqlite3.Error."""
    if ":" in moves_location:
        with contextlib.closing(sqlite3.connect(path, timeout=5.0)) as database:
            yield from hash_games_in_database(database, moves_location)
        return
    with path.open("rb") as file:
        for line in file:
            if line.strip():
                try:
                    game = json.loads(line)
                except RecursionError:
                    raise ValueError(_TOO_DEEP) from None
                yield hash_game_moves(game[moves_location])


def hash_games_in_database(database: sqlite3.Connection, moves_location: str, game_query: str = "") -> Iterator[bytes]:
    """Yield a digest of each game's moves in a database. If given, the subquery selects the game IDs to include."""
    table, game, move = map(quote_identifier, moves_location.split(":"))
    where_clause = f"WHERE {game} IN ({game_query})" if game_query else ""
    rows = database.execute(f"SELECT {game}, {move} FROM {table} {where_clause} ORDER BY {game}, rowid")  # noqa: S608 - quoted
    for _, moves in groupby(rows, key=lambda row: row[0]):
        texts = [text for _, text in moves]
        try:
            game_digest = hash_game_moves([_parse_json_if_valid(text) for text in texts])
        except ValueError:
            game_digest = hash_game_moves(texts)  # Hash the raw text, as for moves that are not JSON.
        yield game_digest


def quote_identifier(name: str) -> str:
    """Quote a SQL identifier."""
    return '"' + name.replace('"', '""') + '"'


def _parse_json_if_valid(text: Any) -> Any:
    try:
        return json.loads(text)
    except TypeError, ValueError, RecursionError:
        return text


def hash_game_moves(moves: Any) -> bytes:
    """Return a digest of a game's moves. Raises ValueError if they are nested too deeply."""
    try:
        return hashlib.blake2b(
            json.dumps(_strip_volatile_fields(moves), sort_keys=True).encode(), digest_size=16
        ).digest()
    except RecursionError:
        raise ValueError(_TOO_DEEP) from None


def _strip_volatile_fields(value: Any) -> Any:
    """Return a copy of a JSON value without ID and timestamp fields."""
    if isinstance(value, dict):
        return {k: _strip_volatile_fields(v) for k, v in value.items() if not _VOLATILE.search(k)}
    return [_strip_volatile_fields(element) for element in value] if isinstance(value, list) else value


def describe_duplicate_games_error(state: State, work: Work, moves: str) -> str:
    """Return an error message if another completed work item produced the same games, or "" otherwise.

    The message lists the parameters that differed between the items, because they had no effect on the games.
    """
    for other in islice(reversed(state.work.values()), MAX_ITEMS):
        is_comparable = other.status is WorkStatus.COMPLETED and other.spec.config == work.spec.config
        if is_comparable and other.work != work.work and other.metrics.get(MOVES) == moves:
            params, other_params = work.spec.params, other.spec.params
            differing = sorted(name for name in {*params, *other_params} if params.get(name) != other_params.get(name))
            detail = f"; changing {', '.join(differing)} had no effect on the games" if differing else ""
            return f"the games have the same moves as those of {other.work} and are not counted again{detail}"
    return ""

"""Finds games that are copies of others: equal moves, under other ids and at other times.

A program that ignores its seed plays the same games in every job. The rule `distinct` of a template says where a file
has the moves of a game: `KEY` in the JSON object of a line, or `TABLE:GAME:MOVE`, the columns of a SQLite table with
one row a move.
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

#: the metric of a job that names all its games by their moves
MOVES = "moves"
#: the newest items that are compared
MAX_ITEMS = 5_000
#: fields of a move that differ between equal ones
_VOLATILE = re.compile(r"^(?i:id)$|_id$|Id$|(?i:uuid|time)|^date|_at$|At$|_ms$|Ms$")
_TOO_DEEP = "its JSON is nested too deeply"


def games_of(path: Path, where: str) -> Iterator[bytes]:
    """A digest of the moves of each game in a file. Raises OSError, ValueError, KeyError and sqlite3.Error."""
    if ":" in where:
        with contextlib.closing(sqlite3.connect(path, timeout=5.0)) as database:
            yield from in_database(database, where)
        return
    with path.open("rb") as file:
        for line in file:
            if line.strip():
                try:
                    game = json.loads(line)
                except RecursionError:
                    raise ValueError(_TOO_DEEP) from None
                yield digest(game[where])


def in_database(database: sqlite3.Connection, where: str, chosen: str = "") -> Iterator[bytes]:
    """The same for a database; `chosen` is a query for the games that are meant, else all are."""
    table, game, move = map(quoted, where.split(":"))
    only = f"WHERE {game} IN ({chosen})" if chosen else ""
    rows = database.execute(f"SELECT {game}, {move} FROM {table} {only} ORDER BY {game}, rowid")  # noqa: S608 - quoted
    for _, moves in groupby(rows, key=lambda row: row[0]):
        texts = [text for _, text in moves]
        try:
            game_digest = digest([_loaded(text) for text in texts])
        except ValueError:
            game_digest = digest(texts)  # like moves that are not JSON
        yield game_digest


def quoted(name: str) -> str:
    """A name in SQL."""
    return '"' + name.replace('"', '""') + '"'


def _loaded(text: Any) -> Any:
    try:
        return json.loads(text)
    except (TypeError, ValueError, RecursionError):
        return text


def digest(moves: Any) -> bytes:
    """Name a game by its moves. Raises ValueError if they are nested too deeply."""
    try:
        return hashlib.blake2b(json.dumps(_lasting(moves), sort_keys=True).encode(), digest_size=16).digest()
    except RecursionError:
        raise ValueError(_TOO_DEEP) from None


def _lasting(value: Any) -> Any:
    """A value without ids and times."""
    if isinstance(value, dict):
        return {k: _lasting(v) for k, v in value.items() if not _VOLATILE.search(k)}
    return [_lasting(one) for one in value] if isinstance(value, list) else value


def played_before(state: State, work: Work, moves: str) -> str:
    """Which item had the same games, and what makes no difference to the program; empty when none had."""
    for row in islice(reversed(state.work.values()), MAX_ITEMS):
        same = row.status is WorkStatus.COMPLETED and row.spec.config == work.spec.config
        if same and row.work != work.work and row.metrics.get(MOVES) == moves:
            ours, theirs = work.spec.params, row.spec.params
            differ = sorted(name for name in {*ours, *theirs} if ours.get(name) != theirs.get(name))
            said = f"; {', '.join(differ)} made no difference to the program" if differ else ""
            return f"its games are those of {row.work}, move by move, and count once{said}"
    return ""

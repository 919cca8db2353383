"""Reads of the replicated state: the view that a request asks for, and pages of rows."""

from __future__ import annotations

import operator
from collections.abc import Callable, Iterable, Sequence
from enum import StrEnum
from functools import partial
from itertools import islice
from typing import TypeVar

from msgspec import Struct

from executors.text.suggestions import known_names
from ringrift_cluster.api.call import Call
from ringrift_cluster.protocol.base import Cursor, View
from ringrift_cluster.protocol.problems import Problem
from statemachine.errors import Code
from statemachine.state import State

T = TypeVar("T")
K = TypeVar("K")
R = TypeVar("R", bound=Struct)

#: rows that one read looks at beyond its cursor, so that it stays short on the thread that applies
SCAN_ROWS = 5_000
#: how long one of several queries takes of the thread that applies
SLICE_S = 0.01


async def read_state(call: Call, query: Callable[[State], T], view: View = View()) -> T:
    """Run a short pure query on the view that the request asked for.

    It may run on the thread that applies entries. A Problem that it raises is raised here.
    """
    services = call.services
    waits = view.wait > 0 and view.index > services.replica.status().applied
    if waits and services.load.waits >= services.limits.waits:
        raise Problem("too_many_waits", f"{services.load.waits} reads wait here; ask another node or come back")
    services.load.waits += waits
    try:
        read = await services.replica.read(query, consistency=view.consistency, at_least=view.index, wait_s=view.wait)
    finally:
        services.load.waits -= waits
    call.index = read.index
    return read.value


async def read_each(
    call: Call, things: Callable[[State], Sequence[K]], query: Callable[[State, K], T], view: View = View()
) -> list[T]:
    """Read something of each of many things, in several queries when it takes long.

    What is said of one thing is of one moment. All of it is of the view that was asked for, or later.
    """
    monotonic_s = call.services.monotonic_s
    found: list[T] = []

    def begin(state: State) -> Sequence[K]:
        left = things(state)
        go_on(state, left)
        return left

    def go_on(state: State, left: Sequence[K]) -> None:
        until = monotonic_s() + SLICE_S
        for thing in islice(left, len(found), None):
            found.append(query(state, thing))
            if monotonic_s() >= until:
                return

    every = await read_state(call, begin, view)
    index = call.index
    while len(found) < len(every):
        await read_state(call, partial(go_on, left=every))
    call.index = index
    return found


def split_commas(text: str) -> tuple[str, ...]:
    """A comma-separated query parameter."""
    return tuple(part for part in (p.strip() for p in text.split(",")) if part)


def unknown_config(key: str, known: Iterable[str]) -> Problem:
    """The problem of a game config that does not exist, with those that do."""
    said = known_names(key, known) or "; `ringrift-node settings seed fleet` makes some"
    return Problem(Code.NOT_FOUND, f"no game config {key!r} exists{said}")


def asked_configs(state: State, config: str) -> list[str]:
    """The game configs that a question is about: one, or all. Raises Problem for one of which nothing is known."""
    known = sorted({*state.configs(), *state.totals, *state.index.standings})
    if config and config not in {*known, *(group for _, group, _ in state.index.groups())}:
        raise unknown_config(config, known)
    return [config] if config else known


def check_status(status: str, known: type[StrEnum]) -> None:
    """Raises Problem when a filter asks for a status that no row has."""
    if status and status not in set(known):
        raise Problem(Code.INVALID, f"no status is called {status!r}; they are {', '.join(known)}")


def page_of(rows: dict[str, R], cursor: Cursor, keep: Callable[[R], bool]) -> tuple[list[R], str]:
    """A page of the rows that `keep` takes, newest first, and the cursor of the next page (empty at the end).

    A page may be short, or empty, while there is more: it ends after `SCAN_ROWS` rows whatever it found.
    """
    if cursor.after and cursor.after not in rows:
        raise Problem(Code.EXPIRED, f"the row {cursor.after!r} of the cursor is no longer kept; start again")
    newest_first = reversed(rows)
    if cursor.after:
        # Runs through the keys without coming back to the interpreter for each.
        operator.indexOf(newest_first, cursor.after)
    found: list[R] = []
    for looked, key in enumerate(newest_first, 1):
        row = rows[key]
        if keep(row):
            found.append(row)
        if len(found) >= cursor.limit or looked >= SCAN_ROWS:
            return found, key
    return found, ""

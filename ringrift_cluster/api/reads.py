"""Reads the cluster state at the consistency that a request specifies, and paginates tables."""

from __future__ import annotations

import operator
from collections.abc import Callable, Iterable, Sequence
from enum import StrEnum
from functools import partial
from itertools import islice

from msgspec import Struct

from executors.text.suggestions import known_names_hint
from ringrift_cluster.api.call import RequestContext
from ringrift_cluster.protocol.base import Cursor, View
from ringrift_cluster.protocol.problems import Problem
from statemachine.errors import Code
from statemachine.settings.codec import decode_setting_json
from statemachine.state import State

#: Maximum number of rows that one page examines, so that a read does not block the state machine's thread for long.
MAX_SCANNED_ROWS = 5_000
#: Maximum time that one query of `read_state_per_key` spends on the state machine's thread.
SLICE_S = 0.01


async def read_state[T](call: RequestContext, query: Callable[[State], T], view: View = View()) -> T:
    """Run a short, pure query on the cluster state at the consistency that `view` specifies.

    The query may run on the thread that applies Raft log entries. A Problem that it raises propagates to the caller.
    """
    services = call.services
    will_block = view.wait > 0 and view.index > services.replica.status().applied
    if will_block and services.load.waits >= services.limits.waits:
        raise Problem(
            "too_many_waits",
            f"too many blocking reads on this node ({services.load.waits}); retry later or use another node",
        )
    services.load.waits += will_block
    try:
        read = await services.replica.read(query, consistency=view.consistency, at_least=view.index, wait_s=view.wait)
    finally:
        services.load.waits -= will_block
    call.index = read.index
    return read.value


async def read_state_per_key[K, T](
    call: RequestContext, list_keys: Callable[[State], Sequence[K]], query: Callable[[State, K], T], view: View = View()
) -> list[T]:
    """Run `query` for each key that `list_keys` returns, splitting the work into several reads if it is slow.

    The result for each key comes from a single state. Every result is at least as recent as `view` requires.
    """
    monotonic_s = call.services.monotonic_s
    results: list[T] = []

    def list_keys_and_start_queries(state: State) -> Sequence[K]:
        all_keys = list_keys(state)
        query_remaining_keys(state, all_keys)
        return all_keys

    def query_remaining_keys(state: State, all_keys: Sequence[K]) -> None:
        deadline_s = monotonic_s() + SLICE_S
        for key in islice(all_keys, len(results), None):
            results.append(query(state, key))
            if monotonic_s() >= deadline_s:
                return

    keys = await read_state(call, list_keys_and_start_queries, view)
    index = call.index
    while len(results) < len(keys):
        await read_state(call, partial(query_remaining_keys, all_keys=keys))
    call.index = index
    return results


def split_into_chunks[K](keys: Sequence[K], size: int) -> list[Sequence[K]]:
    """Group keys for `read_state_per_key`, if a query for each single key would be too slow."""
    return [keys[first : first + size] for first in range(0, len(keys), size)]


def split_commas(text: str) -> tuple[str, ...]:
    """Split a comma-separated query parameter into its non-empty values."""
    return tuple(part for part in (p.strip() for p in text.split(",")) if part)


def build_unknown_config_error(key: str, known: Iterable[str]) -> Problem:
    """Return the error for an unknown game config, which lists the existing configs."""
    hint = known_names_hint(key, known) or "; run `ringrift-node projects add DIRECTORY` to create a config"
    return Problem(Code.NOT_FOUND, f"unknown config {key!r}{hint}")


def resolve_config_filter(state: State, config: str) -> list[str]:
    """Return `[config]`, or all game configs if `config` is empty. Raises Problem if the config is unknown."""
    known_configs = sorted({*state.configs(), *state.totals, *state.index.standings})
    if config and config not in {*known_configs, *(group for _, group, _ in state.index.groups())}:
        raise build_unknown_config_error(config, known_configs)
    return [config] if config else known_configs


def validate_status_filter(status: str, known: type[StrEnum]) -> None:
    """Raise Problem if a filter's `status` is not a member of the enum `known`."""
    if status and status not in set(known):
        raise Problem(Code.INVALID, f"unknown status {status!r}; expected one of {', '.join(known)}")


def paginate[R](rows: dict[str, R], cursor: Cursor, keep: Callable[[R], bool]) -> tuple[list[R], str]:
    """Return a page of the rows that satisfy `keep`, newest first, and the next cursor (empty after the last page).

    A page may be short or empty even if more rows follow, because the scan stops after `MAX_SCANNED_ROWS` rows.
    """
    if cursor.after and cursor.after not in rows:
        raise Problem(
            Code.EXPIRED, f"the cursor {cursor.after!r} refers to a purged record; restart from the first page"
        )
    newest_first = reversed(rows)
    if cursor.after:
        # Advance the iterator past the cursor in C, which is faster than a Python loop.
        operator.indexOf(newest_first, cursor.after)
    page: list[R] = []
    for examined, key in enumerate(newest_first, 1):
        row = rows[key]
        if keep(row):
            page.append(row)
        if len(page) >= cursor.limit or examined >= MAX_SCANNED_ROWS:
            return page, key
    return page, ""


def decode_stored_setting(state: State, name: str) -> Struct | None:
    """Return the value of a setting, or None if it has never been written."""
    setting = state.settings.get(name)
    return decode_setting_json(name, setting.value) if setting else None

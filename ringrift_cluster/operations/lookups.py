"""Finds configs and settings, and filters and paginates tables."""

from __future__ import annotations

import operator
from collections.abc import Callable, Iterable
from enum import StrEnum

from msgspec import Struct

from executors.text.suggestions import known_names_hint
from ringrift_cluster.protocol.base import Cursor
from ringrift_cluster.protocol.problems import Problem
from statemachine.errors import Code
from statemachine.settings.codec import decode_setting_json
from statemachine.state import State

#: Maximum number of rows that one page examines, so that a read does not block the state machine's thread for long.
MAX_SCANNED_ROWS = 5_000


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


def validate_status_filter(value: str, known: type[StrEnum], field: str = "status") -> None:
    """Raise Problem if the value of a filter is not a member of the enum `known`."""
    if value and value not in set(known):
        raise Problem(Code.INVALID, f"unknown {field} {value!r}; expected one of {', '.join(known)}")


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

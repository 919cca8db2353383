"""Lets rows share their equal values.

Each decoded row has its own copy of every string, and these copies would take a third of the state's memory. Modifying
the frozen rows is safe, because a value is only replaced by one that has the same encoding.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Mapping
from itertools import repeat
from operator import attrgetter
from typing import Any

import msgspec
from msgspec.structs import force_setattr

from statemachine.schema.tables import KEYS, Row

#: The tables whose rows also share values when a command writes them. Work items and jobs are written too often.
HISTORY_TABLES = frozenset({"models", "derivations", "matches", "standings", "gauntlets"})
#: Related rows are written close in time, so a running node need not remember older values.
MAX_RECENT_VALUES = 20_000

#: By table, the paths of the hashable values that many rows have in common.
_COMMON_VALUES: Mapping[str, tuple[str, ...]] = {
    "work": ("spec.work", "spec.work_type", "spec.config", "spec.template", "spec.version"),
    "jobs": ("work", "work_type", "config", "peer", "gpus", "placed"),
    "artifacts": ("kind", "config", "name", "job", "holders"),
    "models": ("digest", "config", "parent", "state", "evidence.kind", "evidence.gauntlet"),
    "derivations": ("digest", "template", "version", "commit", "node", "device", "state", "window.versions"),
    "matches": ("config", "peer", "gauntlet", "result.a", "result.b", "result.tally"),
    "standings": ("config", "a", "b", "tally", "histogram"),
    "gauntlets": (
        *("spec.gauntlet", "spec.config", "spec.candidate", "spec.opponent"),
        *("evidence.kind", "evidence.gauntlet", "review"),
    ),
}
#: The same for values that contain a dict. They are compared by their encoding, because the order of the keys matters.
_COMMON_UNHASHABLE_VALUES: Mapping[str, tuple[str, ...]] = {
    "work": ("counts", "metrics"),
    "jobs": ("total", "metrics"),
    "gauntlets": ("conditions", "baseline_games"),
}


class SharedValues:
    def __init__(self) -> None:
        self._values: dict[Any, Any] = {}
        self._encode = msgspec.msgpack.Encoder().encode

    def share_written_row(self, table: str, row: Row) -> None:
        if len(self._values) > MAX_RECENT_VALUES:
            self._values.clear()
        self._share_fields(table, [row])

    def share_loaded_rows(self, table: str, rows: list[Row], previous_rows: Mapping[str, Row]) -> list[Row]:
        """Return equal rows that take less memory.

        `previous_rows` is the table that the snapshot will replace, to which another thread may still write.
        """
        if not previous_rows:
            self._share_fields(table, rows)
            return rows
        # Most of the history is unchanged, so a node needs the memory for one state instead of two.
        old_rows = map(previous_rows.get, map(KEYS[table], rows))
        merged_rows, new_rows = [], []
        for old, new in zip(old_rows, rows, strict=True):
            if old is not None and self._encode(old) == self._encode(new):
                merged_rows.append(old)
            else:
                merged_rows.append(new)
                new_rows.append(new)
        self._share_fields(table, new_rows)
        return merged_rows

    def _share_fields(self, table: str, rows: list[Row]) -> None:
        for path in _COMMON_VALUES.get(table, ()):
            parent, _, name = path.rpartition(".")
            owners = list(filter(None, map(attrgetter(parent), rows))) if parent else rows
            values = list(map(attrgetter(name), owners))
            # A snapshot has millions of these values, so the loop runs in C.
            deque(
                map(force_setattr, owners, repeat(name), map(self._values.setdefault, values, values, strict=False)),
                maxlen=0,
            )
        for name in _COMMON_UNHASHABLE_VALUES.get(table, ()):
            for row in rows:
                if (value := getattr(row, name)) is not msgspec.UNSET:
                    force_setattr(row, name, self._values.setdefault((type(value), self._encode(value)), value))

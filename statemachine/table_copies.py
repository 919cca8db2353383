"""Second copies of the large tables, from which snapshots are written."""

from __future__ import annotations

from collections.abc import Mapping

from statemachine.schema.tables import Row

#: Tables that are written outside of transactions. They stay small, so they are never copied.
NOT_COPIED = ("cluster", "events")
#: Number of rows at which a table gets a second copy. Listing fewer rows takes about a millisecond.
LARGE_TABLE_ROWS = 40_000
#: Maximum number of delayed writes applied to the copies per entry, so that no entry takes long.
MAX_WRITES = 10_000


class SnapshotTableCopies:
    """A second copy of each large table, which is frozen while a snapshot is written and updated afterwards.

    Without the copies, listing a table's rows would block all commands for 30 ms per million rows. Use this class on
    the thread that applies entries, with one reader at a time.
    """

    def __init__(self) -> None:
        self.tables: dict[str, dict[str, Row]] = {}
        #: Writes that have not been applied to the copies yet, in order.
        self._delayed: list[tuple[str, str, Row | None]] = []
        self._read = False

    def copy_large_tables(self, tables: Mapping[str, Mapping[str, Row]]) -> None:
        """Create copies of the tables that have grown large."""
        for name, rows in tables.items():
            if len(rows) >= LARGE_TABLE_ROWS and name not in NOT_COPIED and name not in self.tables:
                self.tables[name] = dict(rows)

    def queue_write(self, table: str, key: str, row: Row | None) -> None:
        """Queue a write to a copied table. `row` is None for a deletion."""
        self._delayed.append((table, key, row))

    def apply_delayed_writes(self) -> None:
        """Apply delayed writes, unless the copies are being read."""
        if self._read:
            return
        for table, key, row in self._delayed[:MAX_WRITES]:
            if row is None:
                del self.tables[table][key]
            else:
                self.tables[table][key] = row
        del self._delayed[:MAX_WRITES]

    def freeze(self, tables: Mapping[str, Mapping[str, Row]]) -> Mapping[str, Mapping[str, Row]] | None:
        """Return up-to-date copies that stay unchanged until `release`, or None if they are already being read."""
        if self._read:
            return None
        while self._delayed:
            self.apply_delayed_writes()
        self.copy_large_tables(tables)
        self._read = True
        return self.tables

    def release(self) -> None:
        """Allow updates again after the reader has finished."""
        self._read = False

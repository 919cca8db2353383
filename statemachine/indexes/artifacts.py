"""Indexes of the files."""

from __future__ import annotations

from statemachine.indexes.groups import update_sorted
from statemachine.indexes.sorted_tuples import SortedTuples
from statemachine.schema.artifacts import Artifact

#: A games file as (seq, digest, config, games, whether it was imported, its holders as one string). Retention reads
#: every file of a window in each pass, and looking up tens of thousands of rows would hold up the consensus thread.
GamesEntry = tuple[int, str, str, int, bool, str]


def _games_entry(row: Artifact) -> GamesEntry:
    return row.seq, row.digest, row.config, row.counts.get("games", 0), not row.job, " ".join(row.holders)


class ArtifactIndexes:
    """Which files there are, and who holds them."""

    def __init__(self) -> None:
        super().__init__()
        #: artifacts by (kind, config), oldest first: (seq, digest)
        self.artifacts: dict[tuple[str, str], SortedTuples[tuple[int, str]]] = {}
        #: the files of kind `games` by config, oldest first
        self.games: dict[str, SortedTuples[GamesEntry]] = {}
        #: what each holder has, doubted copies included: (files, bytes) by (kind, config)
        self.held: dict[str, dict[tuple[str, str], tuple[int, int]]] = {}
        #: the digests of each holder's files, doubted copies included
        self.digests_of: dict[str, set[str]] = {}
        #: artifacts of which a holder's copy is doubted
        self.doubted: set[str] = set()

    def held_bytes(self, holder: str) -> int:
        """What a holder's files take together."""
        return sum(size_bytes for _, size_bytes in self.held.get(holder, {}).values())

    def _artifact(self, key: str, old: Artifact | None, new: Artifact | None) -> bool:
        row = new or old
        assert row is not None
        if old is None or new is None:
            update_sorted(self.artifacts, (row.kind, row.config), (row.seq, key), 1 if old is None else -1)
        if row.kind == "games":
            for version, by in ((old, -1), (new, 1)):
                if version is not None:
                    update_sorted(self.games, version.config, _games_entry(version), by)
        had = old.holders if old is not None else ()
        has = new.holders if new is not None else ()
        if had != has:
            for holder in has:
                if holder not in had:
                    self._hold(holder, row, 1)
            for holder in had:
                if holder not in has:
                    self._hold(holder, row, -1)
        if new is not None and new.doubted:
            self.doubted.add(key)
        else:
            self.doubted.discard(key)
        return False

    def _hold(self, holder: str, row: Artifact, by: int) -> None:
        """A holder got a file, or has it no longer (-1)."""
        digests = self.digests_of.setdefault(holder, set())
        (digests.add if by > 0 else digests.discard)(row.digest)
        groups = self.held.setdefault(holder, {})
        files, size_bytes = groups.get((row.kind, row.config), (0, 0))
        if files + by:
            groups[row.kind, row.config] = (files + by, size_bytes + by * row.size_bytes)
            return
        del groups[row.kind, row.config]
        if not groups:
            del self.held[holder], self.digests_of[holder]

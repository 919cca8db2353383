"""A simulated disk that keeps synced data and loses unsynced data."""

from __future__ import annotations

from collections.abc import Callable, Sequence

from ringrift_cluster.raft.errors import DiskFailed
from ringrift_cluster.raft.log import CONFIGURATION, JournalWriteBatch, StoredLog
from ringrift_cluster.raft.messages import LogEntry
from tests.simulation.raft.world import InvariantError

FAST_S = (0.0002, 0.003)
SLOW_S = (0.02, 0.3)


class Disk:
    """The storage of a journal. The driver calls `write` when the virtual fsync returns."""

    def __init__(self, owner: str) -> None:
        self.owner = owner
        self.facts: dict[str, str] = {}
        self.entries: dict[int, LogEntry] = {}
        #: All entries up to this index are in the journal or in a snapshot.
        self.base = 0
        #: Returns whether any replica has applied the entry with this index and term.
        self.committed: Callable[[int, int], bool] = lambda index, term: False
        #: The index at which a voter with this disk could last serve reads.
        self.served = 0
        #: The minimum and maximum duration of an fsync, in seconds.
        self.fsync_s = FAST_S
        #: Free space is below the minimum, so the voter rejects new commands.
        self.low = False
        #: The disk is completely full, so the next write fails.
        self.full = False

    def load(self) -> StoredLog:
        return StoredLog(dict(self.facts), [self.entries[i] for i in sorted(self.entries)])

    def write(self, batch: JournalWriteBatch) -> None:
        if self.full:
            raise DiskFailed(f"{self.owner}: no space left on the device")
        self._check_term_and_vote(batch.metadata)
        if batch.truncate_from is not None:
            self._check_committed_entries_are_kept(batch.truncate_from, batch.entries)
        if batch.clear:
            base = batch.entries[0][1]
            self._check_committed_entries_are_kept(base + 1, batch.entries)
            self.entries.clear()
            self.base = base
        if batch.truncate_from is not None:
            self.entries = {i: e for i, e in self.entries.items() if i < batch.truncate_from}
        if batch.compact_before is not None:
            self.entries = {i: e for i, e in self.entries.items() if i >= batch.compact_before}
            self.base = max(self.base, batch.compact_before - 1)
        for entry in batch.entries:
            self.entries[entry[1]] = entry
        self.facts.update(batch.metadata)

    def holds(self, index: int, term: int) -> bool:
        """Return whether this entry would survive a power failure."""
        entry = self.entries.get(index)
        return index <= self.base if entry is None else entry[2] == term

    @property
    def list_at(self) -> int | None:
        """Return the index of the last entry that contains a voter list, or None."""
        return max((i for i, (data, _, _) in self.entries.items() if data[0] == CONFIGURATION), default=None)

    def _check_term_and_vote(self, facts: dict[str, str]) -> None:
        before, after = int(self.facts.get("term", "0")), int(facts.get("term", self.facts.get("term", "0")))
        if after < before:
            raise InvariantError(f"{self.owner}: the term went back from {before} to {after}")
        vote_before, vote_after = self.facts.get("vote", ""), facts.get("vote", self.facts.get("vote", ""))
        if after == before and vote_before and vote_after != vote_before:
            raise InvariantError(
                f"{self.owner}: the vote of term {after} changed from {vote_before} to {vote_after or 'none'}"
            )

    def _check_committed_entries_are_kept(self, first: int, new_entries: Sequence[LogEntry]) -> None:
        """Check that a committed entry is never removed from the disk, even temporarily."""
        written = {index for _, index, _ in new_entries}
        for _, index, term in self.entries.values():
            if index >= first and index not in written and self.committed(index, term):
                raise InvariantError(
                    f"{self.owner} removes entry {index} of term {term} from its disk, which is committed"
                )

    def close(self) -> None: ...

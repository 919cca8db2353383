"""A voter's in-memory Raft log, which pysyncobj uses as its journal, and the changes not yet written to disk.

This module does no file I/O. `pop_unwritten_changes` returns the changes since its last call as one
`JournalWriteBatch`, which the store writes in one transaction. While the journal has unwritten changes, messages that
depend on those changes must not be sent.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, NoReturn, Protocol

from ringrift_cluster.raft.errors import REPAIR_INSTRUCTIONS, JournalDamaged, LogDiverged
from ringrift_cluster.raft.messages import LogEntry
from ringrift_cluster.raft.voter_list import ConfigurationHistory

SCHEMA = 1
#: The pysyncobj entry type bytes that are accepted.
REGULAR, NO_OP, CONFIGURATION = 0, 1, 2


@dataclass(slots=True)
class JournalWriteBatch:
    """One atomic write to the store. Deletions are applied first, then new entries, then metadata."""

    #: Delete every entry, because a snapshot replaces the log.
    clear: bool = False
    #: Delete the entries at or above this index.
    truncate_from: int | None = None
    #: Delete the entries below this index.
    compact_before: int | None = None
    entries: list[LogEntry] = field(default_factory=list)
    metadata: dict[str, str] = field(default_factory=dict)


@dataclass(frozen=True, slots=True)
class StoredLog:
    """The contents of a store when it is opened."""

    metadata: Mapping[str, str]
    entries: Sequence[LogEntry]


class JournalStore(Protocol):
    """Durable storage for a journal. `write` returns only when the batch would survive a power failure."""

    def load(self) -> StoredLog: ...

    def write(self, batch: JournalWriteBatch) -> None: ...

    def close(self) -> None: ...


class Journal:
    """The Raft log entries, current term, vote and commit index for pysyncobj, plus this package's metadata.

    A leader that has no cluster ID puts `birth_id` into its no-op entry. The first such entry to be committed
    determines the cluster ID on every voter.
    """

    def __init__(self, stored: StoredLog, birth_id: str = "") -> None:
        self._entries: list[LogEntry] = [(e[0], e[1], e[2]) for e in stored.entries]
        self._metadata: dict[str, str] = dict(stored.metadata)
        self._batch = JournalWriteBatch()
        self._birth_id = birth_id
        #: Entries at or below this index are committed or applied on this voter and must never be truncated.
        self.committed = 0
        #: Total size of the entries in memory.
        self.size_bytes = sum(len(e[0]) for e in self._entries)
        self._dirty = False
        #: The voter configurations found in the log entries.
        self.configurations = ConfigurationHistory()
        for data, index, _ in self._entries:
            self._record_if_configuration_entry(data, index)
        for previous, current in zip(self._entries, self._entries[1:], strict=False):
            if current[1] != previous[1] + 1 or current[2] < previous[2]:
                raise JournalDamaged(
                    f"the journal has a gap: entry {current[1]} of term {current[2]} follows entry {previous[1]} "
                    f"of term {previous[2]}; {REPAIR_INSTRUCTIONS}"
                )

    # Journal interface for pysyncobj

    def add(self, command: bytes, idx: int, term: int) -> None:
        if self._entries and idx != self._entries[-1][1] + 1:
            raise LogDiverged(f"cannot append entry {idx} directly after entry {self._entries[-1][1]}")
        if command == b"\x01" and idx > 1 and not self.get_metadata("cluster_id"):
            command += self._birth_id.encode()
        entry = (command, idx, term)
        self._entries.append(entry)
        self._batch.entries.append(entry)
        self.size_bytes += len(command)
        self._dirty = True
        self._record_if_configuration_entry(command, idx)

    def _record_if_configuration_entry(self, data: bytes, index: int) -> None:
        if data[0] != CONFIGURATION:
            return
        try:
            self.configurations.add_configuration_entry(index, data[1:])
        except ValueError as error:
            raise JournalDamaged(f"{error}; {REPAIR_INSTRUCTIONS}") from error

    def clear(self) -> NoReturn:
        raise LogDiverged("pysyncobj unexpectedly tried to clear the journal")

    def deleteEntriesFrom(self, entryFrom: int) -> None:  # noqa: N802, N803 - the library's names
        index = self._entries[0][1] + entryFrom
        if index <= self.committed:
            raise LogDiverged(
                f"cannot remove entry {index}: this voter has committed all entries up to {self.committed}; "
                "this voter or its leader has lost or altered data"
            )
        self.size_bytes -= sum(len(e[0]) for e in self._entries[entryFrom:])
        del self._entries[entryFrom:]
        self._batch.entries = [e for e in self._batch.entries if e[1] < index]
        pending_truncation = self._batch.truncate_from
        self._batch.truncate_from = index if pending_truncation is None else min(pending_truncation, index)
        self._dirty = True
        self.configurations.discard_from_index(index)

    def deleteEntriesTo(self, entryTo: int) -> None:  # noqa: N802, N803
        if not 0 <= entryTo < len(self._entries):
            raise LogDiverged(
                f"cannot compact {entryTo} of {len(self._entries)} entries: at least one entry must remain"
            )
        if entryTo == 0:
            return
        self.size_bytes -= sum(len(e[0]) for e in self._entries[:entryTo])
        del self._entries[:entryTo]
        first = self._entries[0][1]
        self._batch.entries = [e for e in self._batch.entries if e[1] >= first]
        self._batch.compact_before = first
        self.configurations.discard_before_index(first)

    def __getitem__(self, item: Any) -> Any:
        return self._entries[item]

    def __len__(self) -> int:
        return len(self._entries)

    def _destroy(self) -> None: ...

    def onOneSecondTimer(self) -> None: ...  # noqa: N802

    def setRaftCommitIndex(self, raftCommitIndex: int) -> None:  # noqa: N802, N803
        # The commit index does not trigger an fsync. It is written with the next batch.
        self._update_metadata("commit", str(raftCommitIndex))

    def getRaftCommitIndex(self) -> int:  # noqa: N802
        return int(self.get_metadata("commit") or 1)

    def setCurrentTerm(self, term: int, votedForNodeId: str | None) -> None:  # noqa: N802, N803
        if term < self.getCurrentTerm():
            raise LogDiverged(f"the current term cannot decrease from {self.getCurrentTerm()} to {term}")
        self._update_metadata("term", str(term))
        self._update_metadata("vote", votedForNodeId or "")
        self._dirty = True

    def getCurrentTerm(self) -> int:  # noqa: N802
        return int(self.get_metadata("term") or 0)

    def getVotedForNodeId(self) -> str | None:  # noqa: N802
        return self.get_metadata("vote") or None

    # Interface for the rest of this package

    @property
    def has_unwritten_changes(self) -> bool:
        """Whether there are unwritten changes that a message or a commit could depend on."""
        return self._dirty

    @property
    def first_index(self) -> int:
        return self._entries[0][1]

    @property
    def last_index(self) -> int:
        return self._entries[-1][1]

    @property
    def last_term(self) -> int:
        return self._entries[-1][2]

    def contains_index(self, index: int) -> bool:
        return bool(self._entries) and self._entries[0][1] <= index <= self._entries[-1][1]

    def term_at(self, index: int) -> int | None:
        """Return the term of the entry at `index`, or None if that entry is not in the log."""
        return self._entries[index - self._entries[0][1]][2] if self.contains_index(index) else None

    def entry_at(self, index: int) -> LogEntry:
        """Return the entry at `index`. Raises KeyError if that entry is not in the log."""
        if not self.contains_index(index):
            raise KeyError(index)
        return self._entries[index - self._entries[0][1]]

    def get_metadata(self, name: str) -> str:
        """Return a persistent metadata value, or an empty string if it is not set."""
        return self._metadata.get(name, "")

    def set_durable_metadata(self, name: str, value: str) -> None:
        """Set a metadata value that must be on disk before any message that depends on it is sent."""
        if self._metadata.get(name) != value:
            self._update_metadata(name, value)
            self._dirty = True

    def request_write_of_commit_index(self) -> None:
        if "commit" in self._batch.metadata:
            self._dirty = True

    def _update_metadata(self, name: str, value: str) -> None:
        if self._metadata.get(name) != value:
            self._metadata[name] = value
            self._batch.metadata[name] = value

    def drop_entries_before(self, index: int) -> None:
        """Compact the log by discarding the entries below `index`, which must be in the log."""
        self.deleteEntriesTo(index - self._entries[0][1])

    def reset_to_snapshot(self, index: int, term: int) -> None:
        """Replace all entries with a single no-op entry at a snapshot's index and term."""
        base = (bytes((NO_OP,)), index, term)
        self._entries = [base]
        self.size_bytes = 1
        self._batch = JournalWriteBatch(clear=True, entries=[base], metadata=self._batch.metadata)
        self._update_metadata("commit", str(index))
        self.committed = index
        self._dirty = True

    def pop_unwritten_changes(self) -> JournalWriteBatch | None:
        """Return and reset the changes since the last call, or return None if there are none."""
        batch = self._batch
        self._dirty = False
        if not (batch.clear or batch.entries or batch.metadata or batch.truncate_from or batch.compact_before):
            return None
        self._batch = JournalWriteBatch()
        return batch

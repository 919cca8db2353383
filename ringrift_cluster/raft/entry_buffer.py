"""A buffer of recently applied entries, for followers that stream the Raft log from this voter."""

from __future__ import annotations

import threading
from bisect import bisect_right
from collections.abc import Callable
from dataclasses import dataclass
from operator import attrgetter

#: Evicted entries are deleted from the list once there are more than this many.
_EVICTION_BATCH_SIZE = 4096


@dataclass(frozen=True, slots=True)
class AppliedEntry:
    """An applied regular entry and the value of the digest chain after it was applied."""

    index: int
    term: int
    entry: bytes
    chain: bytes


class EntryBuffer:
    """The most recently applied entries, limited by count and total size.

    The consensus thread appends entries, and any thread may read them. No-op entries are not buffered, so a reader's
    position is the index of the last regular entry that it received.
    """

    def __init__(self, max_entries: int, max_bytes: int, start: int = 0) -> None:
        self._max_entries = max_entries
        self._max_bytes = max_bytes
        self._lock = threading.Lock()
        self._entries: list[AppliedEntry] = []
        #: Entries before this list position have been evicted.
        self._head = 0
        self._bytes = 0
        #: Every regular entry after this log index is in the buffer, so a reader can continue from here.
        self.start_index = start
        self._subscribers: dict[int, Callable[[], None]] = {}
        self._last_subscription_id = 0

    def append(self, applied: AppliedEntry) -> None:
        with self._lock:
            self._entries.append(applied)
            self._bytes += len(applied.entry)
            while len(self._entries) - self._head > self._max_entries or self._bytes > self._max_bytes:
                evicted = self._entries[self._head]
                self._head += 1
                self._bytes -= len(evicted.entry)
                self.start_index = evicted.index
            if self._head > _EVICTION_BATCH_SIZE:
                del self._entries[: self._head]
                self._head = 0

    def reset_to_snapshot(self, index: int) -> None:
        """Clear the buffer because a snapshot at `index` replaced its entries."""
        with self._lock:
            self._entries.clear()
            self._head = 0
            self._bytes = 0
            self.start_index = index

    def entries_after(self, index: int, limit: int = 1000, limit_bytes: int = 4 << 20) -> list[AppliedEntry] | None:
        """Return at most `limit` entries after `index`, oldest first, or None if some of them have been evicted."""
        with self._lock:
            if index < self.start_index:
                return None
            first = bisect_right(self._entries, index, lo=self._head, key=attrgetter("index"))
            entries: list[AppliedEntry] = []
            size = 0
            for applied in self._entries[first : first + limit]:
                size += len(applied.entry)
                if entries and size > limit_bytes:
                    break
                entries.append(applied)
            return entries

    def subscribe(self, wake: Callable[[], None]) -> int:
        """Register `wake` to be called on the consensus thread after entries are applied. It must not block."""
        with self._lock:
            self._last_subscription_id += 1
            self._subscribers[self._last_subscription_id] = wake
            return self._last_subscription_id

    def unsubscribe(self, ticket: int) -> None:
        with self._lock:
            self._subscribers.pop(ticket, None)

    def notify_subscribers(self) -> None:
        with self._lock:
            subscribers = list(self._subscribers.values())
        for subscriber in subscribers:
            subscriber()

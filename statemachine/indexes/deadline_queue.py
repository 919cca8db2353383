"""The deadline queue, which orders rows by the time at which they must next be checked."""

from __future__ import annotations

from heapq import heapify, heappop, heappush

from statemachine.indexes.deadlines import DUE_TIMES


class DeadlineQueue:
    """A priority queue of rows, ordered by the time of their next check."""

    def __init__(self) -> None:
        super().__init__()
        #: A heap of (due time, table, key). Entries that do not match `queued` are stale.
        self.deadlines: list[tuple[int, str, str]] = []
        #: The time of each row's next check, by table and key. It is never later than the row's deadline.
        self.queued: dict[str, dict[str, int]] = {name: {} for name in DUE_TIMES}

    def schedule(self, table: str, key: str, due_ms: int) -> None:
        """Schedule a check of a row at `due_ms` (0 means never), unless an earlier check is already scheduled.

        If a check finds that the row is not yet due, the row is rescheduled for its actual deadline.
        """
        queued = self.queued[table]
        scheduled_ms = queued.get(key)
        if due_ms and (scheduled_ms is None or due_ms < scheduled_ms):
            queued[key] = due_ms
            heappush(self.deadlines, (due_ms, table, key))

    def unschedule(self, table: str, key: str) -> None:
        """Cancel the check of a deleted row, whose entry would otherwise take memory until it is due."""
        self.queued[table].pop(key, None)
        if len(self.deadlines) > 2 * sum(map(len, self.queued.values())):
            self.rebuild_heap()

    def pop_due_entry(self, now_ms: int) -> tuple[int, str, str] | None:
        """Remove and return the next entry that is due by `now_ms`, or None if there is none."""
        while self.deadlines and self.deadlines[0][0] <= now_ms:
            head = heappop(self.deadlines)
            due, table, key = head
            if self.queued[table].get(key) == due:
                del self.queued[table][key]
                return head
        return None

    def rebuild_heap(self) -> None:
        """Rebuild the heap from `queued`."""
        self.deadlines = [(due, name, key) for name, dues in self.queued.items() for key, due in dues.items()]
        heapify(self.deadlines)

"""The deadline queue: which rows the clock must check, the next one first."""

from __future__ import annotations

from heapq import heapify, heappop, heappush

from statemachine.indexes.deadlines import DUE_TIMES


class DeadlineQueue:
    """Rows by the time of their next check."""

    def __init__(self) -> None:
        super().__init__()
        #: the deadline queue, a heap of (due, table, key); entries that differ from `queued` are stale
        self.deadlines: list[tuple[int, str, str]] = []
        #: by table and key: when the row is checked next, at the latest when it is due
        self.queued: dict[str, dict[str, int]] = {name: {} for name in DUE_TIMES}

    def schedule(self, table: str, key: str, due_ms: int) -> None:
        """Have a row checked at `due_ms` (0 is never), unless it is queued for an earlier time.

        A check that comes too early queues the row again at its true time.
        """
        queued = self.queued[table]
        at = queued.get(key)
        if due_ms and (at is None or due_ms < at):
            queued[key] = due_ms
            heappush(self.deadlines, (due_ms, table, key))

    def take_due(self, now_ms: int) -> tuple[int, str, str] | None:
        """Take the next row out of the queue that is to be checked by `now_ms`."""
        while self.deadlines and self.deadlines[0][0] <= now_ms:
            head = heappop(self.deadlines)
            due, table, key = head
            if self.queued[table].get(key) == due:
                del self.queued[table][key]
                return head
        return None

    def requeue(self) -> None:
        """Make the queue anew from `queued`."""
        self.deadlines = [(due, name, key) for name, dues in self.queued.items() for key, due in dues.items()]
        heapify(self.deadlines)

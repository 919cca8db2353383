"""Runs a node's copies in the background, so that a slow transfer delays neither other files nor the storage checks.

Each lane has its own slots, so a small file never waits for a large one, and a file that a job waits for never waits
for a file that no job needs. Within a lane, files without a durable copy go first.

Optional copies have their own lanes. They never keep a required copy from being queued, and nothing waits for them.
"""

from __future__ import annotations

import asyncio
import logging
from collections import Counter
from collections.abc import Awaitable, Callable, Iterable
from enum import Enum, auto
from typing import NamedTuple

from executors.agent.concurrency import cancel_and_wait
from executors.storage.limits import is_large_file
from statemachine.artifacts.replication import PlannedCopy

log = logging.getLogger(__name__)

#: Attempts a copy and returns whether the target has the file.
Transfer = Callable[[PlannedCopy], Awaitable[bool]]


class Urgency(Enum):
    #: The replication plan or a job needs the copy. Only such a copy may evict other files.
    REQUIRED = auto()
    #: A job of this node will probably read the file.
    PREFETCH = auto()
    #: The copy is kept only while there is room.
    SPARE = auto()


class _Lane(Enum):
    AWAITED_SMALL = auto()
    AWAITED_LARGE = auto()
    AWAITED_BUCKET = auto()
    SMALL = auto()
    LARGE = auto()
    BUCKET = auto()


#: The number of concurrent copies per lane. An upload to a bucket holds several parts of its file in memory.
_SLOTS: dict[_Lane | Urgency, int] = {
    _Lane.AWAITED_SMALL: 4,
    _Lane.AWAITED_LARGE: 2,
    _Lane.AWAITED_BUCKET: 1,
    _Lane.SMALL: 2,
    _Lane.LARGE: 2,
    _Lane.BUCKET: 1,
    Urgency.PREFETCH: 1,
    Urgency.SPARE: 1,
}


class _Entry(NamedTuple):
    copy: PlannedCopy
    transfer: Transfer
    urgency: Urgency


class CopyQueue:
    """The queued and running background copies of one node. Use it from a single event loop."""

    def __init__(self) -> None:
        #: The digests of the files that jobs wait for.
        self.awaited_digests: frozenset[str] = frozenset()
        #: The queued copies by (digest, target), grouped by lane and by whether the file has a durable copy.
        self._queued: dict[tuple[_Lane | Urgency, bool], dict[tuple[str, str], _Entry]] = {
            (lane, is_durable): {} for lane in _SLOTS for is_durable in (False, True)
        }
        #: The running copies, by digest. A file has one at a time, because its first target can serve the others.
        self._running: dict[str, tuple[_Entry, asyncio.Task[None]]] = {}
        #: The (digest, target) of the copies whose last attempt failed.
        self._failed_keys: set[tuple[str, str]] = set()
        self._changed = asyncio.Event()

    @property
    def is_idle(self) -> bool:
        """Whether no required copy is queued or running."""
        is_any_queued = any(group for (lane, _), group in self._queued.items() if isinstance(lane, _Lane))
        return not is_any_queued and not self._list_running_required_copies()

    @property
    def is_retrying(self) -> bool:
        """Whether a copy that has failed is queued or running again."""
        return any(self.has_copy(*key) for key in self._failed_keys)

    def has_copy(self, digest: str, target: str, urgency: Urgency = Urgency.REQUIRED) -> bool:
        """Return whether a copy of this urgency is queued or running."""
        entries = [group[digest, target] for group in self._queued.values() if (digest, target) in group]
        if digest in self._running:
            entries.append(self._running[digest][0])
        return any(entry.copy.target == target and entry.urgency is urgency for entry in entries)

    def list_awaited_copies(self) -> list[PlannedCopy]:
        """Return the required copies of the files that jobs wait for, with the running copies first."""
        copies = self._list_running_awaited_copies()
        for (lane, _), group in self._queued.items():
            if lane in (_Lane.AWAITED_SMALL, _Lane.AWAITED_LARGE, _Lane.AWAITED_BUCKET):
                copies += [entry.copy for entry in group.values()]
        return copies

    def add_copies(
        self, copies: Iterable[PlannedCopy], transfer: Transfer, urgency: Urgency = Urgency.REQUIRED
    ) -> None:
        """Queue the copies that are not queued or running yet."""
        for copy in copies:
            if not self.has_copy(copy.digest, copy.target, urgency):
                self._enqueue_copy(_Entry(copy, transfer, urgency))
        self._start_copies()

    def set_awaited_digests(self, digests: Iterable[str]) -> None:
        """Replace the set of files that jobs wait for, and move their copies to the matching lanes."""
        previous_digests, self.awaited_digests = self.awaited_digests, frozenset(digests)
        changed_digests = previous_digests ^ self.awaited_digests
        if not changed_digests:
            return
        for group in self._queued.values():
            for key in [key for key in group if key[0] in changed_digests]:
                self._enqueue_copy(group.pop(key))
        self._start_copies()

    def forget_failures_except(self, planned_keys: set[tuple[str, str]]) -> None:
        self._failed_keys &= planned_keys

    async def yield_to_awaited_files(self, copy: PlannedCopy) -> None:
        """Pause a large copy that no job waits for while files that jobs wait for use the link."""
        while self._choose_lane(copy) is _Lane.LARGE and self._list_running_awaited_copies():
            await self._changed.wait()

    async def wait_until_idle(self) -> None:
        while not self.is_idle:
            await self._changed.wait()

    async def cancel_copies(self) -> None:
        """Drop the queued copies and stop the running ones. Their partial files remain, so they can be resumed."""
        for group in self._queued.values():
            group.clear()
        await cancel_and_wait(*(task for _, task in self._running.values()))

    def _list_running_required_copies(self) -> list[PlannedCopy]:
        return [entry.copy for entry, _ in self._running.values() if entry.urgency is Urgency.REQUIRED]

    def _list_running_awaited_copies(self) -> list[PlannedCopy]:
        return [copy for copy in self._list_running_required_copies() if copy.digest in self.awaited_digests]

    def _choose_lane(self, copy: PlannedCopy, urgency: Urgency = Urgency.REQUIRED) -> _Lane | Urgency:
        if urgency is not Urgency.REQUIRED:
            return urgency
        if copy.via:
            return _Lane.AWAITED_BUCKET if copy.digest in self.awaited_digests else _Lane.BUCKET
        if copy.digest in self.awaited_digests:
            return _Lane.AWAITED_LARGE if is_large_file(copy.size_bytes) else _Lane.AWAITED_SMALL
        return _Lane.LARGE if is_large_file(copy.size_bytes) else _Lane.SMALL

    def _enqueue_copy(self, entry: _Entry) -> None:
        copy = entry.copy
        self._queued[self._choose_lane(copy, entry.urgency), copy.has_durable_copy][copy.digest, copy.target] = entry

    def _start_copies(self) -> None:
        used_slots = Counter(self._choose_lane(entry.copy, entry.urgency) for entry, _ in self._running.values())
        for (lane, _), group in self._queued.items():
            while used_slots[lane] < _SLOTS[lane]:
                key = next((key for key in group if key[0] not in self._running), None)
                if key is None:
                    break
                self._start_copy(group.pop(key))
                used_slots[lane] += 1
        self._changed.set()
        self._changed = asyncio.Event()

    def _start_copy(self, entry: _Entry) -> None:
        copy = entry.copy

        def free_slot(task: asyncio.Task[None]) -> None:
            del self._running[copy.digest]
            if not task.cancelled() and task.exception() is not None:
                log.error("event=copy_failed digest=%s target=%s", copy.digest, copy.target, exc_info=task.exception())
            self._start_copies()

        task = asyncio.create_task(self._attempt_copy(copy, entry.transfer), name=f"copy of {copy.digest}")
        task.add_done_callback(free_slot)
        self._running[copy.digest] = entry, task

    async def _attempt_copy(self, copy: PlannedCopy, transfer: Transfer) -> None:
        if await transfer(copy):
            self._failed_keys.discard((copy.digest, copy.target))
        else:
            self._failed_keys.add((copy.digest, copy.target))

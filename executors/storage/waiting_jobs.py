"""Records how the transfers to this machine, and from it to its SSH hosts, advance for the jobs that wait for them.

A node and its SSH hosts share one record, because a job can wait for a download that another agent has started.
"""

from __future__ import annotations

import asyncio
from collections import defaultdict
from collections.abc import AsyncIterator, Iterable, Iterator
from contextlib import AsyncExitStack, asynccontextmanager, contextmanager
from dataclasses import dataclass, field
from typing import NamedTuple


class TransferPosition(NamedTuple):
    digest: str
    #: The node or object store that sends the file.
    source: str
    #: The node, SSH host or object store that receives the file. Empty for a download into this node's store.
    target: str = ""
    done_bytes: int = 0


@dataclass(slots=True)
class _WaitingJob:
    peer: str
    digests: set[str]
    #: By digest and target. A transfer that fails repeatedly does not count as advancing.
    furthest_bytes: dict[tuple[str, str], int] = field(default_factory=dict)
    #: The last advance that `collect_advances` has not returned yet.
    advance: TransferPosition | None = None
    #: The value of the activity counter at the last call of `collect_advances`, or None before the first call.
    collected_activity: int | None = None

    def is_waiting_for(self, position: TransferPosition, ssh_host: str) -> bool:
        return position.digest in self.digests and ssh_host in ("", self.peer)


class WaitingJobs:
    """The jobs that are being prepared, with the files that they need. Use an instance from a single event loop.

    The parameter `ssh_host` limits a transfer to the jobs of that host.
    """

    def __init__(self) -> None:
        self._jobs: dict[str, _WaitingJob] = {}
        #: The transfers that wait for a slot, each with its SSH host.
        self._queued: dict[object, tuple[TransferPosition, str]] = {}
        #: Increases whenever a transfer that occupies a slot moves bytes.
        self._activity = 0

    @contextmanager
    def track_job(self, job: str, peer: str, digests: Iterable[str]) -> Iterator[None]:
        """Record the transfers of a job's files until the block ends."""
        self._jobs[job] = _WaitingJob(peer, set(digests))
        try:
            yield
        finally:
            self._jobs.pop(job, None)

    def add_files(self, job: str, digests: Iterable[str]) -> None:
        """Add files to those that a job needs, unless the job's preparation has ended."""
        if job in self._jobs:
            self._jobs[job].digests.update(digests)

    def record_activity(self) -> None:
        """Record that a transfer has moved bytes, which brings the queued transfers closer to their slot."""
        self._activity += 1

    def record_position(self, position: TransferPosition, ssh_host: str = "") -> None:
        key = position.digest, position.target
        for job in self._jobs.values():
            if job.is_waiting_for(position, ssh_host) and position.done_bytes > job.furthest_bytes.get(key, 0):
                job.furthest_bytes[key] = position.done_bytes
                job.advance = position

    @asynccontextmanager
    async def occupy_slots(
        self, position: TransferPosition, *slots: asyncio.Semaphore, ssh_host: str = ""
    ) -> AsyncIterator[None]:
        """Hold the slots until the block ends. While a transfer waits for them, it advances with the other ones."""
        ticket = object()
        async with AsyncExitStack() as held_slots:
            self._queued[ticket] = position, ssh_host
            try:
                for slot in slots:
                    await held_slots.enter_async_context(slot)
            finally:
                del self._queued[ticket]
            yield

    def collect_advances(self, peer: str) -> dict[TransferPosition, list[str]]:
        """Return the IDs of a peer's jobs whose transfer has advanced since the last call, by position.

        A job is omitted from the first call that sees it, so a job whose files arrive quickly causes no report.
        """
        jobs_by_position = defaultdict(list)
        for job_id, job in self._jobs.items():
            if job.peer != peer:
                continue
            if job.collected_activity is not None:
                position, job.advance = job.advance, None
                if position is None and self._activity > job.collected_activity:
                    position = self._find_queued_transfer(job)
                if position is not None:
                    jobs_by_position[position].append(job_id)
            job.collected_activity = self._activity
        return jobs_by_position

    def _find_queued_transfer(self, job: _WaitingJob) -> TransferPosition | None:
        return next((position for position, host in self._queued.values() if job.is_waiting_for(position, host)), None)

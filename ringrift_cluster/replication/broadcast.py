"""`LogBroadcaster`: encodes each batch of Raft log entries once and writes it to all followers of this node.

    new follower --> catch-up mode: receives entries from its own log position, at its own pace
                         |  caught up                     ^  reads too slowly
                         v                                |
                     broadcast group: one task writes the same bytes to all members

A follower that is too far behind must fetch a snapshot. A slow follower uses no memory beyond its connection buffer
and one message. This module runs on a single event loop.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass
from typing import Any, Protocol

from ringrift_cluster.protocol.problems import Problem
from ringrift_cluster.raft.entry_buffer import AppliedEntry
from ringrift_cluster.replication import protocol
from ringrift_cluster.replication.protocol import (
    ReplicatedEntry,
    ReplicationSource,
    ReplicationSourceStatus,
    StreamBatch,
)
from statemachine.replica import ReplicaStatus

log = logging.getLogger(__name__)

Send = Callable[[dict[str, Any]], Awaitable[None]]

#: Key in the ASGI scope extensions for a function that returns whether the follower's token is still valid.
TOKEN_VALID = "ringrift.admitted"  # noqa: S105 - a dictionary key, not a secret

#: Number of followers to write to before yielding to other tasks on the event loop.
_STREAMS_PER_YIELD = 64
#: Delay after a broadcast, as a multiple of its duration, so that other tasks on the event loop can run.
_PAUSE_FACTOR = 4
#: Maximum number of entries fetched in one read of the log.
_MAX_ENTRIES_PER_READ = 1000


class AsyncChangeNotifier:
    """Lets tasks of one event loop wait for a condition without polling."""

    def __init__(self) -> None:
        self._changed = asyncio.Event()

    def notify(self) -> None:
        changed, self._changed = self._changed, asyncio.Event()
        changed.set()

    async def wait_until(self, condition: Callable[[], bool], seconds: float) -> bool:
        """Wait until `condition` is true, and return False on timeout. Exceptions from `condition` propagate."""
        try:
            async with asyncio.timeout(max(0.0, seconds)):
                while not condition():
                    await self._changed.wait()
        except TimeoutError:
            return condition()
        return True


class BodyWriter(Protocol):
    """A non-blocking writer for the connection to one follower."""

    def write_body(self, body: bytes) -> None:
        """Write the next chunk of the response body."""

    @property
    def is_write_buffer_full(self) -> bool:
        """Whether the write buffer is full because the follower has not read the earlier data."""

    @property
    def closed(self) -> bool: ...


@dataclass(slots=True, eq=False)
class FollowerStream:
    """The replication stream to one follower, and the log position that it has reached."""

    writer: BodyWriter
    token_valid: Callable[[], bool]
    ends_at_s: float
    cluster: str
    index: int
    chain: bytes
    #: Set when the stream joins the broadcast group, and resolved when it leaves the group.
    released: asyncio.Future[None] | None = None


class LogBroadcaster:
    """Streams the Raft log of one replica to its followers.

    The first entry after an idle period is sent immediately. Later entries are collected for a batching delay and sent
    as one message. The delay is `delay_per_follower_s` per follower, up to a maximum of `max_batch_delay_s`.
    """

    def __init__(
        self,
        source: ReplicationSource,
        *,
        delay_per_follower_s: float,
        max_batch_delay_s: float,
        keepalive_interval_s: float,
        clock: Callable[[], float],
    ) -> None:
        self._source = source
        self._delay_per_follower_s = delay_per_follower_s
        self._max_batch_delay_s = max_batch_delay_s
        self._keepalive_interval_s = keepalive_interval_s
        self._clock = clock
        #: The broadcast group. Every member is at `_index`, or is about to receive the message that takes it there.
        self._broadcast_group: dict[FollowerStream, None] = {}
        self._index = 0
        self._chain = b""
        self._through = 0
        self._written_s = self._checked_s = clock()
        self._pause_s = 0.0
        self._writer: asyncio.Task[None] | None = None
        self._changes = AsyncChangeNotifier()
        #: Whether entries have been applied since the writer task last read the log.
        self._has_new_entries = False
        self._subscription_id: int | None = None
        self._closed = False

    def subscribe_to_entries(self) -> None:
        """Subscribe to newly applied entries. Called when a stream starts; only the first call has an effect."""
        if self._subscription_id is None and not self._closed:
            loop = asyncio.get_running_loop()
            self._subscription_id = self._source.subscribe(lambda: self._on_entries_applied(loop))

    def close(self) -> None:
        """Close all streams."""
        self._closed = True
        if self._subscription_id is not None:
            self._source.unsubscribe(self._subscription_id)
            self._subscription_id = None
        self._remove_all_streams()
        self._changes.notify()

    def _should_close_stream(self, stream: FollowerStream) -> bool:
        """Return whether a stream must end because it expired, its token is invalid, or either side has closed."""
        return self._closed or stream.writer.closed or self._clock() >= stream.ends_at_s or not stream.token_valid()

    # Catch-up mode: serving one follower individually

    def build_catch_up_message(self, stream: FollowerStream) -> tuple[bytes, bool]:
        """Return the next message for a follower in catch-up mode and whether it contains entries. Raises Problem."""
        status = self._source.status()
        if status.halted:
            raise Problem("halted", status.halted)
        if not _cluster_ids_match(stream.cluster, status.cluster_id):
            raise Problem(
                protocol.OTHER_CLUSTER, f"this node belongs to cluster {status.cluster_id}, not {stream.cluster}"
            )
        available = read_entries_after(self._source, stream.index, stream.chain)
        if self._broadcast_group:
            # Stop at the position of the broadcast group so that the follower can join the group.
            available = [entry for entry in available if entry.index <= self._index]
        entries, index, chain = self._select_entries_for_message(available, stream.index, stream.chain)
        stream.index, stream.chain = index, chain
        return self._encode_stream_message(status, entries, index, chain), bool(entries)

    async def serve_stream(self, stream: FollowerStream, first: bytes, send: Send) -> None:
        """Send the message `first` and all later messages until the stream ends. The caller completes the response."""
        try:
            message, should_send = first, True
            while True:
                if should_send:
                    await send(_build_asgi_body_event(message))
                # The empty write blocks until the follower has read most of the buffered data.
                await send(_build_asgi_body_event(b""))
                if self._should_close_stream(stream):
                    return
                message, should_send = self.build_catch_up_message(stream)
                if should_send:
                    continue
                if self._is_caught_up_with_broadcast(stream):
                    await self._join_broadcast_group(stream)
                    continue
                # The follower is ahead of this node or, briefly, of the broadcast group. If that persists, send a
                # keepalive.
                should_send = not await self._wait_for_change(stream)
                if should_send:
                    message, _ = self.build_catch_up_message(stream)
        except Problem as problem:
            log.info("event=stream_ended code=%s reason=%s", problem.code, problem)
        finally:
            self._broadcast_group.pop(stream, None)

    async def _wait_for_change(self, stream: FollowerStream) -> bool:
        """Wait until a new message may be available. Return False if the keepalive interval passes first."""
        initial_index = self._index
        if not self._broadcast_group:
            self._has_new_entries = False
        return await self._changes.wait_until(
            lambda: self._closed or self._index != initial_index or self._is_caught_up_with_broadcast(stream),
            self._keepalive_interval_s,
        )

    def _is_caught_up_with_broadcast(self, stream: FollowerStream) -> bool:
        if self._broadcast_group:
            return (stream.index, stream.chain) == (self._index, self._chain)
        return stream.index <= self._source.status().applied

    def _join_broadcast_group(self, stream: FollowerStream) -> asyncio.Future[None]:
        """Add a stream to the broadcast group, and return a future that resolves when the stream leaves the group."""
        if not self._broadcast_group:
            self._index, self._chain, self._through = stream.index, stream.chain, 0
            self._written_s = self._clock()
        released = stream.released = asyncio.get_running_loop().create_future()
        self._broadcast_group[stream] = None
        if self._writer is None or self._writer.done():
            self._writer = asyncio.create_task(self._run_broadcast_loop(), name="feed-writer")
            self._writer.add_done_callback(self._close_streams_if_writer_failed)
        return released

    # Broadcast group: serving all caught-up followers

    def _close_streams_if_writer_failed(self, writer: asyncio.Task[None]) -> None:
        """Close all streams if the writer task failed unexpectedly. The followers then reconnect."""
        failure = None if writer.cancelled() else writer.exception()
        if failure is not None:
            log.error("event=feed_writer_failed", exc_info=failure)
            self.close()

    def _on_entries_applied(self, loop: asyncio.AbstractEventLoop) -> None:
        """Signal that entries were applied. Called from the thread that applies them, which may outlive the loop."""
        if self._has_new_entries:
            return
        self._has_new_entries = True
        try:
            loop.call_soon_threadsafe(self._changes.notify)
        except RuntimeError:
            return  # The event loop is closed, so there are no tasks to notify.

    async def _run_broadcast_loop(self) -> None:
        while self._broadcast_group:
            await self._changes.wait_until(
                lambda: self._has_new_entries or self._closed,
                self._written_s + self._keepalive_interval_s - self._clock(),
            )
            if self._has_new_entries:
                await asyncio.sleep(max(0.0, self._written_s + self._pause_s - self._clock()))
            # Clear the flag before reading the log, so that entries applied later set it again.
            self._has_new_entries = False
            await self._remove_expired_streams()
            await self._broadcast_new_entries()
            self._changes.notify()

    async def _remove_expired_streams(self) -> None:
        """Remove expired or unauthorized streams from the broadcast group, at most once per keepalive interval."""
        now = self._clock()
        if now - self._checked_s < self._keepalive_interval_s:
            return
        self._checked_s = now
        for count, stream in enumerate(list(self._broadcast_group), 1):
            if stream in self._broadcast_group and self._should_close_stream(stream):
                self._remove_stream(stream)
            if count % _STREAMS_PER_YIELD == 0:
                await asyncio.sleep(0)

    async def _broadcast_new_entries(self) -> None:
        """Broadcast new entries, or an empty message if the keepalive interval has passed."""
        elapsed_s = 0.0
        has_more = True
        while has_more and self._broadcast_group:
            status = self._source.status()
            available = self._source.applied_entries_after(self._index, _MAX_ENTRIES_PER_READ)
            cluster = next(iter(self._broadcast_group)).cluster
            if available is None or status.halted or not _cluster_ids_match(cluster, status.cluster_id):
                # Return all streams to catch-up mode, where each is handled according to its own position.
                self._remove_all_streams()
                return
            entries, index, chain = self._select_entries_for_message(available, self._index, self._chain)
            has_more = len(entries) < len(available) or len(available) == _MAX_ENTRIES_PER_READ
            if (
                not entries
                and status.applied <= self._through
                and self._clock() < self._written_s + self._keepalive_interval_s
            ):
                break
            message = self._encode_stream_message(status, entries, index, chain)
            previous_index, self._index, self._chain, self._through = self._index, index, chain, status.applied
            self._written_s = self._clock()
            elapsed_s += await self._write_to_broadcast_group(message, previous_index)
        self._pause_s = max(
            min(len(self._broadcast_group) * self._delay_per_follower_s, self._max_batch_delay_s),
            # The elapsed time includes any time for which the process was frozen.
            min(_PAUSE_FACTOR * elapsed_s, self._keepalive_interval_s),
        )

    async def _write_to_broadcast_group(self, message: bytes, previous_index: int) -> float:
        """Write a message to the group members that are at the previous index, and return the seconds spent."""
        index, chain = self._index, self._chain
        elapsed_s, started_s = 0.0, self._clock()
        for count, stream in enumerate(list(self._broadcast_group), 1):
            writer = stream.writer
            if stream.index == previous_index and stream in self._broadcast_group:
                if writer.is_write_buffer_full or writer.closed:
                    self._remove_stream(stream)
                else:
                    writer.write_body(message)
                    stream.index, stream.chain = index, chain
            if count % _STREAMS_PER_YIELD == 0:
                elapsed_s += self._clock() - started_s
                await asyncio.sleep(0)
                started_s = self._clock()
        return elapsed_s + self._clock() - started_s

    def _remove_stream(self, stream: FollowerStream) -> None:
        del self._broadcast_group[stream]
        if stream.released is not None and not stream.released.done():
            stream.released.set_result(None)

    def _remove_all_streams(self) -> None:
        for stream in list(self._broadcast_group):
            self._remove_stream(stream)

    # Messages

    def _select_entries_for_message(
        self, entries: Sequence[AppliedEntry], index: int, chain: bytes
    ) -> tuple[Sequence[AppliedEntry], int, bytes]:
        """Return as many entries as fit in one message, followed by the log index and digest after them."""
        size = 0
        for count, entry in enumerate(entries):
            size += len(entry.entry)
            if count and size > protocol.TARGET_BATCH_BYTES:
                entries = entries[:count]
                break
        if not entries:
            return entries, index, chain
        return entries, entries[-1].index, entries[-1].chain

    def _encode_stream_message(
        self, status: ReplicaStatus, entries: Sequence[AppliedEntry], index: int, chain: bytes
    ) -> bytes:
        # `status` was read before the buffer, so the buffer contains every entry up to `status.applied`.
        complete = not self._source.applied_entries_after(index, 1)
        source_status = ReplicationSourceStatus(
            cluster_id=status.cluster_id,
            node_id=status.node_id,
            leader_id=status.leader_id,
            term=status.term,
            commit=status.commit,
            through=max(index, status.applied) if complete else index,
            voters=status.voters,
            contact_age_ms=status.contact_age_ms,
            clock_ms=int(self._clock() * 1000),
            index=index,
            chain=chain,
        )
        return protocol.encode_message(
            StreamBatch(source_status, [ReplicatedEntry(e.index, e.term, e.entry, e.chain) for e in entries])
        )


def read_entries_after(source: ReplicationSource, index: int, chain: bytes) -> Sequence[AppliedEntry]:
    """Return the entries after a log position, oldest first. Raises Problem if the follower needs a snapshot."""
    entries = source.applied_entries_after(index - 1, _MAX_ENTRIES_PER_READ) if index > 0 else None
    if entries and entries[0].index == index:
        if entries[0].chain != chain:
            raise Problem(
                protocol.OTHER_HISTORY, f"the state digest at entry {index} differs on this node; fetch a snapshot"
            )
        entries = entries[1:] or source.applied_entries_after(index, _MAX_ENTRIES_PER_READ)
    else:
        entries = source.applied_entries_after(index, _MAX_ENTRIES_PER_READ)
    if entries is None:
        raise Problem(
            protocol.ENTRIES_NOT_RETAINED,
            f"the log entries after index {index} are no longer retained; fetch a snapshot",
        )
    return entries


def _cluster_ids_match(cluster: str, local_cluster: str) -> bool:
    """Return whether two cluster IDs are compatible. An empty ID is not yet known and matches any ID."""
    return not cluster or not local_cluster or cluster == local_cluster


def _build_asgi_body_event(body: bytes) -> dict[str, Any]:
    return {"type": "http.response.body", "body": body, "more_body": True}

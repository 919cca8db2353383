"""The messages of the replication stream, and the interface that a replica implements to serve followers."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Annotated, Protocol

import msgspec
from msgspec import Meta, Struct

from ringrift_cluster.protocol.frames import FrameDecoder, encode_frame
from ringrift_cluster.raft.entry_buffer import AppliedEntry
from statemachine.entries import MAX_ENTRY_BYTES
from statemachine.replica import Consistency, ReadResult, ReplicaStatus
from statemachine.state import State


class SnapshotFileProtocol(Protocol):
    """A complete snapshot file."""

    @property
    def path(self) -> Path: ...


class ReplicationSource(Protocol):
    """A replica that followers can replicate from. It retains its most recently applied entries."""

    def status(self) -> ReplicaStatus: ...

    def applied_entries_after(self, index: int, limit: int = 1000) -> Sequence[AppliedEntry] | None:
        """Return applied entries after `index`, oldest first, or None if some of them are no longer retained.

        The result contains at least one entry if any exist.
        """
        ...

    async def snapshot_file(self, max_behind: int = 5_000) -> SnapshotFileProtocol:
        """Return a snapshot file that is at most `max_behind` entries old. Raises ReplicaError.

        The file remains available for the duration of a download.
        """
        ...

    async def read[T](
        self, query: Callable[[State], T], *, consistency: Consistency = Consistency.LOCAL
    ) -> ReadResult[T]:
        """Run a query on the cluster state at the given consistency level. Raises ReplicaError."""
        ...

    def subscribe(self, wake: Callable[[], None]) -> int:
        """Register `wake` to be called, from any thread, after entries are applied. Return a subscription ID."""
        ...

    def unsubscribe(self, ticket: int) -> None: ...


SNAPSHOT, ENTRIES = "/feed/snapshot", "/feed/entries"
MSGPACK = "application/msgpack"

#: Maximum stream duration that a follower may request.
MAX_STREAM_S = 3600.0
#: Maximum interval between messages on a stream.
KEEPALIVE_INTERVAL_S = 0.5
#: Target size of the entries in one message. A larger entry is sent in its own message.
TARGET_BATCH_BYTES = 64 * 1024
#: Maximum message size that a follower accepts.
MAX_MESSAGE_BYTES = 2 * (TARGET_BATCH_BYTES + MAX_ENTRY_BYTES)

#: Maximum snapshot size that a follower accepts.
MAX_SNAPSHOT_BYTES = 64 * 1024 * 1024 * 1024

#: HTTP 409 error codes. Each means that the follower cannot resume from its log position and must fetch a snapshot.
OTHER_CLUSTER, OTHER_HISTORY, ENTRIES_NOT_RETAINED = "other_cluster", "other_history", "fell_out"

Natural = Annotated[int, Meta(ge=0, le=2**62)]
Chain = Annotated[bytes, Meta(min_length=32, max_length=32)]


class ReplicatedEntry(Struct, frozen=True, array_like=True):
    """One Raft log entry and the 32-byte chained state digest after applying it."""

    index: Natural
    term: Natural
    entry: bytes
    chain: Chain


class ReplicationSourceStatus(Struct, frozen=True):
    """The status of the replication source immediately before it read the entries of a message.

    `index` is the last entry of the message, and `chain` is the state digest after that entry. After applying the
    message, the follower is up to date through the index `through`, which exceeds `index` if entries without commands
    follow. `clock_ms` is the source's monotonic clock, so the difference between two messages is the time between their
    reads.
    """

    cluster_id: str
    node_id: str
    leader_id: str | None
    term: Natural
    commit: Natural
    through: Natural
    voters: tuple[str, ...]
    contact_age_ms: Natural
    clock_ms: Natural
    index: Natural
    chain: Chain


class StreamBatch(Struct, frozen=True, array_like=True):
    """One message of the replication stream. A message without entries is a keepalive with the source's status."""

    source: ReplicationSourceStatus
    frames: list[ReplicatedEntry]


encode = msgspec.msgpack.Encoder().encode
decode_batch = msgspec.msgpack.Decoder(StreamBatch).decode


def encode_message(batch: StreamBatch) -> bytes:
    """Encode a stream message as a frame."""
    return encode_frame(encode(batch), MAX_MESSAGE_BYTES)


class MessageDecoder(FrameDecoder):
    """Splits the bytes of a replication stream into messages."""

    def __init__(self) -> None:
        super().__init__(MAX_MESSAGE_BYTES)

    def decode_batches(self, data: bytes) -> list[StreamBatch]:
        """Consume `data` and return the messages that it completes. Raises an exception listed in `UNDECODABLE`."""
        return [decode_batch(payload) for payload in self.feed(data)]

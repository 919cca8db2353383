"""Batches the heartbeats of all nodes into one command per second.

A voter collects the heartbeats of its agents and followers. A heartbeat is acknowledged only after it has been applied,
because the sender extends its job leases on acknowledgement. A heartbeat that waits too long for a leader is dropped,
and the sender tries another voter.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass, field

import msgspec
from msgspec.structs import asdict, replace

from statemachine.commands import decode_command, encode_command
from statemachine.commands.base import MAX_COMMAND_BYTES
from statemachine.commands.peers import RecordHeartbeats
from statemachine.errors import UNDECODABLE, Code, Done, Refused
from statemachine.replica import NoLeader, Replica, ReplicaError
from statemachine.types import Beat


def split_into_batches[T](
    items: Iterable[T], size_of: Callable[[T], int], max_items: int, max_bytes: int
) -> Iterator[list[T]]:
    """Split items into batches of at most `max_items` items and `max_bytes` bytes.

    An oversized item gets its own batch.
    """
    batch: list[T] = []
    free_bytes = max_bytes
    for item in items:
        size = size_of(item)
        if batch and (len(batch) >= max_items or size > free_bytes):
            yield batch
            batch, free_bytes = [], max_bytes
        batch.append(item)
        free_bytes -= size
    if batch:
        yield batch


#: Minimum interval between two heartbeat proposals.
PROPOSAL_INTERVAL_S = 1.0
#: A heartbeat is dropped if it cannot be proposed within this time.
STALE_S = 5.0
#: Maximum number of heartbeats and bytes per command. Heartbeats of busy nodes are large because they list many jobs.
MAX_BEATS = 1024
MAX_BYTES = MAX_COMMAND_BYTES // 2


@dataclass
class _PendingHeartbeat:
    beat: Beat
    received_at_s: float
    acknowledgements: list[asyncio.Future[int]] = field(default_factory=list)


class HeartbeatCollector:
    """Holds the newest pending heartbeat of each node. `record` adds heartbeats, and `run` proposes them."""

    def __init__(
        self,
        replica: Replica,
        *,
        every_s: float = PROPOSAL_INTERVAL_S,
        monotonic_s: Callable[[], float] = time.monotonic,
    ) -> None:
        self._replica = replica
        self._every_s = every_s
        self._now = monotonic_s
        self._waiting: dict[str, _PendingHeartbeat] = {}
        self._wake = asyncio.Event()

    async def record(self, beat: Beat) -> int:
        """Wait until the heartbeat has been applied, and return the index of its Raft log entry.

        Raise ReplicaError if the heartbeat cannot be proposed, or Refused if the state machine rejects it.
        """
        _validate_heartbeat(beat)
        future: asyncio.Future[int] = asyncio.get_running_loop().create_future()
        pending = self._waiting.get(beat.peer)
        if pending is not None and pending.beat.incarnation != beat.incarnation:
            message = f"a newer process of node {beat.peer!r} has replaced this one"
            _fail_pending_heartbeat(pending, Refused(Code.STALE_INCARNATION, message))
            pending = None
        if pending is None:
            self._waiting[beat.peer] = _PendingHeartbeat(beat, self._now(), [future])
        else:
            # Counts are cumulative, so the newer heartbeat replaces the older one. Omitted fields keep their old
            # values.
            sent_fields = {name: value for name, value in asdict(beat).items() if value is not None}
            sent_fields["progress"] = beat.progress or pending.beat.progress
            pending.beat = replace(pending.beat, **sent_fields)
            pending.acknowledgements.append(future)
        self._wake.set()
        return await future

    async def run(self) -> None:
        """Propose the pending heartbeats at most once per interval, until cancelled."""
        while True:
            await self._wake.wait()
            start_s = self._now()
            await self._flush_heartbeats()
            await asyncio.sleep(max(self._every_s - (self._now() - start_s), 0.0))

    async def _flush_heartbeats(self) -> None:
        self._wake.clear()
        waiting, self._waiting = self._waiting, {}
        fresh: list[_PendingHeartbeat] = []
        for pending in waiting.values():
            if self._now() - pending.received_at_s > STALE_S:
                message = f"no leader accepted the heartbeat of {pending.beat.peer!r} within {STALE_S:g} s"
                _fail_pending_heartbeat(pending, NoLeader(message))
            else:
                fresh.append(pending)
        for batch in split_into_batches(fresh, _measure_encoded_size, MAX_BEATS, MAX_BYTES):
            await self._propose_batch(batch)

    async def _propose_batch(self, batch: list[_PendingHeartbeat]) -> None:
        command = encode_command(RecordHeartbeats(tuple(pending.beat for pending in batch)))
        try:
            proposed = await self._replica.propose([command], timeout_s=STALE_S)
        except ReplicaError as error:
            for pending in batch:
                _fail_pending_heartbeat(pending, error)
            return
        result = proposed.results[0]
        rejections: dict[str, str] = result.value if isinstance(result, Done) else {}
        for pending in batch:
            code = rejections.get(pending.beat.peer)
            if not isinstance(result, Done):
                _fail_pending_heartbeat(pending, Refused(Code(result.code), result.detail))
            elif code is not None:
                message = f"the heartbeat of {pending.beat.peer!r} was rejected; the node must join the cluster again"
                _fail_pending_heartbeat(pending, Refused(Code(code), message))
            else:
                for future in pending.acknowledgements:
                    if not future.done():
                        future.set_result(proposed.index)


def _measure_encoded_size(pending: _PendingHeartbeat) -> int:
    return len(msgspec.msgpack.encode(pending.beat))


def _validate_heartbeat(beat: Beat) -> None:
    """Raise Refused if a heartbeat does not survive encoding and decoding.

    Heartbeats from this node's own agents bypass API validation, and one invalid heartbeat would fail the whole batch.
    """
    try:
        decode_command(encode_command(RecordHeartbeats((beat,))))
    except (*UNDECODABLE, OverflowError, UnicodeEncodeError) as error:
        raise Refused(Code.INVALID, f"cannot encode the heartbeat of {beat.peer!r} for the Raft log: {error}") from None


def _fail_pending_heartbeat(pending: _PendingHeartbeat, error: Exception) -> None:
    for future in pending.acknowledgements:
        if not future.done():
            future.set_exception(error)

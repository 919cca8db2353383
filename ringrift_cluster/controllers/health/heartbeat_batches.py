"""Batches the heartbeats of all nodes into one command a second.

A voter collects what its agents and followers send. A heartbeat is acknowledged only after it was applied, because the
sender extends its leases by it. One that waited too long for a leader is dropped, and the sender tries another voter.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass, field
from typing import TypeVar

import msgspec

from statemachine.commands import decode_command, encode_command
from statemachine.commands.base import MAX_COMMAND_BYTES
from statemachine.commands.peers import RecordHeartbeats
from statemachine.errors import UNDECODABLE, Code, Done, Refused
from statemachine.replica import NoLeader, Replica, ReplicaError
from statemachine.types import Beat

T = TypeVar("T")


def batches(items: Iterable[T], size_of: Callable[[T], int], most: int, most_bytes: int) -> Iterator[list[T]]:
    """Split items into batches of up to `most` items and `most_bytes`; a larger item goes alone."""
    batch: list[T] = []
    room = most_bytes
    for item in items:
        size = size_of(item)
        if batch and (len(batch) >= most or size > room):
            yield batch
            batch, room = [], most_bytes
        batch.append(item)
        room -= size
    if batch:
        yield batch


#: time between two proposals
EVERY_S = 1.0
#: a heartbeat that could not be proposed for this long is dropped
STALE_S = 5.0
#: heartbeats in one command, and their bytes, since those of busy nodes list many jobs
MAX_BEATS = 1024
MAX_BYTES = MAX_COMMAND_BYTES // 2


@dataclass
class _WaitingBeat:
    beat: Beat
    since_s: float
    answers: list[asyncio.Future[int]] = field(default_factory=list)


class HeartbeatCollector:
    """The newest pending heartbeat of each node: `record` adds one and waits, `run` proposes them."""

    def __init__(
        self, replica: Replica, *, every_s: float = EVERY_S, monotonic_s: Callable[[], float] = time.monotonic
    ) -> None:
        self._replica = replica
        self._every_s = every_s
        self._now = monotonic_s
        self._waiting: dict[str, _WaitingBeat] = {}
        self._wake = asyncio.Event()

    async def record(self, beat: Beat) -> int:
        """Wait until the heartbeat was applied; returns the index it was applied at.

        Raises ReplicaError when it could not be proposed, Refused when the state machine rejects it.
        """
        _check(beat)
        answer: asyncio.Future[int] = asyncio.get_running_loop().create_future()
        held = self._waiting.get(beat.peer)
        if held is None or held.beat.incarnation != beat.incarnation:
            if held is not None:
                _fail(held, Refused(Code.STALE_INCARNATION, f"a newer process of {beat.peer!r} reports here"))
            self._waiting[beat.peer] = _WaitingBeat(beat, self._now(), [answer])
        else:
            # Counts are cumulative, so the newer heartbeat replaces the older one; what it lacks is kept.
            newer = Beat(
                beat.peer,
                beat.incarnation,
                beat.facts or held.beat.facts,
                beat.progress or held.beat.progress,
                beat.load or held.beat.load,
                held.beat.programs if beat.programs is None else beat.programs,
                held.beat.idle_gpus if beat.idle_gpus is None else beat.idle_gpus,
            )
            held.beat = newer
            held.answers.append(answer)
        self._wake.set()
        return await answer

    async def run(self) -> None:
        """Propose what is pending, at most once a period, for ever."""
        while True:
            await self._wake.wait()
            began = self._now()
            await self._flush()
            await asyncio.sleep(max(self._every_s - (self._now() - began), 0.0))

    async def _flush(self) -> None:
        self._wake.clear()
        waiting, self._waiting = self._waiting, {}
        fresh: list[_WaitingBeat] = []
        for held in waiting.values():
            if self._now() - held.since_s > STALE_S:
                _fail(held, NoLeader(f"no leader took the heartbeat of {held.beat.peer!r} within {STALE_S:g} s"))
            else:
                fresh.append(held)
        for batch in batches(fresh, lambda held: len(msgspec.msgpack.encode(held.beat)), MAX_BEATS, MAX_BYTES):
            await self._propose(batch)

    async def _propose(self, batch: list[_WaitingBeat]) -> None:
        command = encode_command(RecordHeartbeats(tuple(held.beat for held in batch)))
        try:
            proposed = await self._replica.propose([command], timeout_s=STALE_S)
        except ReplicaError as error:
            for held in batch:
                _fail(held, error)
            return
        result = proposed.results[0]
        refused: dict[str, str] = result.value if isinstance(result, Done) else {}
        for held in batch:
            code = refused.get(held.beat.peer)
            if not isinstance(result, Done):
                _fail(held, Refused(Code(result.code), result.detail))
            elif code is not None:
                _fail(held, Refused(Code(code), f"the heartbeat of {held.beat.peer!r} was not taken: join again"))
            else:
                for answer in held.answers:
                    if not answer.done():
                        answer.set_result(proposed.index)


def _check(beat: Beat) -> None:
    """Refuse a heartbeat that cannot be encoded and decoded again. Raises Refused.

    Those of this node's own agents were not checked by the API, and a bad one would spoil the whole command.
    """
    try:
        decode_command(encode_command(RecordHeartbeats((beat,))))
    except (*UNDECODABLE, OverflowError, UnicodeEncodeError) as error:
        raise Refused(Code.INVALID, f"the heartbeat of {beat.peer!r} cannot enter the log: {error}") from None


def _fail(held: _WaitingBeat, error: Exception) -> None:
    for answer in held.answers:
        if not answer.done():
            answer.set_exception(error)

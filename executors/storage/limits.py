"""Transfer limits: per-node backoff, bandwidth and buffer memory."""

from __future__ import annotations

import asyncio
import math
import random
import time
from collections import Counter
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager

from executors.backoff import Backoff

#: A transfer reserves the bandwidth for at most this long at a time, so that concurrent transfers take turns.
TURN_S = 0.25
MIN_PIECE_BYTES = 4096
MAX_PIECE_BYTES = 1024 * 1024
#: The total size of the pieces that a node's concurrent uploads hold in memory.
UPLOAD_BUFFER_BYTES = 16 * MAX_PIECE_BYTES
#: This many uploads have a turn at once. Dozens that started together would overflow the queue of a voter's uplink, and
#: the lost packets would delay its Raft messages until the voters hold an election.
MAX_TURNS = 6
#: An upload then continues without its turn, so that slow and lost clients hold up nobody for long.
MAX_TURN_S = 5.0
#: An upload that waits for its turn sends `MIN_PIECE_BYTES` at this interval, so that its client does not time out.
WAITING_PIECE_INTERVAL_S = 2.0
#: Larger files can occupy a slow link for minutes, so they never get all of a node's transfer slots.
LARGE_FILE_BYTES = 16 * 1024 * 1024


def is_large_file(size_bytes: int) -> bool:
    return size_bytes > LARGE_FILE_BYTES


class PeerBackoff:
    """Tracks an increasing retry delay for each node, SSH host or object store that has failed."""

    def __init__(
        self,
        clock_s: Callable[[], float] = time.monotonic,
        rng: random.Random | None = None,
        backoff: Backoff = Backoff(first_s=1.0, max_s=60.0),
    ) -> None:
        self._backoff = backoff
        self._clock_s = clock_s
        self._rng = rng or random.Random()
        self._failures: Counter[str] = Counter()
        #: The time of the last failure, and the delay that follows it.
        self._delays_s: dict[str, tuple[float, float]] = {}

    def record_failure(self, name: str) -> None:
        self._failures[name] += 1
        self._delays_s[name] = self._clock_s(), self._backoff.compute_delay_s(self._failures[name], self._rng.random())

    def record_success(self, name: str) -> None:
        self._failures.pop(name, None)
        self._delays_s.pop(name, None)

    def has_failed(self, name: str) -> bool:
        """Return whether the last attempt failed, even if its delay has passed."""
        return name in self._failures

    def remaining_backoff_s(self, name: str, max_delay_s: float = math.inf) -> float:
        """Return the seconds until `name` may be contacted again, or 0 if it may be contacted now."""
        failed_at_s, delay_s = self._delays_s.get(name, (0.0, 0.0))
        return max(0.0, failed_at_s + min(delay_s, max_delay_s) - self._clock_s())

    def clear(self) -> None:
        """Clear all recorded failures, for example when an operator requests a retry."""
        self._failures.clear()
        self._delays_s.clear()


class RateLimiter:
    """Limits a node's total transfer bandwidth in one direction. A rate of 0 means no limit.

    Use an instance from a single event loop.
    """

    def __init__(
        self,
        bytes_per_s: float = 0.0,
        clock_s: Callable[[], float] = time.monotonic,
        sleep: Callable[[float], Awaitable[object]] = asyncio.sleep,
    ) -> None:
        self.bytes_per_s = bytes_per_s
        self._clock_s = clock_s
        self._sleep = sleep
        #: The time by which all bytes admitted so far will have been sent at the configured rate.
        self._next_free_s = 0.0

    def choose_piece_bytes(self, max_bytes: int) -> int:
        """Return how much to send at a time, so that a limited transfer never stands still for long."""
        if self.bytes_per_s <= 0:
            return max_bytes
        return min(max(int(self.bytes_per_s * TURN_S), MIN_PIECE_BYTES), max_bytes)

    async def wait_for_bandwidth(self, size_bytes: int) -> None:
        """Wait until another `size_bytes` can be transferred without exceeding the rate."""
        if self.bytes_per_s <= 0:
            return
        remaining_s = size_bytes / self.bytes_per_s
        while remaining_s > 0:
            turn_s = min(remaining_s, TURN_S)
            remaining_s -= turn_s
            now = self._clock_s()
            self._next_free_s = max(self._next_free_s, now) + turn_s
            await self._sleep(self._next_free_s - now)


class UploadLimiter:
    """Divides a node's memory and bandwidth among the files that it serves. Use an instance from a single event loop.

    No upload is refused, because a holder cannot know whether a client can reach another holder.
    """

    def __init__(self) -> None:
        #: Limits the combined bandwidth of all uploads.
        self.limiter = RateLimiter()
        #: The number of uploads in progress. A batch of small files counts as one.
        self.active_upload_count = 0
        self.active_batch_count = 0
        self.sent_bytes = 0
        self._turns = asyncio.Semaphore(MAX_TURNS)

    @contextmanager
    def queue_for_turn(self) -> Iterator[asyncio.Future[None]]:
        """Yield a future that completes when an upload may use its full speed. Uploads get their turns in order."""
        turn: asyncio.Future[None] = asyncio.get_running_loop().create_future()

        async def hold_turn() -> None:
            async with self._turns:
                turn.set_result(None)
                await asyncio.sleep(MAX_TURN_S)

        task = asyncio.create_task(hold_turn())
        try:
            yield turn
        finally:
            task.cancel()

    def choose_piece_bytes(self) -> int:
        """Return how much one upload sends at a time, so that no client waits long for its next piece."""
        share_bytes = self.limiter.choose_piece_bytes(UPLOAD_BUFFER_BYTES) // max(self.active_upload_count, 1)
        return min(max(share_bytes, MIN_PIECE_BYTES), MAX_PIECE_BYTES)

    @contextmanager
    def track_upload(self, *, is_batch: bool = False) -> Iterator[None]:
        self.active_upload_count += 1
        self.active_batch_count += is_batch
        try:
            yield
        finally:
            self.active_upload_count -= 1
            self.active_batch_count -= is_batch

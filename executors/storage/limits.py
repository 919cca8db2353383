"""Transfer limits: per-node backoff, bandwidth and concurrent uploads."""

from __future__ import annotations

import asyncio
import random
import time
from collections import Counter, deque
from collections.abc import Awaitable, Callable, Iterator, Mapping
from contextlib import ExitStack, contextmanager

from executors.backoff import Backoff
from statemachine.settings import Artifacts

#: Uploads of a file within this time window count towards the node's limit of `copies_per_holder`.
WINDOW_S = 600.0
#: The longest time that the cluster takes to learn that a node has fetched a file.
SETTLE_S = 15.0
#: The retry delay that is sent to a client whose download request was declined.
RETRY_S = 1
#: The number of files in the upload history above which old entries are dropped.
HISTORY_FILES = 10_000
#: A transfer reserves the bandwidth for at most this long at a time, so that concurrent transfers take turns.
TURN_S = 0.25
MIN_PIECE_BYTES = 4096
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
        self._until_s: dict[str, float] = {}

    def record_failure(self, name: str) -> None:
        self._failures[name] += 1
        self._until_s[name] = self._clock_s() + self._backoff.compute_delay_s(self._failures[name], self._rng.random())

    def record_success(self, name: str) -> None:
        self._failures.pop(name, None)
        self._until_s.pop(name, None)

    def has_failed(self, name: str) -> bool:
        """Return whether the last attempt failed, even if its delay has passed."""
        return name in self._failures

    def remaining_backoff_s(self, name: str) -> float:
        """Return the seconds until `name` may be contacted again, or 0 if it may be contacted now."""
        return max(0.0, self._until_s.get(name, 0.0) - self._clock_s())

    def clear(self) -> None:
        """Clear all recorded failures, for example when an operator requests a retry."""
        self._failures.clear()
        self._until_s.clear()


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


class RunningUpload:
    """One upload in progress."""

    __slots__ = ("sent_bytes",)

    def __init__(self) -> None:
        self.sent_bytes = 0


class UploadLimiter:
    """Limits a node's concurrent uploads, and how many times the node sends the same file.

    After a node has sent a file `copies_per_holder` times, clients must fetch it from the nodes that received it. With
    a limit of 3, a file reaches 50 nodes in 4 rounds. Use an instance from a single event loop.
    """

    def __init__(self, clock_s: Callable[[], float] = time.monotonic) -> None:
        #: Limits the combined bandwidth of all uploads.
        self.limiter = RateLimiter()
        self._clock_s = clock_s
        self._sending: Counter[str] = Counter()
        #: The (end time, bytes sent) of finished uploads, by digest.
        self._sent: dict[str, deque[tuple[float, int]]] = {}
        self._prune_above_files = HISTORY_FILES
        #: The number of uploads in progress. A batch of small files counts as one.
        self.active_upload_count = 0
        self.refused = 0
        self.sent_bytes = 0

    def can_start_batch(self, rules: Artifacts) -> bool:
        """Return whether the limit on concurrent uploads allows another batch."""
        allowed = self.active_upload_count < rules.uploads_per_holder
        self.refused += not allowed
        return allowed

    def can_start_upload(self, digest: str, size_bytes: int, others: int, rules: Artifacts, *, spread: bool) -> bool:
        """Return whether an upload may start. `others` is the number of other live nodes that store the file.

        If the client cannot try another node (`spread` is false), only the limit on concurrent uploads applies.
        """
        allowed = self.active_upload_count < rules.uploads_per_holder and not (
            spread and self.has_sent_enough_copies_of_file(digest, size_bytes, others, rules)
        )
        self.refused += not allowed
        return allowed

    def has_sent_enough_copies_of_file(self, digest: str, size_bytes: int, others: int, rules: Artifacts) -> bool:
        """Return whether this node has sent its share of a file's copies, and other nodes have or will soon have it."""
        now = self._clock_s()
        finished_uploads = self._sent.get(digest, deque())
        while finished_uploads and now - finished_uploads[0][0] > WINDOW_S:
            finished_uploads.popleft()
        pending_holders = self._sending[digest] + sum(
            now - finished_s <= SETTLE_S for finished_s, _ in finished_uploads
        )
        copies = self._sending[digest] + sum(size for _, size in finished_uploads) / max(size_bytes, 1)
        return bool(others or pending_holders) and copies > rules.copies_per_holder - 1

    @contextmanager
    def track_upload(self, digest: str) -> Iterator[RunningUpload]:
        """Track one upload for the duration of the block."""
        with self.occupy_upload_slot(), self._track_file(digest) as upload:
            yield upload

    @contextmanager
    def occupy_upload_slot(self) -> Iterator[None]:
        """Count the block towards the limit on concurrent uploads."""
        self.active_upload_count += 1
        try:
            yield
        finally:
            self.active_upload_count -= 1

    @contextmanager
    def track_batch(self, sizes: Mapping[str, int]) -> Iterator[None]:
        """Track the files of a batch, given as sizes by digest. They count as sent only if the block completes."""
        with ExitStack() as stack:
            uploads = {digest: stack.enter_context(self._track_file(digest)) for digest in sizes}
            yield
            for digest, upload in uploads.items():
                upload.sent_bytes = sizes[digest]

    @contextmanager
    def _track_file(self, digest: str) -> Iterator[RunningUpload]:
        upload = RunningUpload()
        self._sending[digest] += 1
        try:
            yield upload
        finally:
            self._sending[digest] -= 1
            self.sent_bytes += upload.sent_bytes
            if upload.sent_bytes:
                self._sent.setdefault(digest, deque(maxlen=1_000)).append((self._clock_s(), upload.sent_bytes))
            if not self._sending[digest]:
                del self._sending[digest]
            self._prune_upload_history()

    def _prune_upload_history(self) -> None:
        """Drop the history of files that have not been uploaded recently, once the history is large."""
        if len(self._sent) > self._prune_above_files:
            cutoff_s = self._clock_s() - WINDOW_S
            self._sent = {
                digest: uploads for digest, uploads in self._sent.items() if uploads and uploads[-1][0] > cutoff_s
            }
            # If most entries are recent, a fixed threshold would scan them all again after every upload.
            self._prune_above_files = max(HISTORY_FILES, 2 * len(self._sent))

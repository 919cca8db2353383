"""Decides what the sender of a chunked upload does next. Nodes and clients share these rules, and do their own I/O.

    response to a chunk               next step
    progress                          continue at the offset that the receiver reports
    none, a wrong offset, or "busy"   pause, ask for the progress, and continue from there
    a wrong digest                    start again once, because the receiver's partial file may have been corrupt
    any other error                   give up

Failures are unlimited as long as the upload advances between them.
"""

from __future__ import annotations

from collections.abc import Callable
from http import HTTPStatus

from msgspec import Struct

from executors.backoff import Backoff

#: Stands for the HTTP status of a request whose connection broke.
NO_RESPONSE = 0
#: The error code for a complete upload with the wrong content. The receiver has then deleted its partial file.
DIGEST_MISMATCH = "digest_mismatch"
#: A sender gives up only after this many failed requests without progress.
MAX_STALLED_ATTEMPTS = 4
BACKOFF = Backoff(0.05, 2.0)
_TRANSIENT_STATUSES = frozenset(
    {
        NO_RESPONSE,
        HTTPStatus.REQUEST_TIMEOUT,
        HTTPStatus.TOO_MANY_REQUESTS,
        HTTPStatus.BAD_GATEWAY,
        HTTPStatus.SERVICE_UNAVAILABLE,
        HTTPStatus.GATEWAY_TIMEOUT,
    }
)


class UploadProgress(Struct, frozen=True):
    """How much of a file the receiver has."""

    received_bytes: int
    stored: bool
    fetched_bytes: int = 0
    will_fetch: bool = False


class Chunk(Struct, frozen=True):
    """The byte range of one request. An empty chunk asks the receiver to verify and register the file."""

    start: int
    end: int
    content_range: str


class UploadCursor:
    """The position of one upload, and its remaining attempts."""

    def __init__(self, size_bytes: int, chunk_bytes: int, clock: Callable[[], float], retry_s: float = 0.0) -> None:
        """`retry_s` is the minimum time for which an upload without progress is retried."""
        self._size_bytes = size_bytes
        self._chunk_bytes = chunk_bytes
        self._clock = clock
        self._retry_s = retry_s
        self._offset = 0
        #: By receiver. Only a new maximum is progress, so a receiver that keeps losing its file cannot cause a loop.
        self._highest_offsets: dict[str, int] = {}
        self._stalled_attempts = 0
        self._stalled_since_s: float | None = None
        self._has_restarted = False
        #: Whether a failed request may have registered the file.
        self.may_have_completed = False

    def plan_next_chunk(self) -> Chunk:
        start = self._offset
        if start >= self._size_bytes:
            # A partial file that is too long fails the verification, which makes the receiver delete it.
            return Chunk(start, start, f"bytes */{start}")
        end = min(start + self._chunk_bytes, self._size_bytes)
        return Chunk(start, end, f"bytes {start}-{end - 1}/{self._size_bytes}")

    def record_progress(self, receiver: str, progress: UploadProgress) -> None:
        self._offset = self._size_bytes if progress.stored else progress.received_bytes
        if self._offset > self._highest_offsets.get(receiver, 0):
            self._highest_offsets[receiver] = self._offset
            self._reset_attempts()

    def record_accepted_chunk(self, receiver: str, chunk: Chunk, progress: UploadProgress) -> bool:
        """Record the response to a chunk that did not complete the upload. Return False if the sender must give up."""
        self.record_progress(receiver, progress)
        return self._offset > chunk.start

    def record_failure(self, status: int, code: str) -> float | None:
        """Return the pause after which the sender asks for the progress, or None if the sender must give up."""
        if code == DIGEST_MISMATCH and not self._has_restarted:
            self._has_restarted = True
            self._highest_offsets.clear()
            self._reset_attempts()
            return 0.0
        if status in _TRANSIENT_STATUSES:
            self.may_have_completed = True
        elif code != "out_of_step":
            return None
        self._stalled_attempts += 1
        if self._stalled_since_s is None:
            self._stalled_since_s = self._clock()
        if self._stalled_attempts >= MAX_STALLED_ATTEMPTS and self._measure_stall_s() >= self._retry_s:
            return None
        return BACKOFF.compute_delay_s(self._stalled_attempts)

    def should_keep_receiver(self) -> bool:
        """Return whether to try the same receiver after a failure. Any other receiver needs the file from its start."""
        return self._offset >= self._chunk_bytes and self._measure_stall_s() <= self._retry_s / 2

    def _measure_stall_s(self) -> float:
        return 0.0 if self._stalled_since_s is None else self._clock() - self._stalled_since_s

    def _reset_attempts(self) -> None:
        self._stalled_attempts = 0
        self._stalled_since_s = None

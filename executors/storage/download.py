"""Resumable, digest-verified download of a single file from any kind of source."""

from __future__ import annotations

import asyncio
import logging
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AbstractAsyncContextManager
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import Any

import httpx

from executors.storage.disk_errors import is_out_of_space_error
from executors.storage.durable_files import sha256_of
from executors.storage.errors import BlobError, FileTooLarge, WrongDigest
from executors.storage.limits import RateLimiter
from executors.storage.reservations import Reservation
from executors.storage.writers import HashingFileWriter

log = logging.getLogger(__name__)

#: Number of bytes buffered before a worker thread writes and hashes them. The download continues during the write.
WRITE_BYTES = 2 * 1024 * 1024
#: A slow transfer is written at this interval, because other nodes judge its progress by its partial file.
WRITE_INTERVAL_S = 1.0

#: The file offset at which a byte stream starts, and the stream itself.
OffsetStream = tuple[int, AsyncIterator[bytes]]
#: Opens a byte stream at the given file offset. A source may start at offset 0 instead.
Source = Callable[[int], AbstractAsyncContextManager[OffsetStream]]
#: Runs a blocking call in a worker thread, like `asyncio.to_thread`.
ThreadRunner = Callable[..., Awaitable[Any]]


class TransferInterrupted(BlobError):  # noqa: N818
    """A transfer was interrupted. It is resumed from the same source as long as each attempt makes progress."""


@dataclass
class Download:
    """A download in progress, from one source or from several in turn. Only one task may use it at a time.

    Unless the content was wrong or the disk is full, the partial file stays at `path` after an error, and the next
    source resumes it.
    """

    path: Path
    #: The expected size, above which data is rejected. If 0, the size is unknown and an old partial file is not
    #: resumed.
    size_bytes: int
    run: ThreadRunner
    limiter: RateLimiter = field(default_factory=RateLimiter)
    #: The disk space of the download, which is confirmed before each write.
    reservation: Reservation | None = None
    #: The current size of the partial file.
    arrived_bytes: int = 0
    #: The total number of bytes received, including failed attempts.
    received_bytes: int = 0

    async def fetch(self, digest: str, source: Source) -> None:
        """Download the missing bytes until the file at `path` matches `digest`.

        Raises WrongDigest or FileTooLarge after deleting the partial file. OSError and errors from the source
        propagate.
        """
        from_scratch = False
        while not from_scratch:
            # If a resumed file has the wrong digest, an earlier source may be at fault, so retry once from the start.
            from_scratch = not self.path.exists()
            try:
                actual_digest = await self.download_remaining_bytes(source)
            except FileTooLarge:
                await self.discard()
                raise
            if actual_digest == digest:
                return
            await self.discard()
        raise WrongDigest(f"the downloaded file has the wrong digest ({actual_digest[:12]}...)")

    async def download_remaining_bytes(self, source: Source) -> str:
        """Download the missing bytes and return the file's digest. Raises the errors of `fetch`, except WrongDigest."""
        offset = self.path.stat().st_size if self.path.exists() else 0
        if offset and offset == self.size_bytes:
            return str(await self.run(sha256_of, self.path))
        if offset > self.size_bytes:
            offset = 0
        file: HashingFileWriter | None = None
        try:
            while True:
                try:
                    async with source(offset) as (start_offset, chunks):
                        file = file or await self.run(HashingFileWriter, self.path, self.size_bytes)
                        await self.run(file.resume_writing_at_offset, start_offset)
                        await write_stream_chunks(
                            chunks, partial(self._write_chunk_and_count_bytes, file), self.run, self.limiter
                        )
                    return file.digest()
                except TransferInterrupted as error:
                    if file is None or file.size_bytes <= offset:
                        raise
                    offset = file.size_bytes
                    log.info("event=download_resumes file=%s bytes=%d error=%s", self.path.name, offset, error)
        except OSError as error:
            if is_out_of_space_error(error):
                await self.discard()
            raise
        finally:
            if file is not None:
                await self.run(file.close)

    def _write_chunk_and_count_bytes(self, file: HashingFileWriter, data: bytearray) -> None:
        if self.reservation is not None:
            # Bytes beyond a known size are the source's fault, which `write` reports.
            self.reservation.grow(self.size_bytes or file.size_bytes + len(data))
        file.write(data)
        self.arrived_bytes = file.size_bytes
        self.received_bytes += len(data)

    async def discard(self) -> None:
        """Delete the partial file."""
        await self.run(self.path.unlink, missing_ok=True)


async def write_stream_chunks(
    chunks: AsyncIterator[bytes],
    write: Callable[[bytearray], None],
    run: ThreadRunner,
    limiter: RateLimiter = RateLimiter(),
    clock_s: Callable[[], float] = time.monotonic,
) -> None:
    """Write chunks in a worker thread while more arrive. If the stream fails, the received bytes are still written."""
    buffer = bytearray()
    written_at_s = clock_s()
    pending_write: asyncio.Future[None] | None = None
    try:
        async for chunk in chunks:
            buffer += chunk
            if len(buffer) >= limiter.choose_piece_bytes(WRITE_BYTES) or clock_s() - written_at_s >= WRITE_INTERVAL_S:
                await limiter.wait_for_bandwidth(len(buffer))
                if pending_write is not None:
                    # A thread cannot be cancelled, and its write must finish before the file is opened again.
                    await asyncio.shield(pending_write)
                pending_write = asyncio.ensure_future(run(write, buffer))
                buffer = bytearray()
                written_at_s = clock_s()
        await limiter.wait_for_bandwidth(len(buffer))
    finally:
        if pending_write is not None:
            await pending_write
        if buffer:
            await run(write, buffer)


def build_resume_headers(offset: int) -> dict[str, str]:
    """Return the HTTP headers that request a file uncompressed, starting at the given byte offset."""
    return {"accept-encoding": "identity"} | ({"range": f"bytes={offset}-"} if offset else {})


def get_response_offset_and_stream(response: httpx.Response, offset: int) -> OffsetStream:
    """Return the start offset and byte stream of a successful response to `build_resume_headers`. Raises BlobError."""
    if response.status_code != httpx.codes.PARTIAL_CONTENT:
        offset = 0
    elif not response.headers.get("content-range", "").startswith(f"bytes {offset}-"):
        raise BlobError("the response contains a different byte range than was requested")
    return offset, response.aiter_raw()

"""The sending and receiving sides of chunked file uploads between nodes.

A node normally fetches the files that it needs. A node that cannot accept connections uploads its files instead.
"""

from __future__ import annotations

import asyncio
import contextlib
import hashlib
import time
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable
from dataclasses import dataclass
from enum import Enum, auto
from pathlib import Path

import httpx
import msgspec

from executors.pacing import PollTimer
from executors.storage.active_uploads import ActiveUpload
from executors.storage.download import write_stream_chunks
from executors.storage.durable_files import sha256_of
from executors.storage.errors import BlobError, FileTooLarge, WrongDigest
from executors.storage.fetch import ArtifactDownloader
from executors.storage.paced_writes import open_paced
from executors.storage.reservations import Reservation, measure_partial_file
from executors.storage.store import BlobStore
from executors.storage.upload_protocol import NO_RESPONSE, Chunk, UploadCursor, UploadProgress
from executors.types import TARGET_HEADER
from statemachine.artifacts.replication import PlannedCopy
from statemachine.errors import UNDECODABLE

#: The number of bytes per request, which is the most that must be resent if a proxied connection breaks.
CHUNK_BYTES = 8 * 1024 * 1024
#: The number of bytes of a request that are in memory at a time.
READ_BYTES = 1024 * 1024
#: The write timeout applies to each piece of this size, and each piece counts as progress.
SEND_BYTES = 64 * 1024
#: A request that has delivered nothing for this long gives way to a new request for the same partial file.
SILENT_REQUEST_S = 5.0
#: A partial file that has not grown for this long loses its reserved space, and no longer counts towards the limit on
#: concurrent uploads.
ABANDONED_S = 120.0
#: A node does not start to fetch a file whose upload to it has made progress within this time.
ACTIVE_UPLOAD_S = 30.0
#: A sender stops waiting for its target's own download if that has not grown for this long.
STALLED_FETCH_S = 10.0
#: The interval at which a sender asks whether its target's own download has ended.
FETCH_POLL_S = 0.25


class UploadFailed(BlobError):  # noqa: N818
    """The file could not be uploaded. The message includes the target node's response."""


class TargetHasNoRoom(UploadFailed):
    """The target refused the file because of its quota or its free disk space."""


class UploadOutcome(Enum):
    """How an upload ended."""

    SENT = auto()
    #: The target already had the file, or finished fetching it while the upload waited.
    PRESENT = auto()
    #: The target is fetching the file, or is about to.
    LEFT_TO_TARGET = auto()


class Uploader:
    """Uploads files to other nodes. Use an instance from a single event loop."""

    def __init__(
        self, transfers: ArtifactDownloader, before_chunk: Callable[[PlannedCopy], Awaitable[None]] | None = None
    ) -> None:
        """Create the uploader. `before_chunk` can pause an upload between two requests."""
        self._transfers = transfers
        self._before_chunk = before_chunk

    async def send(
        self,
        path: Path,
        copy: PlannedCopy,
        *,
        staged: bool = False,
        wait_for_fetch: bool = True,
        leave_to_target: bool = False,
        is_new: bool = False,
    ) -> UploadOutcome:
        """Upload the part of a file that the target is missing, and wait until the target has verified and stored it.

        `staged` means that the cluster will list the file only later. With `wait_for_fetch`, the upload pauses while
        the target's own download of the file is ahead. With `leave_to_target`, nothing is sent to a target that will
        fetch the file itself. `is_new` means that the target has no part of the file, and checks `TARGET_HEADER` in
        each chunk, so a small file needs only one request. Raises UploadFailed and OSError.
        """
        url = f"{copy.address.rstrip('/')}/artifacts/{copy.digest}"
        try:
            with self._transfers.active_uploads.track_upload(copy.digest, copy.target) as upload:
                async with self._transfers.node_watch.abort_if_lost(copy.target):
                    if is_new and copy.size_bytes <= CHUNK_BYTES:
                        progress = UploadProgress(0, False)
                    else:
                        progress = await self._read_progress(url, copy.target)
                    if leave_to_target and progress.will_fetch:
                        return UploadOutcome.LEFT_TO_TARGET
                    query = "?staged=true" if staged else ""
                    outcome = await self._send_chunks(path, url, copy, upload, query, wait_for_fetch, progress)
        except (httpx.HTTPError, httpx.InvalidURL) as error:
            message = f"{copy.target} at {copy.address}: {str(error) or type(error).__name__}"
            self._record_failure(copy.target, message)
            raise UploadFailed(message) from error
        except TargetHasNoRoom as error:
            self._transfers.room_refusals.record_refusal(copy.target, copy.size_bytes)
            self._transfers.upload_failures.record_failure(
                copy.target, str(error), self._transfers.clock_s(), copy.size_bytes
            )
            raise
        except UploadFailed as error:
            self._record_failure(copy.target, str(error))
            raise
        self._transfers.room_refusals.record_success(copy.target, copy.size_bytes)
        self._transfers.backoff.record_success(copy.target)
        self._transfers.upload_failures.record_success(copy.target, copy.size_bytes)
        return outcome

    def _record_failure(self, target: str, message: str) -> None:
        self._transfers.backoff.record_failure(target)
        if not self._transfers.node_watch.is_either_node_lost(target):
            self._transfers.upload_failures.record_failure(target, message, self._transfers.clock_s())

    async def _send_chunks(
        self,
        path: Path,
        url: str,
        copy: PlannedCopy,
        upload: ActiveUpload,
        query: str,
        wait_for_fetch: bool,
        progress: UploadProgress,
    ) -> UploadOutcome:
        if progress.stored:
            return UploadOutcome.PRESENT
        cursor = UploadCursor(copy.size_bytes, CHUNK_BYTES, self._transfers.clock_s)
        while True:
            timer = PollTimer(FETCH_POLL_S)
            while wait_for_fetch and progress.fetched_bytes > progress.received_bytes:
                upload.done_bytes = progress.fetched_bytes
                await asyncio.sleep(timer.compute_pause_s())  # The target does not announce the end of its download.
                progress = await self._read_progress(url, copy.target)
                if progress.stored:
                    return UploadOutcome.PRESENT
            if self._before_chunk is not None:
                await self._before_chunk(copy)
            cursor.record_progress(copy.target, progress)
            chunk = cursor.plan_next_chunk()
            response = await self._put_chunk_or_pause(path, url + query, chunk, upload, cursor)
            if response is None:
                progress = await self._read_progress(url, copy.target)
                continue
            progress = self._decode_upload_progress(response, url)
            if progress.stored:
                return UploadOutcome.SENT
            if not cursor.record_accepted_chunk(copy.target, chunk, progress):
                raise UploadFailed(f"upload of {copy.digest} to {copy.target} stalled at byte {chunk.start}")

    async def _put_chunk_or_pause(
        self, path: Path, url: str, chunk: Chunk, upload: ActiveUpload, cursor: UploadCursor
    ) -> httpx.Response | None:
        """Return the response to a chunk, or None after a failure from which the upload can resume.

        A timeout is raised at once, so that the caller can choose another target.
        """
        try:
            response = await self._put_chunk(path, url, chunk, upload)
        except httpx.NetworkError, httpx.RemoteProtocolError:
            pause_s = cursor.record_failure(NO_RESPONSE, "")
            if pause_s is None:
                raise
        else:
            if response.is_success:
                return response
            pause_s = cursor.record_failure(response.status_code, _extract_error_field(response, "code"))
            if pause_s is None:
                return response
        await asyncio.sleep(pause_s)
        return None

    async def _read_progress(self, url: str, target: str) -> UploadProgress:
        response = await self._transfers.http.get(f"{url}/upload", headers={TARGET_HEADER: target})
        return self._decode_upload_progress(response, url)

    async def _put_chunk(self, path: Path, url: str, chunk: Chunk, upload: ActiveUpload) -> httpx.Response:
        headers = {
            "Content-Range": chunk.content_range,
            "Content-Length": str(chunk.end - chunk.start),
            TARGET_HEADER: upload.target,
        }
        # httpx keeps each request in a reference cycle, so a body of bytes would stay in memory until a full garbage
        # collection.
        async with contextlib.aclosing(self._read_range(path, chunk.start, chunk.end, upload)) as body:
            return await self._transfers.http.put(url, content=body, headers=headers)

    def _decode_upload_progress(self, response: httpx.Response, url: str) -> UploadProgress:
        if response.status_code not in (200, 201, 202):
            has_no_room = response.status_code == httpx.codes.INSUFFICIENT_STORAGE
            error_type = TargetHasNoRoom if has_no_room else UploadFailed
            raise error_type(
                f"{response.request.method} {url} returned HTTP {response.status_code}: "
                f"{_extract_error_field(response, 'detail')}"
            )
        if response.status_code == 201:
            return UploadProgress(0, True)
        try:
            return msgspec.json.decode(response.content, type=UploadProgress)
        except UNDECODABLE as error:
            raise UploadFailed(f"{url} returned HTTP {response.status_code} with an invalid body: {error}") from error

    async def _read_range(self, path: Path, start: int, end: int, upload: ActiveUpload) -> AsyncGenerator[bytes]:
        limiter = self._transfers.limiter
        piece_bytes = limiter.choose_piece_bytes(READ_BYTES)

        def read(offset: int) -> bytes:
            with path.open("rb") as file:
                file.seek(offset)
                return file.read(min(piece_bytes, end - offset))

        while start < end:
            data = await self._transfers.blobs.run_in_thread(read, start)
            if not data:
                raise UploadFailed(f"{path} is truncated: it ends before byte {start}")
            await limiter.wait_for_bandwidth(len(data))
            for offset in range(0, len(data), SEND_BYTES):
                piece = data[offset : offset + SEND_BYTES]
                start += len(piece)
                upload.done_bytes = start
                self._transfers.node_watch.record_chunk(upload.target)
                yield piece


def _extract_error_field(response: httpx.Response, name: str) -> str:
    try:
        return str(msgspec.json.decode(response.content).get(name, ""))[:300]
    except (*UNDECODABLE, AttributeError):
        return response.text[:100]


def measure_incoming_uploads(blobs: BlobStore, digest: str, within_s: float) -> dict[Path, int]:
    """Return the sizes of the partial uploads of a file, or of all for `*`, that have grown recently. Blocks."""
    sizes = {}
    for path in blobs.partial.glob(f"push-{digest}-*"):
        with contextlib.suppress(FileNotFoundError):
            status = path.stat()
            if time.time() - status.st_mtime < within_s:
                sizes[path] = status.st_size
    return sizes


class QuotaExceeded(BlobError):  # noqa: N818
    """The file does not fit into the store's quota."""


class WrongUploadOffset(BlobError):  # noqa: N818
    """A chunk starts after the end of the partial file."""

    def __init__(self, received_bytes: int) -> None:
        super().__init__(f"wrong chunk offset; the next chunk must start at byte {received_bytes}")
        self.received_bytes = received_bytes


class UploadBusy(BlobError):  # noqa: N818
    """This sender is already uploading the same file, or too many uploads are in progress."""


@dataclass
class _ChunkRequest:
    """A request that is writing to a partial file."""

    #: Set while the request waits for its sender.
    _timeout: asyncio.Timeout | None = None
    _waiting_since_s: float = 0.0

    async def read_body(self, body: AsyncIterator[bytes], skip_bytes: int) -> AsyncIterator[bytes]:
        """Yield the body without its first `skip_bytes`. Raises UploadBusy after `abort_if_silent`."""
        while True:
            self._waiting_since_s = time.monotonic()
            try:
                async with asyncio.timeout(None) as self._timeout:
                    data = await anext(body, None)
            except TimeoutError:
                raise UploadBusy("a newer request has taken over the upload of this file; retry later") from None
            finally:
                self._timeout = None
            if data is None:
                return
            yield data[skip_bytes:]
            skip_bytes = max(skip_bytes - len(data), 0)

    def abort_if_silent(self) -> None:
        """End a request whose connection seems to be half-open. Its sender could otherwise not resume."""
        is_silent = time.monotonic() - self._waiting_since_s >= SILENT_REQUEST_S
        if is_silent and self._timeout is not None and not self._timeout.expired():
            self._timeout.reschedule(0)


class UploadReceiver:
    """Receives uploads, keeping a separate partial file per sender. Use an instance from a single event loop."""

    def __init__(self, blobs: BlobStore, max_uploads: int = 256) -> None:
        self._blobs = blobs
        #: The maximum number of concurrent uploads. A single voter receives the outputs of every worker's slots.
        self._max_uploads = max_uploads
        self._writing: dict[Path, _ChunkRequest] = {}

    def count_received_bytes(self, digest: str, sender: str) -> int:
        """Return how many bytes of a file have been received from this sender. Blocks on disk I/O."""
        return measure_partial_file(self._get_partial_upload_path(digest, sender))

    def count_fetched_bytes(self, digest: str) -> int:
        """Return the progress of this node's own download of a file, or 0 unless it is advancing. Blocks."""
        lock = self._blobs.fetching.get(digest)
        if lock is None or not lock.locked():
            return 0
        try:
            status = self._blobs.get_fetch_path(digest).stat()
        except FileNotFoundError:
            return 0
        return status.st_size if time.time() - status.st_mtime < STALLED_FETCH_S else 0

    def check_quota(self, size_bytes: int, partial: Path | None = None) -> None:
        """Raise QuotaExceeded if another `size_bytes` of a partial file would not fit within the store's quota."""
        blobs = self._blobs
        if not blobs.fits_within_quota(size_bytes, partial):
            raise QuotaExceeded(
                f"storing {size_bytes} more bytes would exceed the store's quota of {blobs.quota_bytes} bytes"
            )

    async def receive_chunk(
        self, digest: str, sender: str, start: int, size_bytes: int, body: AsyncIterator[bytes]
    ) -> tuple[int, bool]:
        """Append one chunk. Return the bytes received so far, and whether the file is now verified and stored.

        If the connection breaks, the bytes received until then are kept. Bytes that have already been received are
        skipped, so a sender may repeat a chunk or the whole upload. Raises WrongUploadOffset, UploadBusy,
        QuotaExceeded, NoRoom, FileTooLarge, WrongDigest and OSError.
        """
        path = self._get_partial_upload_path(digest, sender)
        active_uploads = set(self._writing).union(
            await self._blobs.run_in_thread(measure_incoming_uploads, self._blobs, "*", ABANDONED_S)
        )
        if path in self._writing:
            self._writing[path].abort_if_silent()
        if path in self._writing or len(active_uploads - {path}) >= self._max_uploads:
            raise UploadBusy("this file is already being uploaded, or too many uploads are in progress; retry later")
        request = self._writing[path] = _ChunkRequest()
        try:
            async with self._blobs.reserve_space(path, size_bytes) as reservation:
                received_bytes = await self._blobs.run_in_thread(self.count_received_bytes, digest, sender)
                if start > received_bytes:
                    raise WrongUploadOffset(received_bytes)
                self.check_quota(size_bytes - received_bytes, path)
                reservation.keep_s = ABANDONED_S
                new_bytes = request.read_body(body, skip_bytes=received_bytes - start)
                received_bytes = await self._append_chunk(reservation, size_bytes, new_bytes)
                if received_bytes < size_bytes:
                    return received_bytes, False
                reservation.keep_s = 0.0
                await self._blobs.run_in_thread(self._verify_digest_and_store_file, path, digest)
                return received_bytes, True
        finally:
            del self._writing[path]

    async def _append_chunk(self, reservation: Reservation, size_bytes: int, body: AsyncIterator[bytes]) -> int:
        path = reservation.path

        def write(data: bytearray) -> None:
            if file.tell() + len(data) > size_bytes:
                raise FileTooLarge(f"the upload exceeds its declared size of {size_bytes} bytes")
            reservation.grow(size_bytes)
            file.write(data)

        file = await self._blobs.run_in_thread(open_paced, path, "ab")
        try:
            await write_stream_chunks(body, write, self._blobs.run_in_thread)
        finally:
            await self._blobs.run_in_thread(file.close)
        return path.stat().st_size

    def _verify_digest_and_store_file(self, path: Path, digest: str) -> None:
        actual = sha256_of(path)
        if actual != digest:
            path.unlink(missing_ok=True)
            raise WrongDigest(f"digest mismatch: expected {digest}, got {actual}; send the file again")
        self._blobs.add_verified_file(path, digest)

    def _get_partial_upload_path(self, digest: str, sender: str) -> Path:
        self._blobs.path_for_digest(digest)  # Raises ValueError if the digest is invalid.
        # Use one file per sender, so that a sender cannot corrupt another sender's upload.
        tag = hashlib.blake2b(sender.encode(), digest_size=6).hexdigest()
        return self._blobs.partial / f"push-{digest}-{tag}"

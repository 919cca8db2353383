"""Downloads and verifies artifacts from their holders, which are the nodes that store a copy.

order      voters and storage nodes come first; each node shuffles equal holders, which spreads the load
lost       unreliable holders are tried last, and are left as soon as they are silent
busy       a holder that cannot send the file yet returns a retry delay, which is neither a failure nor progress
resume     bytes received before a holder failed are kept, and the next holder sends the rest
verify     bytes are hashed as they are written, and a file gets its final name only if its digest matches
fallback   if no node delivers a file, it is read from the object store, directly or through a node with access
"""

from __future__ import annotations

import asyncio
import contextlib
import hashlib
import logging
import math
import random
import time
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Iterable, Sequence
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import Protocol

import httpx

from executors.backoff import Backoff, parse_retry_after_s
from executors.storage.active_uploads import ActiveUploads
from executors.storage.bucket_contents import BucketContents
from executors.storage.download import (
    Download,
    OffsetStream,
    Source,
    build_resume_headers,
    get_response_offset_and_stream,
)
from executors.storage.errors import BlobError, FileTooLarge, WrongDigest
from executors.storage.limits import PeerBackoff, RateLimiter, is_large_file
from executors.storage.metadata import ArtifactMetadata, OrphanedCopy
from executors.storage.node_watch import NodeWatch
from executors.storage.reservations import Reservation, measure_partial_file
from executors.storage.store import BlobStore
from executors.storage.upload_failures import RoomRefusals, UploadFailures
from executors.storage.waiting_jobs import TransferPosition
from executors.types import FETCHED_BYTES_HEADER, TARGET_HEADER
from statemachine.queries import ResolvedInput

log = logging.getLogger(__name__)
#: The name and address of a node that stores a file.
Holder = tuple[str, str]

#: A fetch fails after this many rounds in which no holder delivered the file.
MAX_FETCH_ROUNDS = 3
MAX_RETRY_DELAY_S = 2.0
#: A voter is skipped for at most this long after a failure, because a node behind NAT may have no other source.
MAX_VOTER_BACKOFF_S = 5.0
#: A round skips the remaining workers after this many connections have timed out. Dozens can be behind firewalls.
MAX_CONNECT_TIMEOUTS = 3
#: The source in the progress of a file that another node fetches for this one. The response does not name the store.
PROXIED_SOURCE = "the object store"
BUSY_STATUSES = (httpx.codes.SERVICE_UNAVAILABLE, httpx.codes.TOO_MANY_REQUESTS)
#: A holder that sent a corrupt copy is not asked for that file again for this long.
CORRUPT_HOLDER_EXCLUSION_S = 600.0


class HolderBusyError(BlobError):
    """The holder is still fetching the file from an object store, or has reached its limit of batches."""

    def __init__(self, response: httpx.Response) -> None:
        self.retry_after_s = min(parse_retry_after_s(response.headers) or 1.0, 30.0)
        #: The number of bytes that the holder has fetched so far, or None if it has the file.
        self.fetched_bytes = _parse_fetched_bytes(response)
        cause = "has reached its upload limit" if self.fetched_bytes is None else "is still fetching the file"
        super().__init__(f"the node {cause}")


def _parse_fetched_bytes(response: httpx.Response) -> int | None:
    with contextlib.suppress(ValueError):
        return int(response.headers.get(FETCHED_BYTES_HEADER, ""))
    return None


class FetchFailed(BlobError):  # noqa: N818
    """No holder could deliver the file. The message lists the error from each holder."""

    def __init__(self, text: str, retry_after_s: float = 0.0, unreachable: bool = False) -> None:
        super().__init__(text)
        #: If positive, a holder is busy and asked for a retry after this many seconds.
        self.retry_after_s = retry_after_s
        #: Whether at least one holder was unreachable.
        self.unreachable = unreachable


class NotInObjectStore(BlobError):  # noqa: N818
    """The object store does not have the file."""


class ObjectStore(Protocol):
    """File storage outside the cluster, such as a bucket. All methods can raise BlobError and OSError."""

    #: The store's name in lists of holders, which is also the label of the nodes that can access it.
    name: str

    def open(self, digest: str, have: int) -> AbstractAsyncContextManager[OffsetStream]:
        """Open a file as a download `Source`, skipping its first `have` bytes. Raises NotInObjectStore."""
        ...

    async def put(
        self, digest: str, source: Path, record_position: Callable[[int], None] = ..., limiter: RateLimiter = ...
    ) -> None:
        """Store a verified file atomically. `record_position` is called, in any thread, with the bytes read so far."""
        ...

    async def put_metadata(self, record: ArtifactMetadata) -> None:
        """Store a file's metadata, which marks the file as owned by this cluster."""
        ...

    async def list_contents(self) -> BucketContents:
        """List all files and their metadata objects."""
        ...

    async def read_orphan_metadata(self, contents: BucketContents, digest: str) -> OrphanedCopy:
        """Read the latest metadata of a file in `contents`."""
        ...

    async def delete(self, digest: str, clusters: Iterable[str] = ()) -> None:
        """Delete a file and the metadata that `clusters` stored for it."""
        ...

    async def verify_owned_by_this_cluster(self) -> None:
        """Raise an error unless the store belongs to this cluster."""
        ...

    async def claim_store_for_this_cluster(self) -> None:
        """Make this cluster the owner of the store, but not of the files in it."""
        ...

    async def mark_no_foreign_files_remain(self) -> None:
        """Record that no file of another cluster remains."""
        ...


@dataclass(frozen=True, slots=True)
class FetchTimeouts:
    """Time limits and delays for retrying a fetch."""

    #: How long to retry while holders are unreachable and no upload advances. They may recover, or copy the file to a
    #: reachable node.
    unreachable_s: float = 60.0
    #: How long to retry while holders are busy.
    busy_s: float = 300.0
    #: The delay between the first two rounds. It doubles with each further round.
    pause_s: float = 0.2


@dataclass
class ArtifactDownloader:
    """Manages all artifact downloads of one node. Use an instance from a single event loop."""

    blobs: BlobStore
    http: httpx.AsyncClient
    #: This node's name, which determines the order in which it tries holders.
    peer: str = ""
    limiter: RateLimiter = field(default_factory=RateLimiter)
    backoff: PeerBackoff = field(default_factory=PeerBackoff)
    upload_failures: UploadFailures = field(default_factory=UploadFailures, kw_only=True)
    room_refusals: RoomRefusals = field(default_factory=RoomRefusals, kw_only=True)
    active_uploads: ActiveUploads = field(default_factory=ActiveUploads, kw_only=True)
    node_watch: NodeWatch = field(default_factory=NodeWatch, kw_only=True)
    object_store: ObjectStore | None = None
    timeouts: FetchTimeouts = FetchTimeouts()
    rng: random.Random = field(default_factory=random.Random)
    clock_s: Callable[[], float] = time.monotonic
    #: Digests of fetched files that have not yet been reported to the cluster.
    unreported_fetched_files: set[str] = field(default_factory=set)
    #: The (digest, holder) pairs of corrupt copies that have not yet been reported.
    unreported_corrupt_copies: set[tuple[str, str]] = field(default_factory=set)
    #: Digests of files that are missing from the object store and have not yet been reported.
    unreported_missing_objects: set[str] = field(default_factory=set)
    #: The time until which a holder that sent a corrupt copy is skipped, by (digest, holder).
    _excluded_until_s: dict[tuple[str, str], float] = field(default_factory=dict)
    #: Set when one of the three `unreported_` sets has entries.
    has_unreported_changes: asyncio.Event = field(default_factory=asyncio.Event)
    fetched_bytes: int = 0
    fetched_files: int = 0
    #: Downloads in progress, by digest.
    active_downloads: dict[str, Download] = field(default_factory=dict)
    #: Limits the number of concurrent downloads. A batch counts as one.
    slots: asyncio.Semaphore = field(default_factory=lambda: asyncio.Semaphore(4))
    #: Limits the downloads of large files, so that a slot remains for smaller ones.
    large_file_slots: asyncio.Semaphore = field(default_factory=lambda: asyncio.Semaphore(3))
    #: Held from a check of the quota until the space is reserved, so that two downloads do not count on the same room.
    _quota_lock: asyncio.Lock = field(default_factory=asyncio.Lock)
    #: Returns whether a holder's address can lead to that holder from this machine.
    is_address_usable: Callable[[str], bool] = field(default=lambda address: True)
    #: The time until which a holder is not asked for batches, by name.
    no_batches_until_s: dict[str, float] = field(default_factory=dict)
    #: The addresses of the holders that have sent a file and have not been unreachable since.
    working_addresses: set[str] = field(default_factory=set)

    def find_failing_uploads(self) -> dict[str, str]:
        """Return the last error for each target to which uploads keep failing, although both nodes are reachable."""
        self.upload_failures.forget_lost_targets(self.node_watch.is_either_node_lost)
        return self.upload_failures.find_failing_targets(self.clock_s())

    def clear_retry_delays(self) -> None:
        """Allow every transfer to be attempted at once, after an outage or when an operator requests a sync."""
        self.backoff.clear()
        self.room_refusals.clear()
        self.no_batches_until_s.clear()

    def is_copy_excluded(self, digest: str, holder: str) -> bool:
        """Return whether a holder recently sent a corrupt copy of this file."""
        return self._excluded_until_s.get((digest, holder), 0.0) > self.clock_s()

    def record_corrupt_copy(self, digest: str, holder: str) -> None:
        """Report a holder's copy to the cluster, and do not request that copy for a while."""
        log.error("event=wrong_bytes digest=%s holder=%s", digest, holder)
        self.unreported_corrupt_copies.add((digest, holder))
        self._excluded_until_s[digest, holder] = self.clock_s() + CORRUPT_HOLDER_EXCLUSION_S
        self.has_unreported_changes.set()

    async def fetch(
        self,
        item: ResolvedInput,
        refresh_holders: Callable[[], Awaitable[ResolvedInput]],
        read_progress_mark: Callable[[], int] = lambda: 0,
    ) -> Path:
        """Return the local path of a file, downloading it if necessary. Raises FetchFailed and OSError.

        `refresh_holders` looks up the file's current holders before each retry. The time limits start again whenever
        the partial file has grown, or the value of `read_progress_mark` changes, which means that another transfer that
        the caller waits for has advanced.
        """
        progress_mark, progress_at_s = read_progress_mark(), self.clock_s()
        attempt = furthest_bytes = 0
        while True:
            try:
                return await self.fetch_file_without_retry(item.digest, item.size_bytes, item.holders, item.store_nodes)
            except FetchFailed as error:
                if (new_mark := read_progress_mark()) != progress_mark:
                    progress_mark, progress_at_s = new_mark, self.clock_s()
                if (partial_bytes := measure_partial_file(self.blobs.get_fetch_path(item.digest))) > furthest_bytes:
                    furthest_bytes, progress_at_s = partial_bytes, self.clock_s()
                elapsed_s = self.clock_s() - progress_at_s
                if error.retry_after_s:
                    if elapsed_s > self.timeouts.busy_s:
                        raise
                    pause = error.retry_after_s * self.rng.uniform(0.5, 1.0)
                else:
                    attempt += 1
                    if attempt >= MAX_FETCH_ROUNDS and (
                        not error.unreachable or elapsed_s > self.timeouts.unreachable_s
                    ):
                        raise
                    pause = Backoff(self.timeouts.pause_s, MAX_RETRY_DELAY_S).compute_delay_s(attempt)
            await asyncio.sleep(pause)
            item = await refresh_holders()

    async def fetch_file_without_retry(
        self,
        digest: str,
        size_bytes: int,
        holders: Sequence[Holder],
        store_nodes: Sequence[Holder] = (),
        *,
        within_quota: bool = False,
        needs_slot: bool = True,
    ) -> Path:
        """Try each holder once, then the object store, either directly or through one of `store_nodes`.

        `store_nodes` are the nodes that can access the object store. With `within_quota`, a file that would exceed the
        store's quota is not fetched. A download that is limited elsewhere and must not delay others passes
        `needs_slot=False`. Raises FetchFailed and OSError.
        """
        async with self.blobs.fetching.setdefault(digest, asyncio.Lock()):
            path = await self.blobs.run_in_thread(self.blobs.touch_if_intact, digest)
            if path is None:
                partial_path = self.blobs.get_fetch_path(digest)
                slots = (self.large_file_slots, self.slots) if is_large_file(size_bytes) else (self.slots,)
                source, _ = next(iter((*holders, *store_nodes)), ("", ""))
                async with (
                    self.blobs.waiting_jobs.occupy_slots(
                        TransferPosition(digest, source), *(slots if needs_slot else ())
                    ),
                    self._reserve_space(digest, size_bytes, within_quota=within_quota) as reservation,
                ):
                    download = self.active_downloads[digest] = Download(
                        partial_path, size_bytes, self.blobs.run_in_thread, self.limiter, reservation
                    )
                    try:
                        path = await self._fetch_from_any_source(digest, holders, store_nodes)
                    finally:
                        self.fetched_bytes += download.received_bytes
                        del self.active_downloads[digest]
                self.unreported_fetched_files.add(digest)
                self.has_unreported_changes.set()
            return path

    @asynccontextmanager
    async def _reserve_space(self, digest: str, size_bytes: int, *, within_quota: bool) -> AsyncIterator[Reservation]:
        partial_path = self.blobs.get_fetch_path(digest)
        has_quota = within_quota and self.blobs.quota_bytes > 0
        async with contextlib.AsyncExitStack() as stack:
            async with self._quota_lock if has_quota else contextlib.nullcontext():
                if has_quota and not self.blobs.fits_within_quota(size_bytes, partial_path):
                    raise FetchFailed(f"artifact {digest} ({size_bytes} bytes) does not fit within the store's quota")
                reservation = await stack.enter_async_context(self.blobs.reserve_space(partial_path, size_bytes))
            yield reservation

    async def _fetch_from_any_source(
        self, digest: str, holders: Sequence[Holder], store_nodes: Sequence[Holder]
    ) -> Path:
        errors: list[str] = []
        try:
            return await self._fetch_from_holders(
                digest, self._shuffle_holders_deterministically(digest, holders), errors
            )
        except FetchFailed as error:
            # A busy holder will send the file later, so do not fall back to the object store.
            if error.retry_after_s or not store_nodes:
                raise
            unreachable = error.unreachable
        if self.object_store is not None and any(name == self.peer for name, _ in store_nodes):
            if path := await self._fetch_from_object_store(self.object_store, digest, errors):
                return path
        elif others := self._shuffle_holders_deterministically(digest, store_nodes):
            return await self._fetch_from_holders(digest, others, errors)
        raise FetchFailed(_format_fetch_failure(digest, errors), unreachable=unreachable)

    async def _fetch_from_holders(self, digest: str, holders: Sequence[Holder], errors: list[str]) -> Path:
        retry_delays_s: list[float] = []
        unreachable: list[str] = []
        timeout_count = 0
        for name, address in sorted(holders, key=self._rank_holder):
            if timeout_count >= MAX_CONNECT_TIMEOUTS and not self.node_watch.is_file_server(name):
                continue
            if self.is_copy_excluded(digest, name):
                errors.append(f"{name} was skipped because it recently sent a corrupt copy")
                continue
            if not self.is_address_usable(address):
                errors.append(f"{name} accepts no connections, and has not uploaded the file to a storage node yet")
                unreachable.append(name)
                continue
            max_delay_s = MAX_VOTER_BACKOFF_S if self.node_watch.is_voter(name) else math.inf
            if wait_s := self.backoff.remaining_backoff_s(name, max_delay_s):
                errors.append(f"{name} was recently unreachable and is skipped for another {wait_s:.0f} s")
                unreachable.append(name)
                continue
            start_bytes = measure_partial_file(self.blobs.get_fetch_path(digest))
            try:
                return await self._download_from_source(
                    digest, name, partial(self._request_file_from_holder, digest, name, address)
                )
            except HolderBusyError as error:
                if error.fetched_bytes is not None:
                    position = TransferPosition(digest, PROXIED_SOURCE, name, error.fetched_bytes)
                    self.blobs.waiting_jobs.record_position(position)
                retry_delays_s.append(error.retry_after_s)
                errors.append(f"{name}: {error}")
            except httpx.TransportError as error:
                timeout_count += isinstance(error, httpx.ConnectTimeout)
                if measure_partial_file(self.blobs.get_fetch_path(digest)) > start_bytes:
                    self.backoff.record_success(name)  # The delay grows only while attempts deliver nothing.
                self.backoff.record_failure(name)
                self.working_addresses.discard(address)
                unreachable.append(name)
                errors.append(f"{name} at {address}: {str(error) or type(error).__name__}")
            except (httpx.HTTPError, httpx.InvalidURL, BlobError) as error:
                errors.append(f"{name} at {address}: {str(error) or type(error).__name__}")
        raise FetchFailed(_format_fetch_failure(digest, errors), min(retry_delays_s, default=0.0), bool(unreachable))

    def _rank_holder(self, holder: Holder) -> tuple[bool, bool, bool, bool]:
        name, _ = holder
        is_backing_off = self.backoff.remaining_backoff_s(name) > 0
        is_worker = not self.node_watch.is_file_server(name)
        is_failed_worker = is_worker and self.backoff.has_failed(name)
        return self.node_watch.is_unreliable(name), is_backing_off, is_worker, is_failed_worker

    def _shuffle_holders_deterministically(self, digest: str, holders: Sequence[Holder]) -> list[Holder]:
        def hash_holder(holder: Holder) -> bytes:
            return hashlib.blake2b(f"{self.peer} {holder[0]} {digest}".encode(), digest_size=8).digest()

        return sorted((h for h in holders if h[0] != self.peer), key=hash_holder)

    @asynccontextmanager
    async def _request_file_from_holder(
        self, digest: str, name: str, address: str, offset: int
    ) -> AsyncIterator[OffsetStream]:
        """Open a holder's file as a download `Source`. Raises BlobError, HolderBusyError and httpx.HTTPError."""
        url = f"{address.rstrip('/')}/artifacts/{digest}"
        headers = {**build_resume_headers(offset), TARGET_HEADER: name}
        async with self.http.stream("GET", url, headers=headers) as response:
            if response.status_code == httpx.codes.UNAUTHORIZED:
                # A new token or key reaches the holder shortly, so wait as for an unreachable holder.
                raise httpx.TransportError(f"GET {url} returned HTTP 401")
            if response.status_code in BUSY_STATUSES:
                raise HolderBusyError(response)
            if response.status_code not in (httpx.codes.OK, httpx.codes.PARTIAL_CONTENT):
                raise BlobError(f"GET {url} returned HTTP {response.status_code}")
            self.working_addresses.add(address)
            yield get_response_offset_and_stream(response, offset)

    async def _download_from_source(self, digest: str, name: str, source: Source) -> Path:
        download = self.active_downloads[digest]
        try:
            async with self.node_watch.abort_if_lost(name):
                await download.fetch(digest, partial(self._open_source_and_record_positions, digest, name, source))
        except FileTooLarge, WrongDigest:
            self.record_corrupt_copy(digest, name)
            raise
        await self.blobs.run_in_thread(self.blobs.add_verified_file, download.path, digest)
        self.backoff.record_success(name)
        self.fetched_files += 1
        return self.blobs.path_for_digest(digest)

    @asynccontextmanager
    async def _open_source_and_record_positions(
        self, digest: str, name: str, source: Source, offset: int
    ) -> AsyncIterator[OffsetStream]:
        waiting_jobs = self.blobs.waiting_jobs

        async def iter_chunks(done_bytes: int, chunks: AsyncIterator[bytes]) -> AsyncGenerator[bytes]:
            async for chunk in chunks:
                done_bytes += len(chunk)
                self.node_watch.record_chunk(name)
                waiting_jobs.record_activity()
                waiting_jobs.record_position(TransferPosition(digest, name, done_bytes=done_bytes))
                yield chunk

        async with source(offset) as (start, chunks), contextlib.aclosing(iter_chunks(start, chunks)) as stream:
            yield start, stream

    async def _fetch_from_object_store(self, object_store: ObjectStore, digest: str, errors: list[str]) -> Path | None:
        try:
            return await self._download_from_source(digest, object_store.name, partial(object_store.open, digest))
        except NotInObjectStore as error:
            errors.append(str(error))
            self.unreported_missing_objects.add(digest)
            self.has_unreported_changes.set()
        except (FileTooLarge, WrongDigest) as error:
            errors.append(f"{object_store.name}: {error}")
        except BlobError as error:
            errors.append(str(error))
        return None


def _format_fetch_failure(digest: str, errors: Sequence[str]) -> str:
    return f"cannot fetch artifact {digest}: " + ("; ".join(errors) or "no live node has a copy")

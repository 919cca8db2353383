"""Downloads many small artifacts with few requests, because a request costs far more than the bytes of a small file.

A batch is only a shortcut. The caller fetches every file that it did not deliver with `ArtifactDownloader`, which also
retries, resumes, reads the object store and explains failures.
"""

from __future__ import annotations

import asyncio
import contextlib
import hashlib
import logging
from bisect import bisect_right
from collections import Counter, defaultdict
from collections.abc import Awaitable, Callable, Iterable, Iterator, Mapping, Sequence
from contextvars import Context
from functools import partial
from itertools import accumulate, starmap

import httpx
import msgspec

from executors.gathering import gather_and_cancel_on_error
from executors.storage.errors import BlobError
from executors.storage.fetch import (
    BUSY_STATUSES,
    ArtifactDownloader,
    Holder,
    HolderBusyError,
)
from executors.storage.reservations import NoRoom
from executors.storage.store import BlobStore
from executors.storage.waiting_jobs import TransferPosition
from executors.types import MAX_BATCH_BYTES, MAX_BATCH_FILES, SMALL_FILE_BYTES, TARGET_HEADER
from statemachine.errors import UNDECODABLE
from statemachine.queries import ResolvedInput

log = logging.getLogger(__name__)

#: A response also contains a digest and two length prefixes per file.
MAX_RESPONSE_BYTES = MAX_BATCH_BYTES + 128 * MAX_BATCH_FILES
#: How long a holder is asked for single files after a batch has failed.
FALLBACK_S = 60.0
#: How long a client's batch waits for one holder.
RELAY_TIMEOUT_S = 20.0
#: The number of holders that a node asks at a time for the batches of all its clients.
MAX_CONCURRENT_RELAYS = 32
#: Number of times that a batch is requested from a holder that is at its upload limit.
MAX_BUSY_ATTEMPTS = 3
#: Every worker may hold a file, and each worker behind a firewall costs a timeout.
MAX_HOLDERS_PER_FILE = 3

#: The request header with `hash_batch_request`, which limits a node's signature to the requested files.
BATCH_HEADER = "ringrift-batch"

decode_batch = msgspec.msgpack.Decoder(dict[str, bytes]).decode
#: Returns the unverified contents that a node sends through its reverse tunnel, given its ID and the digests.
TunnelBatchRequest = Callable[[str, Sequence[str]], Awaitable[dict[str, bytes]]]


def is_small_file(size_bytes: int) -> bool:
    """Return whether a file can be part of a batch. A size of 0 can mean that the size is unknown."""
    return 0 < size_bytes <= SMALL_FILE_BYTES


def take_files_that_fit(files: Sequence[ResolvedInput], room_bytes: int) -> Sequence[ResolvedInput]:
    """Return the files before the first that does not fit, whose room the smaller files after it must not take."""
    total_bytes = list(accumulate(file.size_bytes for file in files))
    return files[: bisect_right(total_bytes, room_bytes)]


def hash_batch_request(digests: Iterable[str]) -> str:
    return hashlib.sha256(" ".join(digests).encode()).hexdigest()


def read_batch(blobs: BlobStore, digests: Iterable[str]) -> dict[str, bytes]:
    """Return the contents of the small files among `digests` that the store has, up to the size of a batch. Blocks."""
    contents = {}
    room_bytes = MAX_BATCH_BYTES
    for digest in digests:
        content = blobs.read_small_file(digest, min(SMALL_FILE_BYTES, room_bytes))
        if content is not None:
            contents[digest] = content
            room_bytes -= len(content)
    return contents


async def fetch_small_files(
    transfers: ArtifactDownloader, files: Iterable[ResolvedInput], *, in_background: bool = False
) -> set[str]:
    """Download the small ones among `files` in batches, and return the digests of those stored. Raises OSError.

    With `in_background`, only one batch is fetched at a time, which leaves the other download slots to jobs.
    """
    missing = {file.digest: file for file in files if is_small_file(file.size_bytes)}
    stored: set[str] = set()
    asked: set[tuple[str, str]] = set()
    for _ in range(MAX_HOLDERS_PER_FILE):
        files_by_holder = _assign_files_to_holders(transfers, missing.values(), asked)
        batches = []
        for holder, assigned_files in files_by_holder.items():
            asked.update((file.digest, holder[0]) for file in assigned_files)
            batches += [(holder, sizes) for sizes in split_into_batches(assigned_files)]
        fetch = partial(_fetch_batch_when_holder_is_free, transfers)
        if in_background:
            for holder, sizes in batches:
                stored.update(await fetch(holder, sizes))
        else:
            stored.update(*await gather_and_cancel_on_error(fetch(holder, sizes) for holder, sizes in batches))
        missing = {digest: file for digest, file in missing.items() if digest not in stored}
    return stored


async def relay_small_files(
    transfers: ArtifactDownloader,
    files: Iterable[ResolvedInput],
    room_bytes: int,
    request_through_tunnel: TunnelBatchRequest,
    slots: asyncio.Semaphore,
) -> dict[str, bytes]:
    """Return the verified contents of as many small files as fit, from their holders and without storing them."""
    wanted = []
    for file in files:
        if is_small_file(file.size_bytes) and file.size_bytes <= room_bytes:
            wanted.append(file)
            room_bytes -= file.size_bytes

    def accepts_connections(holder: Holder) -> bool:
        return transfers.node_watch.is_file_server(holder[0]) or holder[1] in transfers.working_addresses

    async def request_directly(holder: Holder, assigned_files: list[ResolvedInput]) -> dict[str, bytes]:
        try:
            async with slots, asyncio.timeout(RELAY_TIMEOUT_S):
                sizes = {file.digest: file.size_bytes for file in assigned_files}
                # The request needs this node's permissions, and the current context has those of the client.
                return await asyncio.create_task(_request_batch(transfers, holder, sizes), context=Context())
        except HolderBusyError:
            return {}
        except httpx.HTTPError, httpx.InvalidURL, BlobError, TimeoutError:
            transfers.no_batches_until_s[holder[0]] = transfers.clock_s() + FALLBACK_S
            return {}

    async def request_indirectly(name: str, digests: list[str]) -> dict[str, bytes]:
        async with slots:
            return await request_through_tunnel(name, digests)

    assignments = _assign_files_to_holders(transfers, wanted, set())
    direct_files = {holder: assigned for holder, assigned in assignments.items() if accepts_connections(holder)}
    direct_digests = {file.digest for assigned in direct_files.values() for file in assigned}
    tunneled_digests = _assign_files_to_tunnels(transfers, (f for f in wanted if f.digest not in direct_digests))
    responses = await gather_and_cancel_on_error(
        [*starmap(request_directly, direct_files.items()), *starmap(request_indirectly, tunneled_digests.items())]
    )
    contents = {digest: data for response in responses for digest, data in response.items()}
    wanted_contents = {file.digest: contents[file.digest] for file in wanted if file.digest in contents}
    return await transfers.blobs.run_in_thread(_select_intact_files, wanted_contents)


def _assign_files_to_tunnels(transfers: ArtifactDownloader, files: Iterable[ResolvedInput]) -> dict[str, list[str]]:
    """Assign each file to a follower that holds it. A follower behind NAT answers only through its tunnel."""
    watch = transfers.node_watch
    digests_by_node = defaultdict(list)
    for file in files:
        for name, _ in file.holders:
            is_avoided = watch.is_unreliable(name) or transfers.is_copy_excluded(file.digest, name)
            if name != transfers.peer and not watch.is_voter(name) and not is_avoided:
                digests_by_node[name].append(file.digest)
                break
    return digests_by_node


def _assign_files_to_holders(
    transfers: ArtifactDownloader, files: Iterable[ResolvedInput], asked: set[tuple[str, str]]
) -> dict[Holder, list[ResolvedInput]]:
    """Assign each file to the holder that has most of the files, preferring voters and storage nodes.

    Different nodes break ties differently.
    """

    def can_ask(digest: str, name: str, address: str) -> bool:
        if not transfers.is_address_usable(address):
            return False
        is_avoided = transfers.is_copy_excluded(digest, name) or not accepts_batches(transfers, name)
        return name != transfers.peer and (digest, name) not in asked and not is_avoided

    choices = [(file, [holder for holder in file.holders if can_ask(file.digest, *holder)]) for file in files]
    file_counts = Counter(holder for _, holders in choices for holder in holders)
    ranks = {
        holder: (
            transfers.node_watch.is_file_server(holder[0]),
            count,
            hashlib.blake2b(f"{transfers.peer} {holder[0]}".encode()).digest(),
        )
        for holder, count in file_counts.items()
    }
    files_by_holder = defaultdict(list)
    for file, holders in choices:
        if holders:
            files_by_holder[max(holders, key=ranks.__getitem__)].append(file)
    return files_by_holder


def accepts_batches(transfers: ArtifactDownloader, name: str) -> bool:
    if transfers.node_watch.is_unreliable(name):
        return False
    has_failed = transfers.no_batches_until_s.get(name, 0.0) > transfers.clock_s()
    return not has_failed and not transfers.backoff.remaining_backoff_s(name)


def split_into_batches(files: Sequence[ResolvedInput]) -> Iterator[dict[str, int]]:
    """Yield the sizes of each batch's files, by digest."""
    batch: dict[str, int] = {}
    batch_bytes = 0
    for file in files:
        if len(batch) == MAX_BATCH_FILES or batch_bytes + file.size_bytes > MAX_BATCH_BYTES:
            yield batch
            batch, batch_bytes = {}, 0
        batch[file.digest] = file.size_bytes
        batch_bytes += file.size_bytes
    yield batch


def locate_offset_in_batch(sizes: Mapping[str, int], offset: int) -> tuple[str, int]:
    """Return the file that a batch has reached after `offset` bytes, and the approximate position in that file."""
    *earlier_digests, last_digest = sizes
    for digest in earlier_digests:
        if offset <= sizes[digest]:
            return digest, offset
        offset -= sizes[digest]
    return last_digest, min(offset, sizes[last_digest])


async def _fetch_batch_when_holder_is_free(
    transfers: ArtifactDownloader, holder: Holder, sizes: Mapping[str, int]
) -> list[str]:
    name, address = holder
    start = TransferPosition(next(iter(sizes)), name)
    for attempt in range(1, MAX_BUSY_ATTEMPTS + 1):
        try:
            async with transfers.blobs.waiting_jobs.occupy_slots(start, transfers.slots):
                return await _fetch_batch(transfers, holder, sizes) if accepts_batches(transfers, name) else []
        except NoRoom:
            break  # The download of a single file frees disk space first.
        except HolderBusyError as error:
            if attempt < MAX_BUSY_ATTEMPTS:
                # The holder has asked for this pause.
                await asyncio.sleep(error.retry_after_s * transfers.rng.uniform(0.5, 1.0))
        except (httpx.HTTPError, httpx.InvalidURL, BlobError) as error:
            if isinstance(error, httpx.ConnectTimeout):
                # Otherwise the download of a single file would wait for the same timeout again.
                transfers.backoff.record_failure(name)
                transfers.working_addresses.discard(address)
            transfers.no_batches_until_s[name] = transfers.clock_s() + FALLBACK_S
            log.debug("event=batch_failed holder=%s error=%s", name, str(error) or type(error).__name__)
            break
    return []


async def _fetch_batch(transfers: ArtifactDownloader, holder: Holder, sizes: Mapping[str, int]) -> list[str]:
    """Fetch the files that are neither stored nor being fetched, and return the digests of those that arrived."""
    blobs = transfers.blobs
    name, _ = holder
    with contextlib.ExitStack() as locks:
        unclaimed = [digest for digest in sizes if digest not in blobs.fetching]
        for digest in unclaimed:
            lock = blobs.fetching[digest] = asyncio.Lock()
            await lock.acquire()  # Never waits, because the lock is new.
            locks.callback(lock.release)
        wanted = await blobs.run_in_thread(lambda: [digest for digest in unclaimed if blobs.path(digest) is None])
        if not wanted:
            return []
        async with transfers.node_watch.abort_if_lost(name):
            contents = await _request_batch(transfers, holder, {digest: sizes[digest] for digest in wanted})
        stored = await blobs.run_in_thread(store_intact_files, blobs, contents)
        for digest in contents.keys() - stored:
            transfers.record_corrupt_copy(digest, name)
        if stored:
            transfers.backoff.record_success(name)
            transfers.fetched_files += len(stored)
            transfers.unreported_fetched_files.update(stored)
            transfers.has_unreported_changes.set()
    return stored


async def _request_batch(transfers: ArtifactDownloader, holder: Holder, sizes: Mapping[str, int]) -> dict[str, bytes]:
    """Return the unverified contents that a holder sends. Raises BlobError, HolderBusyError and httpx.HTTPError."""
    name, address = holder
    digests = list(sizes)
    url = f"{address.rstrip('/')}/artifacts/batch"
    headers = {BATCH_HEADER: hash_batch_request(digests), TARGET_HEADER: name, "accept-encoding": "identity"}
    body = bytearray()
    async with transfers.http.stream("POST", url, json={"digests": digests}, headers=headers) as response:
        if response.status_code in BUSY_STATUSES:
            raise HolderBusyError(response)
        if response.status_code != httpx.codes.OK:
            raise BlobError(f"POST {url} returned HTTP {response.status_code}")
        transfers.working_addresses.add(address)
        async for chunk in response.aiter_raw():
            body += chunk
            transfers.node_watch.record_chunk(name)
            transfers.fetched_bytes += len(chunk)
            if len(body) > MAX_RESPONSE_BYTES:
                raise BlobError(f"POST {url} returned more than {MAX_RESPONSE_BYTES} bytes")
            digest, done_bytes = locate_offset_in_batch(sizes, len(body))
            transfers.blobs.waiting_jobs.record_activity()
            transfers.blobs.waiting_jobs.record_position(TransferPosition(digest, name, done_bytes=done_bytes))
            await transfers.limiter.wait_for_bandwidth(len(chunk))
    try:
        contents = decode_batch(body)
    except UNDECODABLE as error:
        raise BlobError(f"POST {url} returned an invalid body: {error}") from error
    return {digest: contents[digest] for digest in digests if digest in contents}


def _select_intact_files(contents: Mapping[str, bytes]) -> dict[str, bytes]:
    return {digest: data for digest, data in contents.items() if hashlib.sha256(data).hexdigest() == digest}


def store_intact_files(blobs: BlobStore, contents: Mapping[str, bytes]) -> list[str]:
    """Durably store the files that match their digests, and return these digests. Blocks. Raises OSError."""
    intact = _select_intact_files(contents)
    blobs.add_verified_contents(intact)
    return list(intact)

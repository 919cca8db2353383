"""Fetching files from the nodes that hold them, whole and verified.

order      each node asks the holders in an order of its own, so that fifty nodes that want one file spread
busy       a holder at its limit says when to come back; that is no failure
resume     what arrived before a holder failed is kept, and the next holder sends the rest
verify     bytes are hashed as they are written; a file gets its name only when its digest is right
fallback   what no node delivers comes from the object store, directly or through a node with access to it
"""

from __future__ import annotations

import asyncio
import contextlib
import hashlib
import logging
import random
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import Protocol

import httpx

from executors.backoff import Backoff
from executors.storage.bucket_contents import BucketContents
from executors.storage.download import Download, Rest, Source, rest_headers, rest_in
from executors.storage.limits import PeerBackoff, RateLimiter
from executors.storage.metadata import ArtifactMetadata, Orphan
from executors.storage.store import BlobError, BlobStore, FileTooLarge, WrongDigest
from statemachine.queries import ResolvedInput

log = logging.getLogger(__name__)
#: name and address
Holder = tuple[str, str]

#: request header: the client can ask another holder, so this one may refuse once it has sent its share
SPREAD_HEADER = "ringrift-spread"
#: a fetch fails when every holder has refused the file in this many rounds
ROUNDS = 3
LONGEST_PAUSE_S = 5.0
#: a holder that sent wrong bytes is not asked for the same file again for this time
WRONG_BYTES_S = 600.0


class BusyError(BlobError):
    """The holder is at its limit of uploads."""

    def __init__(self, retry_after_s: float) -> None:
        super().__init__("it sends enough already")
        self.retry_after_s = retry_after_s


def _retry_after_s(response: httpx.Response) -> float:
    with contextlib.suppress(ValueError):
        return min(max(float(response.headers.get("retry-after", "1")), 0.05), 30.0)
    return 1.0


class FetchFailed(BlobError):  # noqa: N818
    """No holder could deliver the file; the text says what each of them answered."""

    def __init__(self, text: str, retry_after_s: float = 0.0, unreachable: bool = False) -> None:
        super().__init__(text)
        #: above 0: a holder is busy and asked us to come back after this time
        self.retry_after_s = retry_after_s
        #: some holder could not be reached
        self.unreachable = unreachable


class NotStored(BlobError):  # noqa: N818
    """The object store does not have the file."""


class ObjectStore(Protocol):
    """A holder of files outside the cluster, such as a bucket. All methods raise BlobError and OSError."""

    #: its name among holders, and the label of nodes with access to it
    name: str

    def open(self, digest: str, have: int) -> AbstractAsyncContextManager[Rest]:
        """The file without its first `have` bytes, as a `Source` gives it. Raises NotStored."""
        ...

    async def put(self, digest: str, source: Path) -> None:
        """Store a verified file. It appears whole or not at all."""
        ...

    async def put_metadata(self, record: ArtifactMetadata) -> None:
        """Store the metadata of a file, which makes the file this cluster's."""
        ...

    async def contents(self) -> BucketContents:
        """List all files and their metadata objects."""
        ...

    async def describe(self, contents: BucketContents, digest: str) -> Orphan:
        """Read the latest metadata of a file in `contents`."""
        ...

    async def delete(self, digest: str, clusters: Iterable[str] = ()) -> None:
        """Delete a file, and the metadata that these clusters stored for it."""
        ...

    async def check_owner(self) -> None:
        """Raise unless the store belongs to this cluster."""
        ...

    async def take_over(self) -> None:
        """Make this cluster the owner of the store, but not of the files in it."""
        ...

    async def finish_takeover(self) -> None:
        """Record that no file of another cluster remains."""
        ...


@dataclass(frozen=True, slots=True)
class FetchTimeouts:
    """How long a fetch goes on trying."""

    #: while holders cannot be reached: they may return, or send the file to a node that we reach
    unreachable_s: float = 60.0
    #: while holders are busy
    busy_s: float = 300.0
    #: between the first two rounds; doubles with each further one
    pause_s: float = 0.2


@dataclass
class Transfers:
    """All fetches of one node. Belongs to one event loop."""

    blobs: BlobStore
    http: httpx.AsyncClient
    #: the name of this node, which determines the order in which it asks holders
    peer: str = ""
    limiter: RateLimiter = field(default_factory=RateLimiter)
    backoff: PeerBackoff = field(default_factory=PeerBackoff)
    object_store: ObjectStore | None = None
    timeouts: FetchTimeouts = FetchTimeouts()
    rng: random.Random = field(default_factory=random.Random)
    clock_s: Callable[[], float] = time.monotonic
    #: fetched files that the cluster does not know to be here yet
    arrived: set[str] = field(default_factory=set)
    #: (digest, holder) of wrong bytes, not reported yet
    wrong: set[tuple[str, str]] = field(default_factory=set)
    #: files missing in the object store, not reported yet
    absent: set[str] = field(default_factory=set)
    #: by (digest, holder): until when a holder that sent wrong bytes is not asked again
    _excluded_until_s: dict[tuple[str, str], float] = field(default_factory=dict)
    #: set when `arrived`, `wrong` or `absent` has entries
    to_report: asyncio.Event = field(default_factory=asyncio.Event)
    fetched_bytes: int = 0
    fetched_files: int = 0
    #: by digest
    under_way: dict[str, Download] = field(default_factory=dict)
    _slots: asyncio.Semaphore = field(default_factory=lambda: asyncio.Semaphore(4))

    async def fetch(self, item: ResolvedInput, again: Callable[[], Awaitable[ResolvedInput]]) -> Path:
        """The path of the file, fetched if need be; `again` looks up its present holders before each retry.

        Raises FetchFailed and OSError.
        """
        began = self.clock_s()
        attempt = 0
        while True:
            try:
                return await self.fetch_once(item.digest, item.size_bytes, item.holders, item.store_nodes)
            except FetchFailed as error:
                waited = self.clock_s() - began
                if error.retry_after_s:
                    if waited > self.timeouts.busy_s:
                        raise
                    pause = error.retry_after_s * self.rng.uniform(0.5, 1.0)
                else:
                    attempt += 1
                    if attempt >= ROUNDS and (not error.unreachable or waited > self.timeouts.unreachable_s):
                        raise
                    pause = Backoff(self.timeouts.pause_s, LONGEST_PAUSE_S).pause_s(attempt)
            await asyncio.sleep(pause)
            item = await again()

    async def fetch_once(
        self, digest: str, size_bytes: int, holders: Sequence[Holder], store_nodes: Sequence[Holder] = ()
    ) -> Path:
        """Try every holder once, then the object store, directly or through one of the `store_nodes` with access to it.

        Raises FetchFailed and OSError.
        """
        async with self.blobs.fetching.setdefault(digest, asyncio.Lock()):
            found = await self.blobs.run(self.blobs.touch, digest)
            if found is None:
                draft = self.blobs.partial / f"fetch-{digest}"
                async with self._slots:
                    one = self.under_way[digest] = Download(draft, size_bytes, self.blobs.run, self.limiter)
                    try:
                        found = await self._from_any(digest, holders, store_nodes)
                    finally:
                        self.fetched_bytes += one.received_bytes
                        del self.under_way[digest]
                self.arrived.add(digest)
                self.to_report.set()
            return found

    async def _from_any(self, digest: str, holders: Sequence[Holder], store_nodes: Sequence[Holder]) -> Path:
        errors: list[str] = []
        try:
            return await self._from_holders(digest, self._order(digest, holders), errors)
        except FetchFailed as error:
            # A busy node will send it later, so the object store is not needed.
            if error.retry_after_s or not store_nodes:
                raise
            unreachable = error.unreachable
        if self.object_store is not None and any(name == self.peer for name, _ in store_nodes):
            if path := await self._from_object_store(self.object_store, digest, errors):
                return path
        elif others := self._order(digest, store_nodes):
            return await self._from_holders(digest, others, errors)
        raise FetchFailed(_failure(digest, errors), unreachable=unreachable)

    async def _from_holders(self, digest: str, holders: Sequence[Holder], errors: list[str]) -> Path:
        busy: list[float] = []
        unreachable: list[str] = []
        answered: list[Holder] = []
        for name, address in holders:
            if self._excluded_until_s.get((digest, name), 0.0) > self.clock_s():
                errors.append(f"{name} delivered other bytes a while ago and is not asked")
                continue
            if wait_s := self.backoff.wait_s(name):
                errors.append(f"{name} did not answer lately and is left alone for {wait_s:.0f} s")
                unreachable.append(name)
                continue
            try:
                return await self._from_one(digest, name, partial(self._ask, digest, address, {SPREAD_HEADER: "1"}))
            except BusyError as error:
                busy.append(error.retry_after_s)
                answered.append((name, address))
                errors.append(f"{name}: {error}")
            except httpx.TransportError as error:
                self.backoff.failed(name)
                unreachable.append(name)
                errors.append(f"{name} at {address}: {str(error) or type(error).__name__}")
            except (httpx.HTTPError, httpx.InvalidURL, BlobError) as error:
                errors.append(f"{name} at {address}: {str(error) or type(error).__name__}")
        if len(answered) == 1 and unreachable:
            # It refused because there are other holders, but we cannot reach them.
            ((name, address),) = answered
            try:
                return await self._from_one(digest, name, partial(self._ask, digest, address, {}))
            except BusyError:
                pass
            except (httpx.HTTPError, BlobError) as error:
                errors.append(f"{name}: {str(error) or type(error).__name__}")
        raise FetchFailed(_failure(digest, errors), min(busy, default=0.0), bool(unreachable))

    def _order(self, digest: str, holders: Sequence[Holder]) -> list[Holder]:
        def rank(holder: Holder) -> bytes:
            return hashlib.blake2b(f"{self.peer} {holder[0]} {digest}".encode(), digest_size=8).digest()

        return sorted((h for h in holders if h[0] != self.peer), key=rank)

    @asynccontextmanager
    async def _ask(self, digest: str, address: str, headers: Mapping[str, str], have: int) -> AsyncIterator[Rest]:
        """A holder as a source. Raises BlobError, BusyError and httpx.HTTPError."""
        url = f"{address.rstrip('/')}/artifacts/{digest}"
        async with self.http.stream("GET", url, headers={**rest_headers(have), **headers}) as response:
            if response.status_code in (httpx.codes.SERVICE_UNAVAILABLE, httpx.codes.TOO_MANY_REQUESTS):
                raise BusyError(_retry_after_s(response))
            if response.status_code not in (httpx.codes.OK, httpx.codes.PARTIAL_CONTENT):
                raise BlobError(f"it answered {response.status_code} to GET {url}")
            yield rest_in(response, have)

    async def _from_one(self, digest: str, name: str, source: Source) -> Path:
        one = self.under_way[digest]
        try:
            await one.fetch(digest, source)
        except (FileTooLarge, WrongDigest):
            log.error("event=wrong_bytes digest=%s holder=%s", digest, name)
            self.wrong.add((digest, name))
            self._excluded_until_s[digest, name] = self.clock_s() + WRONG_BYTES_S
            self.to_report.set()
            raise
        await self.blobs.run(self.blobs.add_verified, one.path, digest)
        self.backoff.answered(name)
        self.fetched_files += 1
        return self.blobs.location(digest)

    async def _from_object_store(self, object_store: ObjectStore, digest: str, errors: list[str]) -> Path | None:
        try:
            return await self._from_one(digest, object_store.name, partial(object_store.open, digest))
        except NotStored as error:
            errors.append(str(error))
            self.absent.add(digest)
            self.to_report.set()
        except (FileTooLarge, WrongDigest) as error:
            errors.append(f"{object_store.name}: {error}")
        except BlobError as error:
            errors.append(str(error))
        return None


def _failure(digest: str, errors: Sequence[str]) -> str:
    return f"the file {digest} could not be fetched: " + ("; ".join(errors) or "no live node holds it")

"""Keeping a node's file store and the log consistent: listing, eviction and scrubbing.

list    report missing and additional copies to the log; delete unlisted files of this cluster, and keep
        those of other clusters as orphans; store metadata next to each listed file
evict   when over the quota: delete built projects without jobs, which count too; then release copies in the log before
        they are deleted; the log keeps the last copy
scrub   read every file again, slowly; replace damaged copies
"""

from __future__ import annotations

import asyncio
import hashlib
import logging
import random
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from executors.agent.artifacts.cluster_files import ClusterFiles
from executors.agent.context import BATCH, AgentContext
from executors.storage import metadata
from executors.storage.disk_errors import trouble_with
from executors.storage.limits import RateLimiter
from executors.storage.metadata import Orphan
from executors.storage.ownership import StoreOwnership
from executors.storage.store import StoredFile
from statemachine.commands import Command
from statemachine.commands.artifacts import AddHolder, DropHolder, ReleaseHolder
from statemachine.errors import Done
from statemachine.replica import ReplicaError
from statemachine.settings import Artifacts
from statemachine.state import State

log = logging.getLogger(__name__)

#: a copy that the log did not release is not asked for again for this time
REFUSED_S = 300.0
#: evict until this share of the quota is used
EVICT_TO = 0.95
#: bytes read between two waits for the rate limit
CHUNK_BYTES = 4 * 1024 * 1024


@dataclass(frozen=True, slots=True)
class FileRows:
    """What the replicated state says about files: all known digests, and those that one holder has."""

    known: frozenset[str]
    held: frozenset[str]


def file_rows(state: State, holder: str) -> FileRows:
    held = frozenset(d for d, row in state.artifacts.items() if holder in row.holders)
    return FileRows(frozenset(state.artifacts), held)


class Inventory:
    """The files of one node. Belongs to one event loop."""

    def __init__(
        self, context: AgentContext, cluster: ClusterFiles, fail: Callable[[str], None], check_now: Callable[[], None]
    ) -> None:
        """`fail` takes the text of an error; `check_now` asks for another listing soon."""
        self._context = context
        self._cluster = cluster
        self._ownership = StoreOwnership(context.blobs)
        self.name = context.peer
        #: unlike a bucket, a store always belongs to the cluster of its node
        self.other_owner = ""
        #: true once the files of other clusters have been set aside
        self.is_owned = False
        self._orphans: set[str] = set()
        #: held while orphans are moved or deleted
        self._moving = asyncio.Lock()
        #: by digest: a hash of the metadata that is on the disk
        self._described: dict[str, int] = {}
        self._fail = fail
        self._check_now = check_now
        self.files: list[StoredFile] = []
        #: wall time of the last listing; 0: none yet
        self.listed_at_ms = 0
        self.evicted = 0
        #: by digest: until when the log is not asked again to release it
        self._refused_until_s: dict[str, float] = {}

    async def reconcile(self) -> None:
        """List the directory and bring the log and the directory in line. Raises ReplicaError."""
        context = self._context
        # The state is read before the directory: a file is stored before its holder is reported.
        rows = await self._cluster.read(partial(file_rows, holder=context.peer))
        async with self._moving:
            self._orphans = await context.on_disk(self._ownership.orphans)
        await self.take_back_listed()
        self.files = await context.on_disk(context.blobs.stored)
        await context.on_disk(context.blobs.used_bytes)
        self.listed_at_ms = context.clock.wall_ms()
        stored = {file.digest for file in self.files}
        missing = sorted(rows.held - stored)
        strays = sorted(d for d in stored & rows.known if d not in rows.held)
        commands: list[Command] = [DropHolder(digest, context.peer) for digest in missing]
        # After a lost answer or a crash, a file may be here that the log does not attribute to this node.
        commands += [AddHolder(digest, context.peer) for digest in strays]
        await context.propose_all(commands)
        await self._set_aside_foreign(sorted(stored - rows.known))
        self._described = {digest: value for digest, value in self._described.items() if digest in stored}
        await self.write_metadata(sorted(stored & rows.known))
        age_s = context.options.blob_min_age_s
        unnamed = await context.on_disk(context.blobs.unreferenced, rows.known, age_s)
        gone = await self._cluster.unlisted([digest for digest in unnamed if digest in stored], context.peer)
        swept = set(await context.on_disk(context.blobs.sweep, gone, age_s))
        self.files = [file for file in self.files if file.digest not in swept and file.digest not in self._orphans]
        if swept or missing or strays:
            log.info("event=files_listed deleted=%d missing=%d found=%d", len(swept), len(missing), len(strays))

    async def _set_aside_foreign(self, unlisted: Sequence[str]) -> None:
        """Turn the unlisted files of other clusters into orphans. The remaining files then belong to this cluster."""
        context, ownership, cluster_id = self._context, self._ownership, self._cluster.cluster_id
        foreign = await context.on_disk(ownership.foreign, unlisted, cluster_id)
        if orphans := await self._cluster.unlisted(sorted(foreign), context.peer):
            async with self._moving:
                await context.on_disk(ownership.set_aside, orphans)
                self._orphans = self._orphans.union(orphans)
        if await context.on_disk(ownership.owner) != cluster_id:
            await context.on_disk(ownership.set_owner, cluster_id)
        self.is_owned = True

    async def take_back_listed(self) -> None:
        """Return the orphans that the cluster now lists to the store. Raises ReplicaError and OSError."""
        context = self._context
        async with self._moving:
            listed = await self._cluster.listed(self._orphans) if self._orphans else set()
            if not listed:
                return
            await context.on_disk(self._ownership.take_back, listed)
            self._orphans = self._orphans - listed
        await context.on_disk(context.blobs.used_bytes)
        await context.propose_all([AddHolder(digest, context.peer) for digest in sorted(listed)])

    async def write_metadata(self, digests: Sequence[str] = ()) -> None:
        """Update the metadata of these files and of newly stored ones. Raises ReplicaError."""
        blobs = self._context.blobs
        records = await self._cluster.metadata([*digests, *blobs.undescribed.copy()])

        def write() -> None:
            for digest, record in records.items():
                fingerprint = hash(metadata.encode(record))
                if digest in blobs.undescribed or self._described.get(digest) != fingerprint:
                    self._ownership.write_metadata(digest, record)
                    self._described[digest] = fingerprint
                    blobs.undescribed.discard(digest)

        try:
            if records:
                await self._context.on_disk(write)
        except OSError as error:
            # On a full disk, the deletions that follow must still run.
            self._fail(f"the metadata of files cannot be written: {trouble_with(blobs.root, error)}")

    async def orphans(self) -> set[str]:
        """Return the digests of the orphans in this node's store. Raises ReplicaError."""
        return self._orphans - await self._cluster.listed(self._orphans) if self._orphans else set()

    async def describe(self, digests: Sequence[str]) -> list[Orphan]:
        """Read the metadata of orphans. Raises OSError."""
        return await self._context.on_disk(self._ownership.describe, digests)

    async def purge(self, digests: Sequence[str]) -> list[str]:
        """Delete those of `digests` that are orphans, and return them. Raises ReplicaError and OSError."""
        context = self._context
        async with self._moving:
            orphans = await self._cluster.unlisted([d for d in digests if d in self._orphans], context.peer)
            await context.on_disk(self._ownership.purge, orphans)
            self._orphans = self._orphans.difference(orphans)
        self._check_now()
        return orphans

    async def evict(self, wanted_bytes: int = 0) -> None:
        """Delete the least recently used files until the store, with `wanted_bytes` more, is within its quota."""
        blobs = self._context.blobs
        if not blobs.quota_bytes:
            return
        projects = self._context.projects
        most = blobs.quota_bytes - wanted_bytes - (projects.size_bytes if projects is not None else 0)
        if blobs.taken_bytes <= most or await self._context.on_disk(blobs.used_bytes) <= most:
            return
        if projects is not None and await projects.delete_unused():
            await self.evict(wanted_bytes)
            return
        self.files = await self._context.on_disk(blobs.stored)
        excess = blobs.taken_bytes - min(most, int(blobs.quota_bytes * EVICT_TO))
        now = self._context.clock.boot_s()
        unused_since_s = self._context.clock.wall_ms() / 1000 - self._context.options.evict_min_age_s
        chosen: list[StoredFile] = []
        for file in sorted(self.files, key=lambda file: file.used_s):
            if excess <= 0 or len(chosen) >= BATCH:
                break
            if file.used_s > unused_since_s or file.digest in self._context.transfers.arrived:
                continue  # the log may not know yet that it is here
            if self._refused_until_s.get(file.digest, 0.0) <= now and blobs.begin_delete(file.digest):
                chosen.append(file)
                excess -= file.size_bytes
        await self._release(chosen)
        if not chosen:
            self._fail(
                f"the store is over its quota of {blobs.quota_bytes} bytes and no file can be deleted{self._hint()}"
            )

    async def _release(self, chosen: list[StoredFile]) -> None:
        """Release copies in the log, and delete those that it released."""
        if not chosen:
            return
        context, blobs, now = self._context, self._context.blobs, self._context.clock.boot_s()
        try:
            results = await context.propose([ReleaseHolder(file.digest, context.peer) for file in chosen])
        except ReplicaError:
            # They may have been released; the next listing reports them as additional copies.
            for file in chosen:
                blobs.cancel_delete(file.digest)
            raise
        back: list[Command] = []
        freed = 0
        for file, result in zip(chosen, results, strict=True):
            if not isinstance(result, Done):
                blobs.cancel_delete(file.digest)
                self._refused_until_s[file.digest] = now + REFUSED_S
            elif not result.value:
                # The log does not know this copy, so it did not check that there is another one.
                blobs.cancel_delete(file.digest)
                self._check_now()
            elif await context.on_disk(blobs.finish_delete, file.digest):
                freed += file.size_bytes
                self.evicted += 1
            else:
                back.append(AddHolder(file.digest, context.peer))
        if back:
            await context.propose(back)
        if freed:
            log.info("event=evicted bytes=%d asked=%d", freed, len(chosen))

    async def make_room(self, digest: str, size_bytes: int) -> bool:
        """Evict until a file fits into the quota; false when it does not."""
        blobs = self._context.blobs
        if not blobs.quota_bytes or blobs.taken_bytes + size_bytes <= blobs.quota_bytes:
            return True
        await self.evict(size_bytes)
        if blobs.taken_bytes + size_bytes <= blobs.quota_bytes:
            return True
        self._fail(f"no room for the file {digest} of {size_bytes} bytes within the quota{self._hint()}")
        return False

    def _hint(self) -> str:
        return "; orphans count towards it, see `ringrift-node artifacts orphans`" if self._orphans else ""


class Scrubber:
    """Reads the stored files again and replaces damaged copies. Belongs to one event loop."""

    def __init__(self, context: AgentContext, rng: random.Random) -> None:
        self._context = context
        self._rng = rng
        self._limiter = RateLimiter(context.options.scrub_bytes_per_s)
        #: every file is read once in this time
        self.every_ms = Artifacts().scrub_ms
        #: files that other nodes reported as damaged here; they are read first
        self.doubted: set[str] = set()
        self.scrubbed = self.quarantined = 0

    async def read_all(self) -> None:
        """Read every file once, spread over `every_ms`."""
        files = await self._context.on_disk(self._context.blobs.digests)
        order = sorted(files)
        # A random start, so that a node that restarts often reaches every file.
        at = self._rng.randrange(len(order)) if order else 0
        began = self._context.clock.boot_s()
        for done, digest in enumerate(order[at:] + order[:at], 1):
            await self._read_again(digest)
            await self._rest(began + done * self.every_ms / 1000 / len(order))
        if not order:
            await self._rest(began + self._context.options.storage_every_s)

    async def _rest(self, until_s: float) -> None:
        """Wait, but check reported files at once."""
        while True:
            for digest in sorted(self.doubted):
                await self._read_again(digest)
            left_s = until_s - self._context.clock.boot_s()
            if left_s <= 0:
                return
            await asyncio.sleep(min(left_s, self._context.options.storage_every_s))

    async def _read_again(self, digest: str) -> None:
        """Check the digest of one file, and replace it if it is damaged."""
        path = self._context.blobs.path(digest)
        doubted = digest in self.doubted
        self.doubted.discard(digest)
        if path is None:
            return
        try:
            actual = await self.digest(path)
        except FileNotFoundError:
            return  # evicted meanwhile
        self.scrubbed += 1
        if actual == digest:
            if doubted:
                await self._context.propose([AddHolder(digest, self._context.peer)])
            return
        await self.replace_bad_copy(digest)

    async def digest(self, path: Path) -> str:
        """The sha256 of a file, read within the rate limit. Raises OSError."""
        hashed = hashlib.sha256()
        with path.open("rb") as file:
            while chunk := await self._context.on_disk(file.read, CHUNK_BYTES):
                await self._context.on_disk(hashed.update, chunk)
                await self._limiter.take(len(chunk))
        return hashed.hexdigest()

    async def replace_bad_copy(self, digest: str) -> None:
        """Quarantine a damaged copy, report it, and fetch a good one."""
        aside = await self._context.on_disk(self._context.blobs.quarantine, digest)
        self.quarantined += 1
        log.error("event=bad_copy digest=%s kept_at=%s", digest, aside)
        await self._context.propose([DropHolder(digest, self._context.peer)])
        item = await self._context.resolved(digest)
        if item.holders:
            await self._context.transfers.fetch(item, partial(self._context.resolved, digest))

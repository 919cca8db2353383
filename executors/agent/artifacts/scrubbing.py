"""Slowly rereads every file of a node's artifact store, and replaces corrupt copies.

Files that may have been changed, or that other nodes have reported, do not wait for their turn.
"""

from __future__ import annotations

import asyncio
import hashlib
import logging
import random
from functools import partial
from pathlib import Path

from executors.agent.artifacts.node_store import NodeStore
from executors.agent.replica_client import ReplicaClient
from executors.machine.host import Clock
from executors.storage import verified_marks
from executors.storage.limits import RateLimiter
from statemachine.commands.artifacts import AddHolder, DropHolder
from statemachine.settings import Artifacts

log = logging.getLogger(__name__)

#: Number of bytes that the scrubber reads between calls to the rate limiter.
CHUNK_BYTES = 4 * 1024 * 1024


class ChecksumScrubber:
    """Verifies the checksums of stored files and replaces corrupt copies. Use it from a single event loop."""

    def __init__(self, store: NodeStore, replica: ReplicaClient, clock: Clock, rng: random.Random) -> None:
        self._store = store
        self._replica = replica
        self._clock = clock
        self._rng = rng
        self._limiter = RateLimiter(store.options.scrub_bytes_per_s)
        #: Every file is verified once per interval.
        self.every_ms = Artifacts().scrub_ms
        #: Local files that other nodes reported as corrupt. These are verified first.
        self.doubted: set[str] = set()
        self.scrubbed = self.quarantined = 0

    async def verify_all_files(self) -> None:
        """Verify every file once, spreading the reads over `every_ms`."""
        files = await self._store.run_in_disk_pool(self._store.blobs.digests)
        sorted_digests = sorted(files)
        # Start at a random file, so that a node that restarts often still verifies every file.
        start_index = self._rng.randrange(len(sorted_digests)) if sorted_digests else 0
        start_s = self._clock.boot_s()
        for verified_count, digest in enumerate(sorted_digests[start_index:] + sorted_digests[:start_index], 1):
            await self._verify_file(digest)
            await self._verify_suspect_files_while_waiting(
                start_s + verified_count * self.every_ms / 1000 / len(sorted_digests)
            )
        if not sorted_digests:
            await self._verify_suspect_files_while_waiting(start_s + self._store.options.storage_every_s)

    async def _verify_suspect_files_while_waiting(self, until_s: float) -> None:
        """Sleep until `until_s`, but keep verifying files that are reported as corrupt or may have changed."""
        while True:
            await self._handle_known_suspects()
            await self._verify_unmarked_files()
            remaining_s = until_s - self._clock.boot_s()
            if remaining_s <= 0:
                return
            await asyncio.sleep(min(remaining_s, self._store.options.storage_every_s))

    async def _handle_known_suspects(self) -> None:
        await self._report_and_replace_quarantined_files()
        for digest in sorted(self.doubted):
            await self._verify_file(digest)

    async def _verify_unmarked_files(self) -> None:
        """Verify the files that lack the mark of `verified_marks`, models first."""
        unverified = self._store.blobs.integrity.unverified
        digests = unverified.copy()
        if not digests:
            return
        models = await self._replica.read(lambda state: digests.intersection(state.models))
        for digest in (*sorted(models), *sorted(digests - models)):
            if digest in unverified:
                await self._verify_file(digest)
                await self._handle_known_suspects()

    async def _verify_file(self, digest: str) -> None:
        """Verify the digest of one file, and replace the file if it is corrupt."""
        path = self._store.blobs.path(digest)
        was_reported = digest in self.doubted
        self.doubted.discard(digest)
        self._store.blobs.integrity.unverified.discard(digest)
        if path is None:
            return
        try:
            status = await self._store.run_in_disk_pool(path.stat)
            actual_digest = await self.compute_file_digest(path)
            current_status = await self._store.run_in_disk_pool(path.stat)
            if current_status.st_ino != status.st_ino:
                return  # A verified file has replaced this one.
            is_unchanged = current_status.st_mtime_ns == status.st_mtime_ns
            if actual_digest == digest and is_unchanged and not verified_marks.is_verified(status):
                await self._store.run_in_disk_pool(verified_marks.mark_as_verified, path)
        except FileNotFoundError:
            return  # The file was evicted in the meantime.
        self.scrubbed += 1
        if actual_digest == digest:
            if was_reported:
                await self._replica.propose([AddHolder(digest, self._store.peer)])
            return
        await self.replace_bad_copy(digest)

    async def compute_file_digest(self, path: Path) -> str:
        """Compute the SHA-256 digest of a file, reading within the rate limit. Raises OSError."""
        hasher = hashlib.sha256()
        with path.open("rb") as file:
            while chunk := await self._store.run_in_disk_pool(file.read, CHUNK_BYTES):
                await self._store.run_in_disk_pool(hasher.update, chunk)
                await self._limiter.wait_for_bandwidth(len(chunk))
        return hasher.hexdigest()

    async def replace_bad_copy(self, digest: str) -> None:
        """Quarantine a corrupt copy, report it to the cluster, and fetch an intact copy."""
        blobs = self._store.blobs
        if quarantine_path := await self._store.run_in_disk_pool(blobs.quarantine, digest):
            blobs.integrity.unreported_quarantined[digest] = quarantine_path
        await self._report_and_replace_quarantined_files()

    async def _report_and_replace_quarantined_files(self) -> None:
        blobs = self._store.blobs
        unreported = blobs.integrity.unreported_quarantined
        missing_digests = []
        for digest in unreported.copy():
            await self._replica.propose([DropHolder(digest, self._store.peer)])
            if blobs.path(digest) is None:
                missing_digests.append(digest)
            else:
                # The job that found the corrupt copy has already fetched an intact one.
                await self._replica.propose([AddHolder(digest, self._store.peer)])
            if quarantine_path := unreported.pop(digest, None):
                self.quarantined += 1
                log.error("event=bad_copy digest=%s kept_at=%s", digest, quarantine_path)
        for digest in missing_digests:
            await self._fetch_intact_copy(digest)

    async def _fetch_intact_copy(self, digest: str) -> None:
        artifact = await self._replica.resolve_file_holders(digest)
        if artifact.holders:
            await self._store.transfers.fetch(artifact, partial(self._replica.resolve_file_holders, digest))

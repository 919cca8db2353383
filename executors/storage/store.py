"""A content-addressed file store, in which each file is named by its SHA-256 digest.

    <root>/ab/abcdef...       a complete, verified, read-only file; its mtime is its last use; see `verified_marks`
    <root>/ab/abcdef....json  the file's metadata; see `ownership`, which also covers cluster and orphans/
    <root>/partial/...        files being written, fetched or received; interrupted fetches resume from here
    <root>/spare-space        see `spare_space`
    <root>/working-copies/    see `working_copies`
    <root>/quarantine/...     corrupt copies, kept temporarily for inspection

A file gets its final name through a single rename after it has been verified and synced. It never changes afterwards.
Every writer reserves its disk space first; see `reservations`.

Deleting a copy that the cluster relies on takes three steps: call `begin_delete`, release the copy in the Raft log, and
call `finish_delete`. The last step deletes nothing if the file was stored or pinned again in the meantime.
"""

from __future__ import annotations

import asyncio
import contextlib
import hashlib
import os
import time
import uuid
from collections import Counter
from collections.abc import AsyncIterator, Awaitable, Callable, Collection, Iterator, Mapping, Sequence
from concurrent.futures import Executor
from contextlib import asynccontextmanager, contextmanager
from dataclasses import dataclass
from pathlib import Path
from threading import Lock
from weakref import WeakValueDictionary

from executors.storage import verified_marks
from executors.storage.directory_archive import measure_total_bytes
from executors.storage.disk_errors import exists_or_raise, is_out_of_space_error
from executors.storage.durable_files import sync_descriptor, sync_directory
from executors.storage.integrity import StoreIntegrity, require_unchanged_file
from executors.storage.paced_writes import copy_scratch_file, write_back_in_steps
from executors.storage.reservations import DiskReservations, NoRoom, Reservation
from executors.storage.waiting_jobs import WaitingJobs
from executors.storage.working_copies import WORKING_COPIES_DIR, WorkingCopies
from executors.storage.writers import BlobWriter
from executors.threads import run_in_thread_pool

#: How long corrupt copies are kept in quarantine.
QUARANTINE_RETENTION_S = 7 * 86_400.0
#: Partial files are kept at least this long, so that their transfer can resume.
PARTIAL_RETENTION_S = 3600.0
_HEX = frozenset("0123456789abcdef")


@dataclass(frozen=True, slots=True)
class StoredFile:
    """A file in the store. `used_s` is the wall-clock time of its last use."""

    digest: str
    size_bytes: int
    used_s: float
    #: Whether a job directory has a hard link to the file, so that deleting the file frees no disk space.
    is_linked: bool = False


def get_metadata_file_path(file: Path) -> Path:
    """Return where the metadata of a stored file is kept."""
    return file.with_suffix(".json")


class BlobStore:
    """A node's file store. The synchronous methods are thread-safe and block on disk I/O."""

    def __init__(
        self,
        root: Path,
        pool: Executor | None = None,
        quota_bytes: int = 0,
        compute_threshold_bytes: Callable[[int], int] = lambda total_bytes: 0,
        protected_bytes: int = 0,
    ) -> None:
        """Open the store. `DiskReservations` explains the last two parameters."""
        self.root = root
        self.partial = root / "partial"
        self.partial.mkdir(parents=True, exist_ok=True)
        self.reservations = DiskReservations(self.partial, compute_threshold_bytes, protected_bytes)
        self.working_copies = WorkingCopies(
            root / WORKING_COPIES_DIR, self._measure_room_for_working_copies, self._measure_unprotected_bytes
        )
        self.reservations.measure_working_copy_bytes = self.working_copies.measure_reserved_bytes
        self.integrity = StoreIntegrity(self.quarantine)
        #: Tries to free the disk space for a partial file of a given size. Set while the storage service runs.
        self.free_space_for_file: Callable[[Path, int], Awaitable[None]] | None = None
        #: Deletes forgotten files and spare games, so that so many more bytes fit. Set by the storage service.
        self.free_quota: Callable[[int], Awaitable[None]] | None = None
        self._quarantine = root / "quarantine"
        #: The directory for files of other clusters. They count towards the quota, but this class never deletes them.
        self.orphans = root / "orphans"
        #: Digests of files that this process has stored and whose metadata has not been written yet.
        self.awaiting_metadata: set[str] = set()
        #: The thread pool for hashing and writing. None selects the event loop's default executor.
        self.pool = pool
        #: The maximum total size of the store. 0 means no limit.
        self.quota_bytes = quota_bytes
        #: The total size of all files, measured at the last directory scan and updated incrementally since then.
        self.used_bytes = 0
        #: The number of stored files, without partial files and orphans. It is kept up to date like `used_bytes`.
        self.file_count = 0
        self._added_sizes_by_scan: dict[int, dict[str, int]] = {}
        #: A lock per digest, held by the fetch that writes the file. The agents for a node and its SSH hosts share a
        #: store.
        self.fetching: WeakValueDictionary[str, asyncio.Lock] = WeakValueDictionary()
        self.waiting_jobs = WaitingJobs()
        self._pins: Counter[str] = Counter()
        #: Held while a file is added to or removed from the store.
        self._namespace_lock = Lock()
        self._deleting: set[str] = set()
        #: The files that the cluster has listed since they were last stored, so that no result waits to register them.
        #: Metadata files cannot replace this set: a full disk refuses them, and they survive a new upload of a file.
        self._once_listed: set[str] = set()

    def _measure_room_for_working_copies(self) -> int:
        min_free_bytes = self.reservations.measure_min_free_bytes()
        # Leave a margin, so that the job's first output does not make the disk low.
        return self._measure_free_bytes_after_transfers() - min_free_bytes - min_free_bytes // 4

    def _measure_unprotected_bytes(self) -> int:
        # Leave the protected space twice, because jobs write their outputs without a reservation.
        return self._measure_free_bytes_after_transfers() - 2 * self.reservations.protected_bytes

    def _measure_free_bytes_after_transfers(self) -> int:
        unreserved_bytes = self.reservations.measure_room_bytes() + self.reservations.measure_min_free_bytes()
        return unreserved_bytes + self.working_copies.measure_reserved_bytes()

    async def run_in_thread[**P, T](self, call: Callable[P, T], *args: P.args, **kwargs: P.kwargs) -> T:
        """Run a blocking call on the store's threads."""
        return await run_in_thread_pool(self.pool, call, *args, **kwargs)

    @asynccontextmanager
    async def reserve_space(self, partial: Path, size_bytes: int) -> AsyncIterator[Reservation]:
        """Reserve the space for a copy until the block ends. Raises NoRoom and OSError.

        The partial file is deleted if it is refused or meets a full disk.
        """
        with contextlib.closing(self.reservations.open(partial)) as reservation:
            try:
                await self.make_room(reservation, size_bytes)
                yield reservation
            except OSError as error:
                if is_out_of_space_error(error):
                    reservation.keep_s = 0.0
                    await self.run_in_thread(partial.unlink, missing_ok=True)
                raise

    async def make_room(self, reservation: Reservation, size_bytes: int) -> None:
        """Grow a reservation, and free disk space for it if necessary. Raises NoRoom and OSError."""
        await self.free_quota_for_file(size_bytes, reservation.path)
        try:
            await self.run_in_thread(reservation.grow, size_bytes)
        except NoRoom:
            if self.free_space_for_file is None:
                raise
            await self.free_space_for_file(reservation.path, size_bytes)
            await self.run_in_thread(reservation.grow, size_bytes)

    async def make_room_for_archives(self, paths: Sequence[Path]) -> None:
        """Free the space for packing the directories among a job's results. The packing itself reports any error."""

        def measure_directory_bytes() -> int:
            return sum(measure_total_bytes(path) for path in paths if path.is_dir() and not path.is_symlink())

        with contextlib.suppress(OSError):
            await self.make_room_for_result(await self.run_in_thread(measure_directory_bytes))

    async def make_room_for_result(self, size_bytes: int) -> None:
        """Free the space for writing a job's result. The writing itself reports any error."""
        reservation = self.reservations.open(self.partial / f"write-{uuid.uuid4().hex}", is_result=True)
        with contextlib.suppress(OSError), contextlib.closing(reservation):
            if size_bytes:
                await self.make_room(reservation, size_bytes)

    async def free_quota_for_file(self, size_bytes: int, partial: Path | None = None) -> None:
        """Delete forgotten files, spare copies of games and old files, if `size_bytes` do not fit within the quota."""
        if self.free_quota is not None and not self.fits_within_quota(size_bytes, partial):
            await self.free_quota(size_bytes + self.reservations.count_reserved_bytes(except_for=partial))

    def fits_within_quota(self, size_bytes: int, partial: Path | None = None) -> bool:
        """Return whether `size_bytes` fit beside the files in progress, other than `partial`. Does not block."""
        reserved_bytes = self.reservations.count_reserved_bytes(except_for=partial)
        return not self.quota_bytes or self.used_bytes + reserved_bytes + size_bytes <= self.quota_bytes

    def path_for_digest(self, digest: str) -> Path:
        """Return the path for a digest, whether or not the file exists. Raises ValueError if the digest is invalid."""
        if len(digest) != 64 or not set(digest) <= _HEX:
            raise ValueError(f"{digest!r} is not a valid SHA-256 digest (expected 64 lower-case hex digits)")
        return self.root / digest[:2] / digest

    def get_fetch_path(self, digest: str) -> Path:
        """Return the partial file into which this node downloads a file."""
        return self.partial / f"fetch-{digest}"

    def path(self, digest: str) -> Path | None:
        """Return the path of a stored file, or None if the store does not have the file."""
        path = self.path_for_digest(digest)
        return path if path.is_file() else None

    def touch(self, digest: str) -> Path | None:
        """Mark a file as just used and return its path, or None. Eviction removes least recently used files first."""
        path = self.path(digest)
        if path is not None:
            with contextlib.suppress(FileNotFoundError):
                if not verified_marks.record_use(path):
                    self.integrity.unverified.add(digest)
        return path

    def touch_if_intact(self, digest: str) -> Path | None:
        """Like `touch`, for a reader that does not verify the file. A file that was changed is quarantined."""
        return self.touch(digest) if self.integrity.verify_or_quarantine(self.path_for_digest(digest)) else None

    def list_stored_files(self) -> list[StoredFile]:
        """Scan the store and return all files. Unverified files are noted for the scrubber."""
        files = []
        for path in self._iter_stored_paths():
            with contextlib.suppress(FileNotFoundError):
                file_stat = path.stat()
                if not verified_marks.is_verified(file_stat):
                    self.integrity.unverified.add(path.name)
                files.append(StoredFile(path.name, file_stat.st_size, file_stat.st_mtime, file_stat.st_nlink > 1))
        return files

    def digests(self) -> set[str]:
        """Scan the store and return the digests of all files."""
        return {path.name for path in self._iter_stored_paths()}

    def measure_used_bytes(self) -> int:
        """Scan the store and return the total size of all files, including partial files and orphans."""
        with self._collect_added_files() as added_sizes:
            other_bytes = 0
            for path in (*self.partial.iterdir(), *self.orphans.glob("?" * 64)):
                with contextlib.suppress(FileNotFoundError):
                    other_bytes += path.stat().st_size
            sizes = {file.digest: file.size_bytes for file in self.list_stored_files()}
            with self._namespace_lock:
                sizes |= added_sizes  # The scan misses a file that arrives in a directory that it has passed.
                self.file_count = len(sizes)
                self.used_bytes = other_bytes + sum(sizes.values())
                return self.used_bytes

    @contextlib.contextmanager
    def _collect_added_files(self) -> Iterator[dict[str, int]]:
        """Yield a mapping that receives the digest and size of each file that is stored until the block ends."""
        added_sizes: dict[str, int] = {}
        with self._namespace_lock:
            self._added_sizes_by_scan[id(added_sizes)] = added_sizes
        try:
            yield added_sizes
        finally:
            with self._namespace_lock:
                del self._added_sizes_by_scan[id(added_sizes)]

    def _iter_stored_paths(self) -> Iterator[Path]:
        return (f for d in self.root.iterdir() if len(d.name) == 2 for f in d.iterdir() if len(f.name) == 64)

    def writer(self, most: int | None = None, *, is_result: bool = True) -> BlobWriter:
        """Start writing a file whose digest is not yet known, with an optional size limit in bytes.

        Only a result, which this node has produced, may cross the low-disk threshold.
        """
        partial = self.partial / f"write-{uuid.uuid4().hex}"
        return BlobWriter(self.add_verified_file, self.reservations.open(partial, is_result=is_result), most)

    def add(self, data: bytes) -> str:
        """Store `data` as a file and return its digest."""
        writer = self.writer()
        try:
            writer.write(data)
            return writer.commit()
        finally:
            writer.abandon()  # This has no effect after a successful commit.

    def add_local_file(self, source: Path) -> tuple[str, int]:
        """Hash a local file, link it into the store, and return its digest and size. Raises OSError.

        Do not modify the source afterwards, because the stored file may be a hard link to it. A source that has
        another name, for example in a job's cache, is copied instead.
        """
        with source.open("rb") as file:
            hashed_status = os.fstat(file.fileno())
            digest = hashlib.file_digest(file, "sha256").hexdigest()
            if not self.keep_file_if_already_stored(digest):
                self._link_or_copy_into_store(source, digest, hashed_status)
        return digest, hashed_status.st_size

    def _link_or_copy_into_store(self, source: Path, digest: str, hashed_status: os.stat_result) -> None:
        partial = self.partial / f"adopt-{digest}-{os.getpid()}-{time.monotonic_ns()}"
        with contextlib.closing(self.reservations.open(partial, is_result=True)) as reservation:
            try:
                if source.stat().st_nlink == 1:
                    with contextlib.suppress(OSError):
                        os.link(source, partial)
                if not partial.exists():
                    reservation.grow(hashed_status.st_size)
                    copy_scratch_file(source, partial)
                write_back_in_steps(partial)
                require_unchanged_file(source, hashed_status)
                self.add_verified_file(partial, digest)
            except OSError:
                partial.unlink(missing_ok=True)
                raise

    def keep_file_if_already_stored(self, digest: str) -> bool:
        """Return whether the store already has the file intact, and cancel any pending deletion of it."""
        self.integrity.verify_or_quarantine(self.path_for_digest(digest))
        with self._namespace_lock:
            self._deleting.discard(digest)
            self._once_listed.discard(digest)
            try:
                self.path_for_digest(digest).chmod(
                    0o444
                )  # Updates the ctime, which `collect_garbage` uses as the file's age.
            except FileNotFoundError:
                return False
            self.awaiting_metadata.add(digest)
            return self.touch(digest) is not None

    def add_verified_file(self, partial: Path, digest: str) -> None:
        """Sync a verified partial file and move it to its final name."""
        self._add_verified_files({digest: partial})

    def add_verified_contents(self, contents: Mapping[str, bytes]) -> None:
        """Durably store small files, given by their verified digests. Raises NoRoom and OSError."""
        suffix = f"{os.getpid()}-{time.monotonic_ns()}"
        partials = {digest: self.partial / f"batch-{digest}-{suffix}" for digest in contents}
        # One reservation for the whole batch measures the disk once instead of once per file.
        with contextlib.closing(self.reservations.open(self.partial / f"batch-{suffix}")) as reservation:
            reservation.other_paths = frozenset(partials.values())
            reservation.grow(sum(len(content) for content in contents.values()))
            try:
                for digest, partial in partials.items():
                    partial.write_bytes(contents[digest])
                self._add_verified_files(partials)
            except OSError:
                for partial in partials.values():
                    partial.unlink(missing_ok=True)
                raise

    def _add_verified_files(self, partials: Mapping[str, Path]) -> None:
        """Sync partial files, given by digest, and move them to their final names.

        Each step is done for all files before the next, so that one commit of the file system's journal covers many.
        """
        finals = {digest: self.path_for_digest(digest) for digest in partials}
        for partial in partials.values():
            verified_marks.mark_as_verified(partial)
            with partial.open("rb", buffering=0) as file:
                sync_descriptor(file.fileno())
        directories = {final.parent for final in finals.values()}
        if new_directories := [directory for directory in directories if not directory.is_dir()]:
            for directory in new_directories:
                directory.mkdir(exist_ok=True)
            sync_directory(self.root)
        for digest, partial in partials.items():
            partial.chmod(0o444)
            with self._namespace_lock:
                self._deleting.discard(digest)
                self._once_listed.discard(digest)
                size_bytes = partial.stat().st_size
                self.used_bytes += size_bytes
                is_new = not finals[digest].exists()
                partial.replace(finals[digest])
                for added_sizes in self._added_sizes_by_scan.values():
                    added_sizes[digest] = size_bytes
                self.file_count += is_new
                self.awaiting_metadata.add(digest)
        for directory in directories:
            sync_directory(directory)

    def read_small_file(self, digest: str, max_bytes: int) -> bytes | None:
        """Return a file's contents and mark it as just used. Return None if it is missing, unreadable or too large."""
        try:
            with self.path_for_digest(digest).open("rb", buffering=0) as file:
                if os.fstat(file.fileno()).st_size > max_bytes:
                    return None
                self.touch(digest)
                return file.readall()
        except OSError:
            return None

    def begin_delete(self, digest: str) -> bool:
        """Start deleting a file, or return False if it is pinned. Follow with `finish_delete` or `cancel_delete`."""
        with self._namespace_lock:
            if self._pins[digest] > 0:
                return False
            self._deleting.add(digest)
            return True

    def finish_delete(self, digest: str) -> bool:
        """Delete a file after its release is committed to the Raft log.

        Return False, and keep the file, if it was stored or pinned again since `begin_delete`.
        """
        with self._lock_for_deletion(digest):
            if digest not in self._deleting or self._pins[digest] > 0:
                return False
            self._deleting.discard(digest)
            self._delete_file_and_metadata(digest)
            return True

    @contextmanager
    def _lock_for_deletion(self, digest: str) -> Iterator[None]:
        """Hold the namespace lock, and keep the file open until the lock is free again.

        Freeing the blocks of a large file can take seconds, and happens when the file is closed. Event loops wait for
        the lock when they pin a file.
        """
        with contextlib.ExitStack() as open_files:
            with contextlib.suppress(OSError):
                open_files.enter_context(self.path_for_digest(digest).open("rb", buffering=0))
            with self._namespace_lock:
                yield

    def _delete_file_and_metadata(self, digest: str) -> None:
        path = self.path_for_digest(digest)
        with contextlib.suppress(FileNotFoundError):
            size_bytes = path.stat().st_size
            path.unlink()
            self.used_bytes -= size_bytes
            self.file_count -= 1
        get_metadata_file_path(path).unlink(missing_ok=True)
        self.awaiting_metadata.discard(digest)
        self._once_listed.discard(digest)

    def move_into_store(self, source: Path, digest: str) -> None:
        """Move a file and its metadata into the store, unless the store has the file or `source` is gone.

        Nothing is flushed: after a crash the file is in one of the two places.
        """
        final = self.path_for_digest(digest)
        final.parent.mkdir(exist_ok=True)
        with self._namespace_lock, contextlib.suppress(FileNotFoundError):
            if not final.exists():
                source.chmod(0o444)
                source.replace(final)
                self.file_count += 1
                self.awaiting_metadata.add(digest)
                get_metadata_file_path(source).replace(get_metadata_file_path(final))

    def move_out_of_store(self, digest: str, target: Path) -> None:
        """Move a file out of the store, and delete its metadata."""
        with self._namespace_lock:
            with contextlib.suppress(FileNotFoundError):
                self.path_for_digest(digest).replace(target)
                self.file_count -= 1
            get_metadata_file_path(self.path_for_digest(digest)).unlink(missing_ok=True)
            self.awaiting_metadata.discard(digest)

    def cancel_delete(self, digest: str) -> None:
        with self._namespace_lock:
            self._deleting.discard(digest)

    def quarantine(self, digest: str) -> Path | None:
        """Move a corrupt copy to the quarantine directory and return its new path, or None if the file is missing."""
        self._quarantine.mkdir(exist_ok=True)
        quarantine_path = self._quarantine / f"{digest}-{time.time_ns()}"
        try:
            with self._namespace_lock:
                self.path_for_digest(digest).rename(quarantine_path)
                self.used_bytes -= quarantine_path.stat().st_size
                self.file_count -= 1
        except FileNotFoundError:
            return None
        sync_directory(self.path_for_digest(digest).parent)
        os.utime(quarantine_path)
        return quarantine_path

    @contextmanager
    def pin_files(self, digests: Collection[str]) -> Iterator[None]:
        """Protect files from `collect_garbage` and eviction until the block ends."""
        with self._namespace_lock:
            self._pins.update(digests)
        try:
            yield
        finally:
            with self._namespace_lock:
                self._pins.subtract(digests)
                for digest in digests:
                    if self._pins[digest] <= 0:
                        self._pins.pop(digest, None)

    def mark_as_listed(self, digests: Collection[str]) -> None:
        """Record that the cluster lists stored files, which makes them garbage as soon as it forgets them."""
        self._once_listed.update(digests)

    def list_unpinned_once_listed_digests(self) -> list[str]:
        """Return the unpinned files that the cluster has listed since they were last stored."""
        with self._namespace_lock:
            return [digest for digest in self._once_listed.copy() if self._pins[digest] <= 0]

    def delete_once_listed_files(self, digests: Collection[str]) -> list[str]:
        """Delete files of any age, except those that are pinned or were stored again. Return the deleted digests."""
        deleted = []
        for digest in digests:
            with self._lock_for_deletion(digest):
                if digest in self._once_listed and self._pins[digest] <= 0:
                    self._delete_file_and_metadata(digest)
                    deleted.append(digest)
        return deleted

    def find_unreferenced_digests(self, named: Collection[str], min_age_s: float) -> list[str]:
        """Return the digests of unpinned files that are not in `named` and are older than `min_age_s`. Blocks."""
        return [
            path.name
            for path in self._iter_stored_paths()
            if path.name not in named and self._is_file_old_and_unpinned(path, min_age_s)
        ]

    def _is_file_old_and_unpinned(self, path: Path, min_age_s: float) -> bool:
        with contextlib.suppress(FileNotFoundError):
            return time.time() - path.stat().st_ctime >= min_age_s and self._pins[path.name] <= 0
        return False

    def collect_garbage(self, unreferenced: Collection[str], min_age_s: float) -> list[str]:
        """Delete the files in `find_unreferenced_digests` that are still unpinned and older than `min_age_s`. Blocks.

        Old partial files, old quarantined files and metadata without a file are also deleted. Return the deleted
        digests.
        """
        deleted, now = [], time.time()
        for digest in unreferenced:
            with self._lock_for_deletion(digest):
                if self._is_file_old_and_unpinned(self.path_for_digest(digest), min_age_s):
                    self._delete_file_and_metadata(digest)
                    deleted.append(digest)
        for path in self.root.glob("??/*.json"):
            file = path.with_suffix("")
            with self._namespace_lock, contextlib.suppress(FileNotFoundError):
                if not exists_or_raise(file) and now - path.stat().st_ctime >= min_age_s:
                    path.unlink()
        for folder, age_s in (
            (self.partial, max(min_age_s, PARTIAL_RETENTION_S)),
            (self._quarantine, QUARANTINE_RETENTION_S),
        ):
            if not folder.is_dir():
                continue
            for path in folder.iterdir():
                with contextlib.suppress(FileNotFoundError):
                    if now - path.stat().st_mtime >= age_s:
                        path.unlink()
        return deleted

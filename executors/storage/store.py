"""Content-addressed file store: files are named by the sha256 of their bytes.

    <root>/ab/abcdef...     a complete, verified file, read-only; its mtime is the time of its last use
    <root>/ab/abcdef....json  its metadata; see `ownership`, also for <root>/cluster and <root>/orphans
    <root>/partial/...      files being written, fetched or received; an interrupted fetch continues there
    <root>/quarantine/...   damaged copies, kept for a while for inspection

A file gets its final name by one rename, after its bytes were verified and flushed, and never changes.

A copy that the cluster counts on is deleted in three steps: `begin_delete`, the release in the log, `finish_delete`.
The last one deletes nothing when the file was stored or pinned again in the meantime.
"""

from __future__ import annotations

import asyncio
import contextlib
import hashlib
import os
import tempfile
import time
from collections import Counter
from collections.abc import Callable, Collection, Iterator
from concurrent.futures import Executor
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from threading import Lock
from typing import ParamSpec, TypeVar
from weakref import WeakValueDictionary

from executors.storage.durable_files import sync_descriptor, sync_directory
from executors.storage.file_copies import link_or_copy
from executors.threads import on_thread

P = ParamSpec("P")
T = TypeVar("T")

#: damaged copies are kept for this time
QUARANTINE_S = 7 * 86_400.0
#: unfinished files are kept at least this long, so that their transfer can continue
PARTIAL_S = 3600.0
_HEX = frozenset("0123456789abcdef")


class BlobError(Exception):
    """Base of the errors of the file store and its transfers."""


class WrongDigest(BlobError):  # noqa: N818
    """The bytes do not match the digest."""


class FileTooLarge(BlobError):  # noqa: N818
    """More bytes than announced or allowed."""


@dataclass(frozen=True, slots=True)
class StoredFile:
    """A file in the store; `used_s` is the wall time of its last use."""

    digest: str
    size_bytes: int
    used_s: float


def metadata_path(file: Path) -> Path:
    """Return where the metadata of a stored file is kept."""
    return file.with_suffix(".json")


class HashedFile:
    """A file that is being written, and the hash of its bytes. For one thread at a time."""

    def __init__(self, path: Path, most: int | None = None) -> None:
        """It may get `most` bytes; none or 0: any number."""
        self.path = path
        self.size_bytes = 0
        self._most = most
        self._hash = hashlib.sha256()
        self._file = path.open("a+b", buffering=0)

    def go_on_at(self, size_bytes: int) -> None:
        """Keep the first bytes, and read them unless they were written here."""
        self._file.truncate(size_bytes)
        if size_bytes != self.size_bytes:
            self._file.seek(0)
            self._hash = hashlib.file_digest(self._file, "sha256")
            self.size_bytes = size_bytes

    def write(self, data: bytes | bytearray) -> None:
        """Append bytes. Raises TooLarge and OSError."""
        if self._most and self.size_bytes + len(data) > self._most:
            raise FileTooLarge(f"the file has more than the {self._most} bytes it may have")
        with memoryview(data) as rest:
            done = 0
            while done < len(rest):
                done += self._file.write(rest[done:])
        self._hash.update(data)
        self.size_bytes += len(data)

    def digest(self) -> str:
        return self._hash.hexdigest()

    def close(self) -> None:
        self._file.close()


class BlobWriter(HashedFile):
    """Writes one file into the store; `commit` or `abandon` ends it."""

    def __init__(self, store: BlobStore, path: Path, most: int | None) -> None:
        super().__init__(path, most)
        self._store = store

    def commit(self, expected: str | None = None) -> str:
        """Make the file part of the store; returns its digest. Raises WrongDigest and OSError."""
        digest = self.digest()
        if expected is not None and digest != expected:
            self.abandon()
            raise WrongDigest(f"the bytes have the digest {digest}, not {expected}; send the file again")
        self.close()
        self._store.add_verified(self.path, digest)
        return digest

    def abandon(self) -> None:
        self.close()
        self.path.unlink(missing_ok=True)


class BlobStore:
    """The file store of one node. All methods but `run` may be called on any thread and block on the disk."""

    def __init__(self, root: Path, pool: Executor | None = None, quota_bytes: int = 0) -> None:
        self.root = root
        self.partial = root / "partial"
        self.partial.mkdir(parents=True, exist_ok=True)
        self._quarantine = root / "quarantine"
        #: the directory for files of other clusters; they count towards the quota but are never deleted here
        self.orphans = root / "orphans"
        #: files that this process has stored and whose metadata has not been written yet
        self.undescribed: set[str] = set()
        #: threads for hashing and writing; None: those of the event loop
        self.pool = pool
        #: 0: no limit
        self.quota_bytes = quota_bytes
        #: size of all files: counted at the last listing, adjusted since
        self.taken_bytes = 0
        #: by digest: held by the one fetch that writes. The agents of a node and of its SSH hosts share one store.
        self.fetching: WeakValueDictionary[str, asyncio.Lock] = WeakValueDictionary()
        self._pins: Counter[str] = Counter()
        #: held while a file gets or loses its name
        self._names = Lock()
        self._deleting: set[str] = set()

    async def run(self, call: Callable[P, T], *args: P.args, **kwargs: P.kwargs) -> T:
        """Run a blocking call on the store's threads."""
        return await on_thread(self.pool, call, *args, **kwargs)

    def location(self, digest: str) -> Path:
        """Where the file with this digest is or would be. Raises ValueError if it is not a digest."""
        if len(digest) != 64 or not set(digest) <= _HEX:
            raise ValueError(f"{digest!r} is no sha256 in lower-case hex")
        return self.root / digest[:2] / digest

    def path(self, digest: str) -> Path | None:
        """The file, or None when the store does not have it."""
        path = self.location(digest)
        return path if path.is_file() else None

    def touch(self, digest: str) -> Path | None:
        """Like `path`, and marks the file as used now; eviction starts with the least recently used."""
        path = self.path(digest)
        if path is not None:
            with contextlib.suppress(FileNotFoundError):
                os.utime(path)
        return path

    def stored(self) -> list[StoredFile]:
        """All files; reads the directories."""
        found = []
        for path in self._files():
            with contextlib.suppress(FileNotFoundError):
                about = path.stat()
                found.append(StoredFile(path.name, about.st_size, about.st_mtime))
        return found

    def digests(self) -> set[str]:
        """The digests of all files; reads the directories."""
        return {path.name for path in self._files()}

    def used_bytes(self) -> int:
        """Size of all files, unfinished ones and orphans included; reads the directories."""
        other_bytes = 0
        for path in (*self.partial.iterdir(), *self.orphans.glob("?" * 64)):
            with contextlib.suppress(FileNotFoundError):
                other_bytes += path.stat().st_size
        self.taken_bytes = other_bytes + sum(one.size_bytes for one in self.stored())
        return self.taken_bytes

    def _files(self) -> Iterator[Path]:
        return (f for d in self.root.iterdir() if len(d.name) == 2 for f in d.iterdir() if len(f.name) == 64)

    def writer(self, most: int | None = None) -> BlobWriter:
        """Begin a file whose digest is not known yet, of at most `most` bytes."""
        handle, name = tempfile.mkstemp(prefix="write-", dir=self.partial)
        os.close(handle)
        return BlobWriter(self, Path(name), most)

    def add(self, data: bytes) -> str:
        """Store some bytes; returns their digest."""
        writer = self.writer()
        writer.write(data)
        return writer.commit()

    def adopt(self, source: Path) -> tuple[str, int]:
        """Hash a local file and link it into the store; returns digest and size. Raises OSError.

        The source must not be written to afterwards: it may be the same file.
        """
        with source.open("rb") as file:
            digest = hashlib.file_digest(file, "sha256").hexdigest()
            size = os.fstat(file.fileno()).st_size
            if not self._reuse(digest):
                partial = self.partial / f"adopt-{digest}-{os.getpid()}-{time.monotonic_ns()}"
                link_or_copy(source, partial)
                self.add_verified(partial, digest)
        return digest, size

    def _reuse(self, digest: str) -> bool:
        """Whether the store has the file; if so, a deletion that has begun is called off."""
        with self._names:
            self._deleting.discard(digest)
            try:
                self.location(digest).chmod(0o444)  # renews its change time, by which `sweep` tells its age
            except FileNotFoundError:
                return False
            self.undescribed.add(digest)
            return self.touch(digest) is not None

    def add_verified(self, partial: Path, digest: str) -> None:
        """Flush a verified unfinished file and move it to its final name."""
        with partial.open("rb") as file:
            sync_descriptor(file.fileno())
        final = self.location(digest)
        partial.chmod(0o444)
        if not final.parent.is_dir():
            final.parent.mkdir(exist_ok=True)
            sync_directory(self.root)
        with self._names:
            self._deleting.discard(digest)
            self.taken_bytes += partial.stat().st_size
            partial.replace(final)
            self.undescribed.add(digest)
        sync_directory(final.parent)

    def begin_delete(self, digest: str) -> bool:
        """Begin to delete a file; false when it is pinned. Follow with `finish_delete` or `cancel_delete`."""
        with self._names:
            if self._pins[digest] > 0:
                return False
            self._deleting.add(digest)
            return True

    def finish_delete(self, digest: str) -> bool:
        """Delete a file that the log released; false when it was stored or pinned again since `begin_delete`."""
        with self._names:
            if digest not in self._deleting or self._pins[digest] > 0:
                return False
            self._deleting.discard(digest)
            self._unlink(digest)
            return True

    def _unlink(self, digest: str) -> None:
        path = self.location(digest)
        with contextlib.suppress(FileNotFoundError):
            size_bytes = path.stat().st_size
            path.unlink()
            self.taken_bytes -= size_bytes
        metadata_path(path).unlink(missing_ok=True)
        self.undescribed.discard(digest)

    def move_in(self, source: Path, digest: str) -> None:
        """Move a file and its metadata into the store, unless the store has the file or `source` is gone.

        Nothing is flushed: after a crash the file is in one of the two places.
        """
        final = self.location(digest)
        final.parent.mkdir(exist_ok=True)
        with self._names, contextlib.suppress(FileNotFoundError):
            if not final.exists():
                source.chmod(0o444)
                source.replace(final)
                self.undescribed.add(digest)
                metadata_path(source).replace(metadata_path(final))

    def move_out(self, digest: str, target: Path) -> None:
        """Move a file out of the store, and delete its metadata."""
        with self._names:
            with contextlib.suppress(FileNotFoundError):
                self.location(digest).replace(target)
            metadata_path(self.location(digest)).unlink(missing_ok=True)
            self.undescribed.discard(digest)

    def cancel_delete(self, digest: str) -> None:
        with self._names:
            self._deleting.discard(digest)

    def quarantine(self, digest: str) -> Path | None:
        """Move a damaged copy out of the store; returns its new path."""
        self._quarantine.mkdir(exist_ok=True)
        aside = self._quarantine / f"{digest}-{time.time_ns()}"
        try:
            with self._names:
                self.location(digest).rename(aside)
        except FileNotFoundError:
            return None
        sync_directory(self.location(digest).parent)
        os.utime(aside)
        return aside

    @contextmanager
    def pinned(self, digests: Collection[str]) -> Iterator[None]:
        """Protect files from `sweep` and eviction until the block ends."""
        with self._names:
            self._pins.update(digests)
        try:
            yield
        finally:
            with self._names:
                self._pins.subtract(digests)

    def unreferenced(self, named: Collection[str], min_age_s: float) -> list[str]:
        """Unpinned files that are not in `named` and older than `min_age_s`; blocks."""
        return [path.name for path in self._files() if path.name not in named and self._spare(path, min_age_s)]

    def _spare(self, path: Path, min_age_s: float) -> bool:
        with contextlib.suppress(FileNotFoundError):
            return time.time() - path.stat().st_ctime >= min_age_s and self._pins[path.name] <= 0
        return False

    def sweep(self, unreferenced: Collection[str], min_age_s: float) -> list[str]:
        """Delete those of `unreferenced` that are still unpinned and older than `min_age_s`; blocks.

        Also deletes old unfinished and quarantined files, and metadata without a file. Returns the deleted digests.
        """
        gone, now = [], time.time()
        for digest in unreferenced:
            with self._names:
                if self._spare(self.location(digest), min_age_s):
                    self._unlink(digest)
                    gone.append(digest)
        for path in self.root.glob("??/*.json"):
            file = path.with_suffix("")
            with self._names, contextlib.suppress(FileNotFoundError):
                if not file.exists() and now - path.stat().st_ctime >= min_age_s:
                    path.unlink()
        for folder, age_s in ((self.partial, max(min_age_s, PARTIAL_S)), (self._quarantine, QUARANTINE_S)):
            for path in folder.iterdir() if folder.is_dir() else ():
                with contextlib.suppress(FileNotFoundError):
                    if now - path.stat().st_mtime >= age_s:
                        path.unlink()
        return gone

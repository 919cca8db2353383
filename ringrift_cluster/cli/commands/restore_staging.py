"""Holds the files of a backup in the data directory until the whole backup has been verified."""

from __future__ import annotations

import hashlib
import shutil
from collections import deque
from collections.abc import Iterable, Iterator
from concurrent.futures import Executor, Future, ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

from executors.storage.durable_files import sync_descriptor, sync_directory
from executors.storage.paced_writes import open_paced
from executors.storage.store import BlobStore
from executors.storage.verified_marks import mark_as_verified
from ringrift_cluster.cli.core.file_errors import report_data_dir_errors

#: The name is fixed, so that a repeated restore removes the files of a killed one.
STAGING_DIR = "artifacts.restoring"
#: Concurrent syncs share a commit of the file system's journal.
SYNC_THREADS = 32


class StagedFiles:
    """The files that a restore has read so far. Methods exit with an error if the disk fails."""

    def __init__(self, data_dir: Path, sync_threads: Executor) -> None:
        self._data_dir = data_dir
        self._directory = data_dir / STAGING_DIR
        self._sync_threads = sync_threads
        self._syncs: deque[Future[None]] = deque()

    def receive_artifact(self, chunks: Iterable[bytes]) -> str:
        partial, checksum = self._directory / "partial", hashlib.sha256()
        with ExitStack() as open_files:
            with report_data_dir_errors(self._data_dir):
                file = open_paced(partial)
            # After a failed write, closing the file would raise the same error again.
            open_files.callback(file.raw.close)
            for chunk in chunks:  # An error of the backup is not one of the data directory.
                checksum.update(chunk)
                with report_data_dir_errors(self._data_dir):
                    file.write(chunk)
                    file.flush()
        with report_data_dir_errors(self._data_dir):
            path = partial.replace(self._directory / checksum.hexdigest())
        self._syncs.append(self._sync_threads.submit(_seal_file, path))
        self.wait_for_syncs(max_pending=2 * SYNC_THREADS)
        return path.name

    def wait_for_syncs(self, max_pending: int = 0) -> None:
        with report_data_dir_errors(self._data_dir):
            while len(self._syncs) > max_pending:
                self._syncs.popleft().result()

    def move_into_store(self, digests: Iterable[str]) -> None:
        """Durably move the named files into the node's store, where they replace any older copy. Raises OSError."""
        root = self._data_dir / "artifacts"
        root.mkdir(mode=0o700, exist_ok=True)
        store = BlobStore(root)
        directories = {root}
        for digest in digests:
            target = store.path_for_digest(digest)
            if target.parent not in directories:
                target.parent.mkdir(exist_ok=True)
                directories.add(target.parent)
            (self._directory / digest).replace(target)
        for directory in directories:
            sync_directory(directory)


def _seal_file(path: Path) -> None:
    """Make a verified file durable and read-only, as the store expects it."""
    mark_as_verified(path)
    path.chmod(0o444)
    with path.open("rb", buffering=0) as file:
        sync_descriptor(file.fileno())


@contextmanager
def stage_files(data_dir: Path) -> Iterator[StagedFiles]:
    """Yield an empty staging area. Afterwards, remove it and any directory that was created only for it."""
    staging_dir = data_dir / STAGING_DIR
    with report_data_dir_errors(data_dir):
        new_directories = [path for path in (data_dir, *data_dir.parents) if not path.exists()]
    try:
        with report_data_dir_errors(data_dir):
            data_dir.mkdir(mode=0o700, parents=True, exist_ok=True)
            shutil.rmtree(staging_dir, ignore_errors=True)
            staging_dir.mkdir(mode=0o700)
        with ThreadPoolExecutor(SYNC_THREADS, "sync") as sync_threads:
            yield StagedFiles(data_dir, sync_threads)
    finally:
        shutil.rmtree(staging_dir, ignore_errors=True)
        with suppress(OSError):  # The data directory is not empty after a restore.
            for directory in new_directories:
                directory.rmdir()

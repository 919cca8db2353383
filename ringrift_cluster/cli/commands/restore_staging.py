"""Holds the files of a backup in the data directory until the whole backup has been verified."""

from __future__ import annotations

import hashlib
import shutil
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from executors.storage.batches import MAX_BATCH_BYTES, SMALL_FILE_BYTES
from executors.storage.durable_files import sync_directory
from executors.storage.store import BlobStore
from executors.types import MAX_BATCH_FILES
from ringrift_cluster.cli.core.exit_codes import EXIT_USAGE, fail
from ringrift_cluster.cli.core.file_errors import describe_file_error
from ringrift_cluster.raft.errors import RaftError

#: The name is fixed, so that a repeated restore removes the files of a killed one.
STAGING_DIR = "artifacts.restoring"


class StagedFiles:
    """The files that a restore has read so far. Methods exit with an error if the disk fails."""

    def __init__(self, data_dir: Path) -> None:
        self._data_dir = data_dir
        self._store = BlobStore(data_dir / STAGING_DIR)
        #: Small files share their syncs.
        self._batch: dict[str, bytes] = {}

    def receive_artifact(self, size_bytes: int, chunks: Iterable[bytes]) -> str:
        if size_bytes > SMALL_FILE_BYTES:
            return self._store_large_file(chunks)
        content = b"".join(chunks)
        digest = hashlib.sha256(content).hexdigest()
        self._batch[digest] = content
        if len(self._batch) == MAX_BATCH_FILES or sum(map(len, self._batch.values())) >= 4 * MAX_BATCH_BYTES:
            self.store_batch()
        return digest

    def move_into_store(self, digests: Iterable[str]) -> None:
        """Durably move the named files into the node's store, where they replace any older copy."""
        root = self._data_dir / "artifacts"
        root.mkdir(mode=0o700, exist_ok=True)
        store = BlobStore(root)
        directories = {root}
        for digest in digests:
            target = store.path_for_digest(digest)
            if target.parent not in directories:
                target.parent.mkdir(exist_ok=True)
                directories.add(target.parent)
            self._store.path_for_digest(digest).replace(target)
        for directory in directories:
            sync_directory(directory)

    def _store_large_file(self, chunks: Iterable[bytes]) -> str:
        with report_data_dir_errors(self._data_dir):
            writer = self._store.writer()
        try:
            for chunk in chunks:  # An error of the backup is not one of the data directory.
                with report_data_dir_errors(self._data_dir):
                    writer.write(chunk)
            with report_data_dir_errors(self._data_dir):
                return writer.commit()
        finally:
            writer.abandon()  # Removes the partial file unless it was committed.

    def store_batch(self) -> None:
        """Write the small files that have been received."""
        with report_data_dir_errors(self._data_dir):
            self._store.add_verified_contents(self._batch)
        self._batch = {}


@contextmanager
def report_data_dir_errors(data_dir: Path) -> Iterator[None]:
    try:
        yield
    except (RaftError, OSError) as error:
        raise fail(f"{describe_file_error(data_dir, error)}.", EXIT_USAGE) from error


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
            staged_files = StagedFiles(data_dir)
        yield staged_files
    finally:
        shutil.rmtree(staging_dir, ignore_errors=True)
        with suppress(OSError):  # The data directory is not empty after a restore.
            for directory in new_directories:
                directory.rmdir()

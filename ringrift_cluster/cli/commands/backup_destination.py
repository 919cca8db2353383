"""The file or stream that receives a backup, and the checks that protect the previous backup."""

from __future__ import annotations

import io
import os
import shutil
import stat
import sys
from collections.abc import Container, Iterator
from concurrent.futures import Executor, Future, ThreadPoolExecutor, wait
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any, BinaryIO

from executors.storage.durable_files import sync_descriptor, sync_directory
from executors.storage.paced_writes import STEP_BYTES
from ringrift_cluster.cli.commands.downloads import STDOUT, is_stream, open_stream
from ringrift_cluster.cli.core.exit_codes import EXIT_UNAVAILABLE, EXIT_USAGE, fail
from ringrift_cluster.cli.render.format import format_byte_size
from ringrift_cluster.client.destinations import resolve_symlinks, write_via_draft_file
from ringrift_cluster.raft.backup_archive import list_archived_files
from statemachine.artifacts.backups import BackupArtifact

#: The buffer collects headers and tiny files. Larger contents bypass it, which saves a copy of each.
_BUFFER_BYTES = 64 * 1024


@dataclass(frozen=True)
class BackupDestination:
    out: BinaryIO
    #: The file that the backup replaces when it is complete, or None for a stream.
    path: Path | None = None

    @property
    def directory(self) -> Path | None:
        return self.path and self.path.parent

    def require_free_space(self, size_bytes: int) -> None:
        """Fail before the backup fills a disk, which may also hold a Raft log."""
        if self.directory and (free_bytes := shutil.disk_usage(self.directory).free) < size_bytes:
            raise fail(
                f"the backup needs {format_byte_size(size_bytes)}, but {self.directory} has only "
                f"{format_byte_size(free_bytes)} free; free some space or choose another destination.",
                EXIT_USAGE,
            )

    def refuse_to_replace_backup_with_files(self) -> None:
        if self._list_previous_files():
            raise fail(
                f"{self.path} is a backup with files, which a backup with --state-only would lose; choose another "
                "name, or delete that file first.",
                EXIT_USAGE,
            )

    def refuse_to_replace_only_copies(self, missing_digests: Container[str]) -> None:
        if file := next((file for file in self._list_previous_files() if file.digest in missing_digests), None):
            raise fail(
                f"no backup was written, because {self.path} has files that cannot be fetched now, such as "
                f"{file}, and may have their only copy; choose another name, or move that backup aside.",
                EXIT_UNAVAILABLE,
            )

    def _list_previous_files(self) -> tuple[BackupArtifact, ...]:
        return list_archived_files(self.path) if self.path and self.path.exists() else ()


class _DraftFile(io.FileIO):
    """A new file that only its owner can read, like a data directory.

    A backup often shares a disk with a Raft log, so it is synced in steps like a `PacedFile`. Here another thread waits
    for the disk, and releases the written pages, which would otherwise displace the machine's whole cache.
    """

    def __init__(self, path: Path, sync_thread: Executor) -> None:
        self._sync: Future[None] | None = None
        super().__init__(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600), "wb")
        self._sync_thread = sync_thread
        self._unsynced_bytes = 0

    def write(self, data: Any) -> int:
        written_bytes = super().write(data)
        self._unsynced_bytes += written_bytes
        if self._unsynced_bytes >= STEP_BYTES:
            self.wait_for_sync()
            self._sync, self._unsynced_bytes = self._sync_thread.submit(self._sync_and_release_pages), 0
        return written_bytes

    def wait_for_sync(self) -> None:
        """Raises the OSError of the last step, which Linux reports only once."""
        if self._sync is not None:
            self._sync.result()

    def close(self) -> None:
        if self._sync is not None:
            wait([self._sync])
        super().close()

    def _sync_and_release_pages(self) -> None:
        sync_descriptor(self.fileno())
        if sys.platform == "linux":
            os.posix_fadvise(self.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)


def describe_destination(name: str) -> str:
    return "stdout" if name == STDOUT else name


@contextmanager
def open_backup_destination(name: str) -> Iterator[BackupDestination]:
    """Open a destination. A file is replaced only if the block ends without an exception. Raises OSError."""
    if is_stream(name):
        with open_stream(name) as stream:
            _require_usable_stream(stream, describe_destination(name))
            yield BackupDestination(stream)
            stream.flush()
        return
    path = resolve_symlinks(Path(name).expanduser())
    with (
        write_via_draft_file(path) as draft,
        ThreadPoolExecutor(1, "sync") as sync_thread,
        _DraftFile(draft, sync_thread) as draft_file,
        io.BufferedWriter(draft_file, _BUFFER_BYTES) as out,
    ):
        yield BackupDestination(out, path)
        out.flush()
        draft_file.wait_for_sync()
        sync_descriptor(out.fileno())
    sync_directory(path.parent)


def _require_usable_stream(stream: BinaryIO, label: str) -> None:
    if stream.isatty():
        raise fail(f"a backup is binary data, and {label} is a terminal; name a file or use a pipe.", EXIT_USAGE)
    if _is_same_file_as_stderr(stream):
        raise fail(
            f"{label} also receives stderr, whose messages would corrupt the backup; redirect stderr elsewhere.",
            EXIT_USAGE,
        )


def _is_same_file_as_stderr(stream: BinaryIO) -> bool:
    """Return whether stderr goes to the same file or pipe. A device such as /dev/null may be shared."""
    try:
        status = os.fstat(stream.fileno())
        return os.path.samestat(status, os.fstat(sys.stderr.fileno())) and not stat.S_ISCHR(status.st_mode)
    except OSError:  # One of the two has no file descriptor.
        return False

"""Reads and verifies the backup of a restore: a file or a pipe, compressed or not."""

from __future__ import annotations

import sys
from collections.abc import Iterable, Iterator
from contextlib import ExitStack, contextmanager, nullcontext
from dataclasses import dataclass
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import IO, BinaryIO

from executors.storage.compression import DAMAGED_DATA_ERRORS
from executors.storage.disk_errors import diagnose_error
from ringrift_cluster.cli.commands.backup_output import show_transfer_progress
from ringrift_cluster.cli.core.exit_codes import EXIT_USAGE, fail
from ringrift_cluster.raft.backup_archive import (
    ArtifactReceiver,
    BackupContents,
    decompress_stream,
    hash_artifact,
    iter_chunks,
    read_backup_stream,
)
from statemachine.feature_levels import SUPPORTED_FEATURE_LEVEL
from statemachine.snapshot_format import SnapshotDamaged

STDIN = "-"


@dataclass(frozen=True)
class VerifiedBackup:
    """A backup that is ready to be uploaded."""

    #: The file as the user named it.
    name: str
    #: A regular file with the backup, which may be compressed.
    path: Path
    contents: BackupContents


def read_backup_once(name: str, receive_artifact: ArtifactReceiver, path: Path | None = None) -> BackupContents:
    """Read and verify a backup in one pass, or its copy at `path`. Exit with an error if it is unusable."""
    with _report_read_errors(name), path.open("rb") if path else _open_input(name) as source:
        contents = read_backup_stream(_decompress_backup(name, source), receive_artifact)
    if contents.header.feature_level > SUPPORTED_FEATURE_LEVEL:
        raise fail(
            f"the backup {name} has feature level {contents.header.feature_level}, but this release supports "
            f"levels up to {SUPPORTED_FEATURE_LEVEL} and would lose data; restore it with a newer release.",
            EXIT_USAGE,
        )
    return contents


@contextmanager
def open_backup(name: str) -> Iterator[VerifiedBackup]:
    """Verify a backup that will be read again. A pipe is copied to a temporary file for the block."""
    with ExitStack() as cleanup:
        path = Path(name).expanduser()
        if name == STDIN or not path.is_file():
            with _report_read_errors(name), _open_input(name) as stream:
                path = _write_temporary_copy(name, stream, cleanup)
        with show_received_files(f"verifying {name}", hash_artifact) as receive_artifact:
            contents = read_backup_once(name, receive_artifact, path)
        yield VerifiedBackup(name, path, contents)


@contextmanager
def show_received_files(title: str, receive_artifact: ArtifactReceiver) -> Iterator[ArtifactReceiver]:
    """Yield a receiver that also shows how much of the backup has been read."""
    with show_transfer_progress(title) as progress:

        def count_chunk(chunk: bytes) -> bytes:
            progress.advance(size_bytes=len(chunk))
            return chunk

        def receive_and_count(chunks: Iterable[bytes]) -> str:
            progress.advance(files=1)
            return receive_artifact(map(count_chunk, chunks))

        yield receive_and_count


@contextmanager
def _open_input(name: str) -> Iterator[BinaryIO]:
    with nullcontext(sys.stdin.buffer) if name == STDIN else Path(name).expanduser().open("rb") as stream:
        if stream.isatty():
            raise fail(f"the backup {name} is a terminal; name a file or use a pipe.", EXIT_USAGE)
        yield stream


def _decompress_backup(name: str, source: IO[bytes]) -> IO[bytes]:
    source, unsupported = decompress_stream(source)
    if unsupported is not None:
        raise fail(
            f"the backup {name} is compressed with {unsupported.name}; decompress it with "
            f"`{unsupported.command}`, and restore the result.",
            EXIT_USAGE,
        )
    return source


@contextmanager
def _report_read_errors(name: str) -> Iterator[None]:
    try:
        yield
    except (SnapshotDamaged, OSError, *DAMAGED_DATA_ERRORS) as error:
        if isinstance(error, OSError) and error.errno is not None:
            problem = diagnose_error(Path(name).expanduser(), error)
            raise fail(f"the backup {name} cannot be read ({problem}).", EXIT_USAGE) from error
        raise fail(f"the backup {name} is damaged: {error}; use another backup.", EXIT_USAGE) from error


def _write_temporary_copy(name: str, stream: BinaryIO, cleanup: ExitStack) -> Path:
    """Copy a stream to a file in a private directory, which `cleanup` removes."""
    try:
        copy = Path(cleanup.enter_context(TemporaryDirectory(prefix="ringrift-restore-")), "backup")
        with copy.open("wb") as file:
            file.writelines(iter_chunks(stream))
    except OSError as error:
        raise fail(
            f"the backup {name} cannot be copied to the temporary directory ({error.strerror}); "
            "to use another directory, set TMPDIR.",
            EXIT_USAGE,
        ) from error
    return copy

"""Opens and verifies the backup that a restore reads: a file or a pipe, compressed or not."""

from __future__ import annotations

import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, nullcontext
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory

from executors.storage.compression import (
    DecompressionError,
    detect_file_compression,
    read_decompressed,
)
from executors.storage.disk_errors import diagnose_error
from ringrift_cluster.cli.core.exit_codes import EXIT_USAGE, fail
from ringrift_cluster.raft import backup_archive
from ringrift_cluster.raft.backup_archive import CHUNK_BYTES, BackupContents
from statemachine.feature_levels import SUPPORTED_FEATURE_LEVEL
from statemachine.snapshot_format import SnapshotDamaged

STDIN = "-"


@dataclass(frozen=True)
class VerifiedBackup:
    """A backup that is ready to be restored."""

    #: The file as the user named it.
    name: str
    #: A regular file with the uncompressed backup.
    path: Path
    contents: BackupContents


@contextmanager
def open_backup(name: str) -> Iterator[VerifiedBackup]:
    """Read and verify a backup. Exit with an error if it is unreadable or corrupt.

    A backup is read more than once, so a pipe or a compressed file is copied to a temporary file for the block.
    """
    with ExitStack() as cleanup:
        path = Path(name).expanduser()
        try:
            if name == STDIN or not path.is_file():
                with nullcontext(sys.stdin.buffer) if name == STDIN else path.open("rb") as stream:
                    if stream.isatty():
                        raise fail(f"the backup {name} is a terminal; name a file or use a pipe.", EXIT_USAGE)
                    path = _write_temporary_copy(name, iter(partial(stream.read, CHUNK_BYTES), b""), cleanup)
            compression = detect_file_compression(path)
            if compression is not None and compression.opener is not None:
                path = _write_temporary_copy(name, read_decompressed(path, compression.opener), cleanup)
                compression = detect_file_compression(path)
            if compression is not None:
                raise fail(
                    f"the backup {name} is compressed with {compression.name}; decompress it with "
                    f"`{compression.command}`, and restore the result.",
                    EXIT_USAGE,
                )
            contents = backup_archive.read_backup(path)
        except OSError as error:
            raise fail(f"the backup {name} cannot be read ({diagnose_error(path, error)}).", EXIT_USAGE) from error
        except (SnapshotDamaged, DecompressionError) as error:
            raise fail(f"the backup {name} is damaged: {error}; use another backup.", EXIT_USAGE) from error
        if contents.header.feature_level > SUPPORTED_FEATURE_LEVEL:
            raise fail(
                f"the backup {name} has feature level {contents.header.feature_level}, but this release supports "
                f"levels up to {SUPPORTED_FEATURE_LEVEL} and would lose data; restore it with a newer release.",
                EXIT_USAGE,
            )
        yield VerifiedBackup(name, path, contents)


def _write_temporary_copy(name: str, chunks: Iterator[bytes], cleanup: ExitStack) -> Path:
    """Write chunks to a file in a private directory, which `cleanup` removes."""
    try:
        copy = Path(cleanup.enter_context(TemporaryDirectory(prefix="ringrift-restore-")), "backup")
        with copy.open("wb") as file:
            file.writelines(chunks)
    except OSError as error:
        raise fail(
            f"the backup {name} cannot be copied to the temporary directory ({error.strerror}); "
            "to use another directory, set TMPDIR.",
            EXIT_USAGE,
        ) from error
    return copy

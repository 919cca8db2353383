"""Packs a project's files into a reproducible compressed tar archive, and unpacks such archives.

This file is also sent to SSH hosts, so it must run on Python 3.8 with only the standard library.
"""

from __future__ import annotations

import gzip
import io
import os
import tarfile
from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import IO

from executors.storage.tar_extraction import (
    ExtractionRules,
    TreeArchiveError,
    create_extraction_directory,
    extract_members,
    link_escapes_root,
)

#: The modification time of every archived file. It is not 0, because zip tools reject manually extracted files that are
#: dated before 1980.
FIXED_MTIME_S = 946_684_800
EXTRACTION_RULES = ExtractionRules(allow_directories=True, restore_executable_bit=True)
#: A tar stream copies its buffer at each write, so a much larger buffer costs more time than its fewer writes save.
_STREAM_BUFFER_BYTES = 128 * 1024


def open_archive_stream(file: IO[bytes], *, comment: str) -> tarfile.TarFile:
    """Start an uncompressed archive in a file that only needs a `write` method."""
    tar = tarfile.open(  # noqa: SIM115 - the caller closes it
        fileobj=file,
        mode="w|",
        format=tarfile.PAX_FORMAT,
        pax_headers={"comment": comment},
        bufsize=_STREAM_BUFFER_BYTES,
    )
    tar.copybufsize = _STREAM_BUFFER_BYTES  # type: ignore[attr-defined]
    return tar


def pack_source_tree(
    root: Path, paths: Iterable[str], file: IO[bytes], contents: Mapping[str, bytes] | None = None
) -> None:
    """Write the files and symbolic links at `paths`, which are relative to `root`, to an archive.

    `contents` replaces the content of some files, by path. Such a file need not exist.

    Only the executable bit of each file's mode is preserved. Raises OSError. Raises TreeArchiveError if a path is
    neither a file nor a link, or is a link that points outside `root`.
    """
    with gzip.GzipFile("", "wb", 3, file, mtime=0) as packed:  # noqa: SIM117 - close the tar before the gzip stream
        with tarfile.open(fileobj=packed, mode="w|", format=tarfile.PAX_FORMAT) as tar:
            for path in sorted(set(paths)):
                add_archive_entry(tar, root, path, content=(contents or {}).get(path))


def add_archive_entry(
    tar: tarfile.TarFile, root: Path, path: str, time_s: int = FIXED_MTIME_S, content: bytes | None = None
) -> None:
    """Add a file or link with a fixed time and mode. Raises OSError and TreeArchiveError."""
    member, source = tarfile.TarInfo(path), root / path
    member.mtime = time_s
    if content is not None:
        member.size, member.mode = len(content), 0o755 if source.is_file() and source.stat().st_mode & 0o100 else 0o644
        tar.addfile(member, io.BytesIO(content))
        return
    if source.is_symlink():
        link_target = Path(os.readlink(source))  # noqa: PTH115 - Path.readlink requires Python 3.9
        if link_escapes_root(root, source):
            raise TreeArchiveError(f"{path} is a link to {link_target}, which is outside of {root}")
        if link_target.is_absolute():
            link_target = Path(os.path.relpath(os.path.realpath(source), os.path.realpath(source.parent)))
        member.type, member.linkname = tarfile.SYMTYPE, str(link_target)
        tar.addfile(member)
        return
    if not source.is_file():
        raise TreeArchiveError(f"{path} is neither a file nor a link")
    with source.open("rb") as file:
        file_stat = os.fstat(file.fileno())
        member.size = file_stat.st_size
        member.mode = 0o755 if file_stat.st_mode & 0o100 else 0o644
        tar.addfile(member, file)


def unpack_source_tree(packed: Path, folder: Path) -> None:
    """Extract an archive into `folder`, which must not exist yet. On failure, `folder` is removed again.

    Raises OSError. Raises TreeArchiveError if the archive is corrupt, or has a path or link that points outside.
    """
    error_prefix = f"{packed.name} is corrupt or is not a project archive"
    with create_extraction_directory(folder, error_prefix), tarfile.open(packed, "r|gz") as tar:
        extract_members(tar, tar, folder, EXTRACTION_RULES)

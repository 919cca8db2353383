"""Stores a directory as one artifact: an uncompressed tar archive whose bytes depend only on the directory's contents.

The archive starts with a marker, so every reader can tell it from a tar file that a program wrote. This file is also
sent to SSH hosts, so it must run on Python 3.8 with only the standard library.
"""

from __future__ import annotations

import os
import shutil
import tarfile
from collections.abc import Iterator
from pathlib import Path
from typing import IO

from executors.storage import packed_tree
from executors.storage.tar_extraction import create_extraction_directory, extract_members

_MARKER = "ringrift-directory-1"
_TYPE_OFFSET = 156
_BUFFER_BYTES = 1024 * 1024


def is_directory_archive(path: Path) -> bool:
    """Return whether a file is a packed directory. Raises OSError."""
    with path.open("rb") as file:
        header, records = file.read(tarfile.BLOCKSIZE), file.read(tarfile.BLOCKSIZE)
    return header[_TYPE_OFFSET : _TYPE_OFFSET + 1] == tarfile.XGLTYPE and f" comment={_MARKER}\n".encode() in records


def has_files(directory: Path) -> bool:
    """Return whether a path is a directory, not a link to one, and contains a file at any depth."""
    return not directory.is_symlink() and any(files for _, _, files in os.walk(directory))


def measure_total_bytes(path: Path) -> int:
    """Return the size of a file, or the total size of the files in a directory. Raises OSError."""
    if not path.is_dir():
        return path.stat().st_size
    return sum((path / name).lstat().st_size for name in _walk_relative_paths(path) if not (path / name).is_dir())


def pack(directory: Path, file: IO[bytes]) -> None:
    """Write a directory to an archive. Modification times, owners and all modes except `executable` are dropped.

    Raises OSError. Raises TreeArchiveError for a special file, or a link that points outside the directory.
    """
    marker = {"comment": _MARKER}
    with tarfile.open(
        fileobj=file, mode="w|", format=tarfile.PAX_FORMAT, pax_headers=marker, bufsize=_BUFFER_BYTES
    ) as tar:
        for name in sorted(_walk_relative_paths(directory)):
            if (directory / name).is_dir() and not (directory / name).is_symlink():
                member = tarfile.TarInfo(name)
                member.type, member.mode = tarfile.DIRTYPE, 0o755
                tar.addfile(member)
            else:
                packed_tree.add_archive_entry(tar, directory, name)


def _walk_relative_paths(directory: Path) -> Iterator[str]:
    """Yield the relative path of everything in a directory. Raises OSError if a subdirectory cannot be read."""
    for path in directory.iterdir():
        yield path.name
        if path.is_dir() and not path.is_symlink():
            yield from (f"{path.name}/{name}" for name in _walk_relative_paths(path))


def unpack(archive: Path, directory: Path) -> None:
    """Extract an archive into `directory`, which must not exist yet. On failure, `directory` is removed again.

    Raises OSError. Raises TreeArchiveError if the archive is corrupt, or has a path or link that points outside.
    """
    error_prefix = f"the packed directory {directory.name} is corrupt"
    with create_extraction_directory(directory, error_prefix), tarfile.open(archive, "r:") as tar:
        extract_members(tar, tar, directory, packed_tree.EXTRACTION_RULES)


def copy_or_unpack_directory(source: Path, target: Path) -> bool:
    """Create `target` from a directory or its archive. Return False, and do nothing, if `source` is another file."""
    if source.is_dir():
        shutil.copytree(source, target, symlinks=True)
    elif is_directory_archive(source):
        unpack(source, target)
    else:
        return False
    return True

"""Hashes the contents of a checkpoint, to tell a new save from the files that a program writes whenever it starts.

A directory and its archive have the same hashes. The file formats are not examined. Modes are not hashed, because a
program can run `chmod` and then fail to load a torn checkpoint, and because the cluster compares the hashes with the
stored hashes of earlier checkpoints.

This module is uploaded to SSH hosts, so it must run on Python 3.8 with only the standard library.
"""

from __future__ import annotations

import hashlib
import tarfile
from collections.abc import Callable, Iterable
from pathlib import Path, PurePosixPath

from executors.jobs import checkpoint_archive
from executors.process.log_names import TEXT_SUFFIXES, is_explicit_log

#: Files up to this size are compared by content. Larger files are compared by size and modification time.
SMALL_FILE_BYTES = 16 * 1024


def hash_directory_contents(directory: Path) -> tuple[str, str]:
    """Return the fields of `CheckpointContents` for a checkpoint directory. Raises OSError."""
    members = checkpoint_archive.build_tar_headers(directory.resolve())
    return _hash_members(members, lambda member: (directory / member.name).read_bytes())


def hash_archive_contents(packed: Path) -> tuple[str, str]:
    """Return the fields of `CheckpointContents` for an archive that this node has packed. Raises OSError."""
    with tarfile.open(packed, "r:") as tar, packed.open("rb") as file:

        def read_member(member: tarfile.TarInfo) -> bytes:
            file.seek(member.offset_data)
            return file.read(member.size)

        return _hash_members(tar.getmembers(), read_member)


def _hash_members(members: Iterable[tarfile.TarInfo], read: Callable[[tarfile.TarInfo], bytes]) -> tuple[str, str]:
    files = [member for member in members if member.isreg()]
    files = [file for file in files if not is_explicit_log(PurePosixPath(file.name).name)] or files
    binary_files = [file for file in files if not _is_text_file(file)] or files
    versions = {
        file.name: hashlib.sha256(read(file)).hexdigest() if file.size <= SMALL_FILE_BYTES else float(file.mtime)
        for file in files
    }

    def hash_files(selected: list[tarfile.TarInfo]) -> str:
        states = sorted((file.name, file.size, versions[file.name]) for file in selected)
        return hashlib.sha256(ascii(states).encode()).hexdigest()[:16] if states else ""

    return hash_files(files), hash_files(binary_files)


def _is_text_file(file: tarfile.TarInfo) -> bool:
    suffix = PurePosixPath(file.name).suffix
    return suffix in TEXT_SUFFIXES or (not suffix and file.size <= SMALL_FILE_BYTES)

"""Stores a directory as one artifact: an uncompressed tar archive whose bytes depend only on the directory's contents.

The archive starts with a marker, so every reader can tell it from a tar file that a program wrote. This file is also
sent to SSH hosts, so it must run on Python 3.8 with only the standard library.
"""

from __future__ import annotations

import os
import shutil
import tarfile
import time
from collections.abc import Callable, Iterable, Iterator, Mapping
from pathlib import Path
from typing import IO, NamedTuple

from executors.storage import packed_tree
from executors.storage.paced_writes import copy_scratch_file_with_metadata
from executors.storage.tar_extraction import (
    TreeArchiveError,
    create_extraction_directory,
    extract_members,
    set_modification_times,
)

_MARKER = "ringrift-directory-1"
_TYPE_OFFSET = 156
#: The difference between the modification times of consecutive entries of an archive that keeps their order.
_TIME_STEP_S = 0.01
_BUFFER_BYTES = 256 * 1024


class ArchiveEntry(NamedTuple):
    """A file with a `source` or a `content`, a link with a `link_target`, or else a directory."""

    source: str = ""
    size_bytes: int = 0
    is_executable: bool = False
    content: bytes = b""
    link_target: str = ""
    #: A text in the entry's header, which extraction ignores.
    comment: str = ""

    @property
    def is_directory(self) -> bool:
        return not (self.source or self.content or self.link_target)


def is_directory_archive(path: Path) -> bool:
    """Return whether a file is a packed directory. Raises OSError."""
    with path.open("rb") as file:
        return starts_directory_archive(file.read(2 * tarfile.BLOCKSIZE))


def starts_directory_archive(data: bytes) -> bool:
    """Return whether the first bytes of a file are those of a packed directory."""
    records = data[tarfile.BLOCKSIZE : 2 * tarfile.BLOCKSIZE]
    return data[_TYPE_OFFSET : _TYPE_OFFSET + 1] == tarfile.XGLTYPE and f" comment={_MARKER}\n".encode() in records


def list_top_level_names(archive: Path) -> set[str]:
    """Return the names of the entries of a packed directory. Raises OSError and TreeArchiveError."""
    try:
        with tarfile.open(archive, "r:") as tar:
            return {name.partition("/")[0] for name in tar.getnames()}
    except tarfile.TarError as error:
        raise TreeArchiveError(f"the packed directory is corrupt: {error}") from error


def has_files(directory: Path) -> bool:
    """Return whether a path is a directory, not a link to one, and contains a file at any depth."""
    return not directory.is_symlink() and any(files for _, _, files in os.walk(directory))


def measure_total_bytes(path: Path) -> int:
    """Return the size of a file, or the total size of the files in a directory. Raises OSError."""
    if not path.is_dir():
        return path.stat().st_size
    return sum((path / name).lstat().st_size for name in _walk_relative_paths(path) if not (path / name).is_dir())


def pack(directory: Path, file: IO[bytes], *, keep_order: bool = False, only: Iterable[str] | None = None) -> None:
    """Write a directory to an archive. Modification times, owners and all modes except `executable` are dropped.

    `keep_order` stores the order of the modification times, for a program that resumes from its newest file. `only`
    limits the archive to these entries of the directory.

    Raises OSError. Raises TreeArchiveError for a special file, or a link that points outside the directory.
    """
    names = sorted(_walk_relative_paths(directory, only))
    times_s = _number_modification_times(directory, names) if keep_order else {}
    with packed_tree.open_archive_stream(file, comment=_MARKER) as tar:
        for name in names:
            if (directory / name).is_dir() and not (directory / name).is_symlink():
                member = tarfile.TarInfo(name)
                member.type, member.mode, member.mtime = tarfile.DIRTYPE, 0o755, times_s.get(name, 0)
                tar.addfile(member)
            else:
                packed_tree.add_archive_entry(tar, directory, name, times_s.get(name, packed_tree.FIXED_MTIME_S))


def pack_entries(
    entries: Mapping[str, ArchiveEntry], file: IO[bytes], on_chunk: Callable[[str, int, bytes], None] | None = None
) -> None:
    """Write the archive that `pack` would write for a directory with these entries. Raises OSError.

    `TarFile.add` takes longer for a small file than many commands run, so only the headers come from `tarfile`.
    `on_chunk` receives the name of each file with the offset and the bytes of each of its parts.
    """
    buffer = bytearray(tarfile.TarInfo.create_pax_global_header({"comment": _MARKER}))
    written_bytes = 0
    for name in sorted(entries):
        entry = entries[name]
        buffer += _build_header(name, entry)
        offset = 0
        for chunk in _read_chunks(entry):
            if on_chunk:
                on_chunk(name, offset, chunk)
            offset += len(chunk)
            buffer += chunk
            if len(buffer) >= _BUFFER_BYTES:
                file.write(buffer)
                written_bytes += len(buffer)
                buffer.clear()
        buffer += bytes(-entry.size_bytes % tarfile.BLOCKSIZE)
    buffer += bytes(2 * tarfile.BLOCKSIZE)
    file.write(buffer + bytes(-(written_bytes + len(buffer)) % tarfile.RECORDSIZE))


def _build_header(name: str, entry: ArchiveEntry) -> bytes:
    member = tarfile.TarInfo(name)
    member.size, member.linkname = entry.size_bytes, entry.link_target
    member.pax_headers = {"comment": entry.comment} if entry.comment else {}
    if entry.is_directory:
        member.type, member.mode = tarfile.DIRTYPE, 0o755
    else:
        member.type = tarfile.SYMTYPE if entry.link_target else tarfile.REGTYPE
        member.mode, member.mtime = 0o755 if entry.is_executable else 0o644, packed_tree.FIXED_MTIME_S
    return member.tobuf(tarfile.PAX_FORMAT)


def _read_chunks(entry: ArchiveEntry) -> Iterator[bytes]:
    if not entry.source:
        yield entry.content
        return
    with open(entry.source, "rb", buffering=0) as source:  # noqa: PTH123 - pathlib would double the time
        remaining_bytes = entry.size_bytes
        while remaining_bytes:
            chunk = source.read(min(remaining_bytes, _BUFFER_BYTES))
            if not chunk:
                raise OSError(f"{entry.source} has shrunk while it was being packed")
            remaining_bytes -= len(chunk)
            yield chunk


def _number_modification_times(directory: Path, names: list[str]) -> dict[str, int]:
    """Return a time after `FIXED_MTIME_S` for each entry, which depends only on the order of the real times."""
    times_ns = {name: (directory / name).lstat().st_mtime_ns for name in names}
    numbers = {time_ns: number for number, time_ns in enumerate(sorted(set(times_ns.values())), 1)}
    return {name: packed_tree.FIXED_MTIME_S + numbers[time_ns] for name, time_ns in times_ns.items()}


def _walk_relative_paths(directory: Path, only: Iterable[str] | None = None) -> Iterator[str]:
    """Yield the relative path of everything in a directory. Raises OSError if a subdirectory cannot be read."""
    for path in directory.iterdir() if only is None else (directory / name for name in only):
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
        numbers = {member.name: member.mtime for member in tar if member.mtime > packed_tree.FIXED_MTIME_S}
    last_number = max(numbers.values(), default=0)
    last_s = time.time() - 1  # Whatever the program writes next must be newer.
    set_modification_times(
        {directory / name: last_s - (last_number - number) * _TIME_STEP_S for name, number in numbers.items()}
    )


def copy_or_unpack_directory(source: Path, target: Path) -> bool:
    """Create `target` from a directory or its archive. Return False, and do nothing, if `source` is another file."""
    if source.is_dir():
        shutil.copytree(source, target, symlinks=True, copy_function=copy_scratch_file_with_metadata)
    elif is_directory_archive(source):
        unpack(source, target)
    else:
        return False
    return True

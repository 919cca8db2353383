"""Packs a project's files into a reproducible compressed tar archive, and unpacks such archives.

`unpack` requires only Python 3.8 and the standard library, so that this file can be sent to SSH hosts.
"""

from __future__ import annotations

import gzip
import os
import shutil
import tarfile
import zlib
from collections.abc import Iterable
from pathlib import Path, PurePosixPath
from typing import IO

from executors.storage.file_copies import remove_tree

#: The modification time of every archived file. It is not 0, because zip tools reject manually extracted files that are
#: dated before 1980.
_FIXED_MTIME_S = 946_684_800
_CHUNK_BYTES = 1024 * 1024


class TreeArchiveError(Exception):
    """Files cannot be packed or unpacked. The message gives the reason."""


def pack(root: Path, paths: Iterable[str], file: IO[bytes]) -> None:
    """Write the files and symbolic links at `paths`, which are relative to `root`, to an archive.

    Only the executable bit of each file's mode is preserved. Raises OSError. Raises BadTree if a path is neither a file
    nor a link, or is a link that points outside `root`.
    """
    with gzip.GzipFile("", "wb", 3, file, mtime=0) as packed:  # noqa: SIM117 - close the tar before the gzip stream
        with tarfile.open(fileobj=packed, mode="w|", format=tarfile.PAX_FORMAT) as tar:
            for path in sorted(set(paths)):
                add_archive_entry(tar, root, path)


def add_archive_entry(tar: tarfile.TarFile, root: Path, path: str) -> None:
    """Add a file or link with a fixed time and mode. Raises OSError and TreeArchiveError."""
    member, source = tarfile.TarInfo(path), root / path
    member.mtime = _FIXED_MTIME_S
    if source.is_symlink():
        link_target = source.readlink()
        if link_escapes_root(root, source):
            raise TreeArchiveError(f"{path} is a link to {link_target}, which is outside of {root}")
        if link_target.is_absolute():
            link_target = Path(os.path.relpath(os.path.realpath(source), os.path.realpath(source.parent)))
        member.type, member.linkname = tarfile.SYMTYPE, str(link_target)
        tar.addfile(member)
        return
    if not source.is_file():
        raise TreeArchiveError(f"{path} is neither a file nor a link")
    with source.open("rb") as content:
        file_stat = os.fstat(content.fileno())
        member.size, member.mode = file_stat.st_size, 0o755 if file_stat.st_mode & 0o100 else 0o644
        tar.addfile(member, content)


def unpack(packed: Path, folder: Path) -> None:
    """Extract an archive into `folder`, which must not exist yet. On failure, `folder` is removed again.

    Raises OSError. Raises BadTree if the archive is corrupt, or has a path or link that points outside `folder`.
    """
    folder.mkdir(parents=True)
    try:
        with tarfile.open(packed, "r|gz") as tar:
            extract_members(tar, folder)
    except (tarfile.TarError, zlib.error, EOFError, ValueError, FileExistsError, NotADirectoryError) as error:
        remove_tree(folder)
        raise TreeArchiveError(f"{packed.name} is corrupt or is not a project archive: {error}") from error
    except BaseException:
        remove_tree(folder)
        raise


def extract_members(tar: tarfile.TarFile, folder: Path) -> None:
    """Extract all members into `folder`, refusing any that would leave it. Raises OSError and TreeArchiveError."""
    links = []
    for member in tar:
        path = PurePosixPath(member.name)
        if path.is_absolute() or ".." in path.parts or not path.parts:
            raise TreeArchiveError(
                f"the archive entry {member.name!r} is not a relative path inside the target directory"
            )
        target = folder / path
        target.parent.mkdir(parents=True, exist_ok=True)
        if member.isdir():
            target.mkdir(exist_ok=True)
            continue
        if member.issym():
            links.append((target, member.linkname))
            continue
        content = tar.extractfile(member) if member.isreg() else None
        if content is None:
            raise TreeArchiveError(f"the archive entry {member.name!r} is neither a file nor a link")
        target.touch(0o755 if member.mode & 0o100 else 0o644, exist_ok=False)
        with content, target.open("wb") as file:
            shutil.copyfileobj(content, file, _CHUNK_BYTES)
    # Links are created last, so that no file can be written through a link.
    for target, link_target in links:
        target.symlink_to(link_target)
    for target, link_target in links:
        if link_escapes_root(folder, target):
            raise TreeArchiveError(
                f"{target.relative_to(folder)} is a link to {link_target}, which is outside the archive"
            )


def link_escapes_root(root: Path, link: Path) -> bool:
    """Return whether a link resolves to a location outside `root`, following any intermediate links."""
    real_root = os.path.realpath(root)
    return os.path.commonpath([real_root, os.path.realpath(link)]) != real_root

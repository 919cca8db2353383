"""Packs a checkpoint directory into a tar archive, and unpacks it.

This module is uploaded to SSH hosts, so it must run on Python 3.8 with only the standard library.
"""

from __future__ import annotations

import os
import tarfile
import time
import zipfile
from collections.abc import Collection, Iterator
from pathlib import Path
from typing import IO

from executors.storage.file_copies import remove_tree
from executors.storage.tar_extraction import (
    ExtractionRules,
    TreeArchiveError,
    create_extraction_directory,
    extract_members,
)

#: The largest upload that a node accepts.
MAX_BYTES = 4 * 1024**3
MAX_FILES = 10_000
#: Marker file in a checkpoint directory. It holds the digest of the archive that the directory is based on.
SAVED_DIGEST_FILE = ".saved"
ZIP_MAGIC = b"PK\x03\x04"


class BadCheckpoint(Exception):  # noqa: N818
    """A checkpoint cannot be packed or unpacked. The message gives the reason."""


def list_files_and_links(directory: Path) -> list[Path]:
    """List the regular files and symbolic links in a directory tree, sorted. Links to directories are not followed."""
    paths = (Path(parent, name) for parent, folders, files in os.walk(directory) for name in (*folders, *files))
    return sorted(path for path in paths if path.name != SAVED_DIGEST_FILE and (path.is_symlink() or path.is_file()))


def pack_checkpoint_directory(directory: Path, file: IO[bytes], comment: str, *, links: bool = True) -> bool:
    """Write a directory to `file` as a tar archive. If it has no files, write nothing and return False.

    Hard links and symbolic links within the directory are preserved. A link to a file outside it is stored as a copy,
    and other links are omitted. If `links` is false, every link to a file is stored as a copy, because releases before
    0.4.0 reject archives with links. A different `comment` produces a different archive from the same files.

    Raises OSError, and BadCheckpoint if the checkpoint is too large.
    """
    members = list(_build_tar_headers(directory.resolve(), links))
    if len(members) > MAX_FILES:
        raise BadCheckpoint(f"the checkpoint has {len(members)} files, but the limit is {MAX_FILES}")
    size_bytes = sum(member.size for member in members)
    if size_bytes > MAX_BYTES:
        raise BadCheckpoint(f"the checkpoint has {size_bytes} bytes, but the limit is {MAX_BYTES}")
    if not members:
        return False
    with tarfile.open(fileobj=file, mode="w|", format=tarfile.PAX_FORMAT, pax_headers={"comment": comment}) as tar:
        for member in members:
            if member.isreg():
                with (directory / member.name).open("rb") as source:
                    tar.addfile(member, source)
            else:
                tar.addfile(member)
    return True


def _build_tar_headers(directory: Path, links: bool) -> Iterator[tarfile.TarInfo]:
    """Yield a tar header for each entry of a directory. The directory's path must already be resolved."""
    first_names: dict[tuple[int, int], str] = {}
    for path in list_files_and_links(directory):
        member = tarfile.TarInfo(str(path.relative_to(directory)))
        target = Path(os.path.realpath(path))
        if links and path.is_symlink() and _is_path_inside_directory(target, directory) and path.exists():
            # Store a relative link. An absolute link would point into an earlier job's directory, or be broken on
            # another node.
            member.type, member.linkname = tarfile.SYMTYPE, os.path.relpath(target, path.parent)
        elif path.is_file():
            status = path.stat()
            first_name = first_names.setdefault((status.st_dev, status.st_ino), member.name)
            if links and first_name != member.name:
                member.type, member.linkname = tarfile.LNKTYPE, first_name
            else:
                member.size, member.mtime = status.st_size, status.st_mtime
        else:
            continue
        yield member


def unpack_checkpoint_archive(packed: Path, directory: Path, digest: str) -> None:
    """Replace a checkpoint directory with the contents of an archive. An invalid archive changes nothing.

    Raises OSError and BadCheckpoint.
    """
    # Jobs use the modification times to find their newest checkpoint.
    rules = ExtractionRules(allow_hard_links=True, restore_modification_time=True, max_entries=MAX_FILES)
    partial = directory.with_name(directory.name + ".partial")
    remove_tree(partial)
    try:
        with create_extraction_directory(partial, "the checkpoint archive is corrupt"):
            # The marker is written first, so that an archive with a file of the same name is rejected.
            (partial / SAVED_DIGEST_FILE).write_text(digest)
            with tarfile.open(packed, "r:") as tar:
                extract_members(tar, tar, partial, rules)
            remove_tree(directory)  # Also handles directories that the job made read-only.
            partial.rename(directory)
    except TreeArchiveError as error:
        raise BadCheckpoint(str(error)) from error


def _is_path_inside_directory(path: Path, directory: Path) -> bool:
    return directory in (path, *path.parents)


def find_newest_file(directory: Path) -> Path | None:
    """Return the most recently modified file in a checkpoint directory. Raises OSError."""
    files = (path for path in list_files_and_links(directory) if not path.is_symlink())
    return max(files, key=lambda path: path.stat().st_mtime_ns, default=None)


def find_truncated_checkpoint_file(directory: Path) -> Path | None:
    """Return the newest file if it is a truncated ZIP archive, as left by an interrupted `torch.save` or `savez`.

    Older files are ignored, because the job has saved again since then. Raises OSError.
    """
    path = find_newest_file(directory)
    if path is None:
        return None
    with path.open("rb") as file:
        return path if file.read(len(ZIP_MAGIC)) == ZIP_MAGIC and not zipfile.is_zipfile(file) else None


def is_directory_as_new_as_archive(directory: Path, digest: str) -> bool:
    """Return whether a directory is at least as new as the archive `digest` and was not left partially written."""
    try:
        return (directory / SAVED_DIGEST_FILE).read_text() == digest and find_truncated_checkpoint_file(
            directory
        ) is None
    except OSError:
        return False


def delete_old_checkpoints(checkpoints: Path, used: Collection[str], max_age_s: float) -> list[Path]:
    """Delete the checkpoint directories that are not in `used` and have not been modified for `max_age_s`."""
    if not checkpoints.is_dir():
        return []
    now, deleted = time.time(), []
    for directory in checkpoints.iterdir():
        if directory.name in used:
            continue  # Do not scan it, because its job may be deleting files.
        newest = max((path.lstat().st_mtime for path in (directory, *directory.rglob("*"))), default=now)
        if now - newest > max_age_s:
            remove_tree(directory)
            deleted.append(directory)
    return deleted

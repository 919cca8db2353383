"""Packs a checkpoint directory into a tar archive, and unpacks it.

This module is uploaded to SSH hosts, so it must run on Python 3.8 with only the standard library.
"""

from __future__ import annotations

import contextlib
import os
import re
import stat
import tarfile
import time
import zipfile
from collections.abc import Collection, Iterator
from pathlib import Path
from typing import IO

from executors.storage.file_copies import remove_tree
from executors.storage.packed_tree import open_archive_stream
from executors.storage.publishing import publish_directory, withdraw_marker
from executors.storage.tar_extraction import (
    ExtractionRules,
    TreeArchiveError,
    create_extraction_directory,
    extract_members,
    set_modification_times,
)

#: The largest upload that a node accepts.
MAX_BYTES = 4 * 1024**3
MAX_FILES = 10_000
#: Suffix of the marker, a file beside a checkpoint directory with the digest of the archive on which the directory is
#: based. No encoded item ID has this suffix, because `%` is always followed by two hexadecimal digits there.
MARKER_SUFFIX = "%saved"
#: Releases up to 0.4.0 stored the marker inside the directory, under this name.
OLD_MARKER = ".saved"
ZIP_MAGIC = b"PK\x03\x04"


class BadCheckpoint(Exception):  # noqa: N818
    """A checkpoint cannot be packed or unpacked. The message gives the reason."""


def list_files_and_links(directory: Path) -> list[Path]:
    """List the regular files and symbolic links in a directory tree, sorted. Links to directories are not followed."""
    paths = (Path(parent, name) for parent, folders, files in os.walk(directory) for name in (*folders, *files))
    return sorted(path for path in paths if path.is_symlink() or path.is_file())


def pack_checkpoint_directory(directory: Path, file: IO[bytes], comment: str) -> bool:
    """Write a directory to `file` as a tar archive. If it has no files, write nothing and return False.

    Hard links and symbolic links within the directory are preserved. A link to a file outside it is stored as a copy,
    and other links are omitted. Of a file's mode, only the owner's executable bit is stored. A different `comment`
    produces a different archive from the same files.

    Raises OSError, and BadCheckpoint if the checkpoint is too large.
    """
    directory = directory.resolve()
    move_old_marker(directory)
    members = list(build_tar_headers(directory))
    folders = list(_build_directory_headers(directory))
    for kind, entries in (("files", members), ("directories", folders)):
        if len(entries) > MAX_FILES:
            raise BadCheckpoint(f"the checkpoint has {len(entries)} {kind}, but the limit is {MAX_FILES}")
    size_bytes = sum(member.size for member in members)
    if size_bytes > MAX_BYTES:
        raise BadCheckpoint(f"the checkpoint has {size_bytes} bytes, but the limit is {MAX_BYTES}")
    if not members:
        return False
    with open_archive_stream(file, comment=comment) as tar:
        for member in (*folders, *members):
            if member.isreg():
                with (directory / member.name).open("rb") as source:
                    tar.addfile(member, source)
            else:
                tar.addfile(member)
    return True


def _build_directory_headers(directory: Path) -> Iterator[tarfile.TarInfo]:
    paths = (Path(parent, name) for parent, folders, _ in os.walk(directory) for name in folders)
    for path in sorted(path for path in paths if not path.is_symlink()):
        member = tarfile.TarInfo(str(path.relative_to(directory)))
        member.type, member.mode, member.mtime = tarfile.DIRTYPE, 0o755, path.stat().st_mtime
        yield member


def build_tar_headers(directory: Path) -> Iterator[tarfile.TarInfo]:
    """Yield a tar header for each file and link of a directory. The directory's path must already be resolved."""
    first_names: dict[tuple[int, int], str] = {}
    for path in list_files_and_links(directory):
        member = tarfile.TarInfo(str(path.relative_to(directory)))
        target = Path(os.path.realpath(path))
        if path.is_symlink() and _is_path_inside_directory(target, directory) and path.exists():
            # Store a relative link. An absolute link would point into an earlier job's directory, or be broken on
            # another node.
            member.type, member.linkname = tarfile.SYMTYPE, os.path.relpath(target, path.parent)
            member.mtime = path.lstat().st_mtime
        elif path.is_file():
            status = path.stat()
            first_name = first_names.setdefault((status.st_dev, status.st_ino), member.name)
            if first_name != member.name:
                member.type, member.linkname = tarfile.LNKTYPE, first_name
            else:
                member.size, member.mtime = status.st_size, status.st_mtime
                member.mode = 0o755 if status.st_mode & stat.S_IXUSR else 0o644
        else:
            continue
        yield member


def unpack_checkpoint_archive(packed: Path, directory: Path, digest: str) -> None:
    """Replace a checkpoint directory with the contents of an archive. An invalid archive changes nothing.

    Raises OSError and BadCheckpoint.
    """
    rules = ExtractionRules(
        allow_directories=True, allow_hard_links=True, restore_executable_bit=True, max_entries=2 * MAX_FILES
    )
    partial = directory.with_name(directory.name + "%partial")
    remove_tree(partial)
    try:
        with create_extraction_directory(partial, "the checkpoint archive is corrupt"):
            with tarfile.open(packed, "r:") as tar:
                extract_members(tar, tar, partial, rules)
                _restore_modification_times(partial, tar.getmembers())
            clear_base_digest(directory)  # A crash must not leave a marker that describes other files.
            remove_tree(directory)  # Also handles directories that the job made read-only.
            publish_directory(partial, rename_to=directory, marker=get_marker_path(directory), content=digest.encode())
    except TreeArchiveError as error:
        raise BadCheckpoint(str(error)) from error


def _restore_modification_times(directory: Path, members: list[tarfile.TarInfo]) -> None:
    """Restore the times by which programs find their newest save."""
    times_s = {Path(member.name): member.mtime for member in members if not member.islnk()}
    # Archives below feature level 5 have no directories, and those of release 0.4.0 have no times for links.
    for name, time_s in sorted(times_s.items(), key=lambda entry: entry[1], reverse=True):
        for parent in list(name.parents)[:-1]:
            times_s.setdefault(parent, time_s)
    set_modification_times({directory / name: time_s for name, time_s in times_s.items() if time_s})


def get_marker_path(directory: Path) -> Path:
    return directory.with_name(directory.name + MARKER_SUFFIX)


def record_base_digest(directory: Path, digest: str) -> None:
    """Sync a checkpoint directory, and record the archive on which it is based. Raises OSError."""
    publish_directory(directory, marker=get_marker_path(directory), content=digest.encode())


def clear_base_digest(directory: Path) -> None:
    """Record that a checkpoint directory is based on no archive. Raises OSError."""
    marker = get_marker_path(directory)
    withdraw_marker(marker)
    marker.touch()


def move_old_marker(directory: Path) -> None:
    """Create the marker if it is missing, and move the marker of an earlier release there. Raises OSError.

    Every job calls this before its program starts, so that a program's own `.saved` is not taken for a marker.
    """
    marker, old_marker = get_marker_path(directory), directory / OLD_MARKER
    if not directory.is_dir() or marker.exists():
        return
    old_digest = old_marker.read_bytes() if old_marker.is_file() and old_marker.stat().st_size == 64 else b""
    if re.fullmatch(b"[0-9a-f]+", old_digest):
        old_marker.replace(marker)
    else:
        marker.touch()


def delete_checkpoint_directory(directory: Path) -> None:
    """Delete a checkpoint directory and its marker. Entries that cannot be deleted are ignored."""
    marker = get_marker_path(directory)
    with contextlib.suppress(OSError):
        if marker.stat().st_size:
            withdraw_marker(marker)
        else:
            marker.unlink()  # Most jobs never save, and need not wait for the disk.
    remove_tree(directory)


def discard_checkpoint_directory(directory: Path) -> None:
    """Delete a checkpoint directory from which the next job must not resume. Raises OSError."""
    delete_checkpoint_directory(directory)
    if directory.exists():
        raise OSError(f"cannot delete the checkpoint of an earlier attempt in {directory}")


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
        move_old_marker(directory)
        if get_marker_path(directory).read_text() != digest or not list_files_and_links(directory):
            return False
        return find_truncated_checkpoint_file(directory) is None
    except OSError:
        return False


def delete_old_checkpoints(checkpoints: Path, used: Collection[str], max_age_s: float) -> list[Path]:
    """Delete the checkpoint directories that are not in `used` and have not been modified for `max_age_s`."""
    if not checkpoints.is_dir():
        return []
    now, deleted = time.time(), []
    for name in sorted({path.name.replace(MARKER_SUFFIX, "") for path in checkpoints.iterdir()}):
        if name in used:
            continue  # Do not scan it, because its job may be deleting files.
        directory = checkpoints / name
        if not directory.exists():
            delete_checkpoint_directory(directory)  # Only its marker is left.
            continue
        try:
            newest = max(path.lstat().st_mtime for path in (directory, *directory.rglob("*")))
        except FileNotFoundError:
            continue  # A job that has just ended is deleting its checkpoint.
        if now - newest > max_age_s:
            delete_checkpoint_directory(directory)
            deleted.append(directory)
    return deleted

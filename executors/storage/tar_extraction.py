"""Extracts untrusted tar archives of projects, directories and checkpoints without writing outside the target.

This file is also sent to SSH hosts, so it must run on Python 3.8 with only the standard library. The extraction filters
of `tarfile` cannot be used, because Python 3.8 gained them only in a late patch release.
"""

from __future__ import annotations

import contextlib
import os
import shutil
import tarfile
import time
import zlib
from collections.abc import Iterable, Iterator, Mapping
from pathlib import Path, PurePosixPath
from typing import NamedTuple

from executors.storage.file_copies import remove_tree
from executors.storage.paced_writes import open_scratch_file

_CHUNK_BYTES = 1024 * 1024
#: Number of the newest entries whose change times are put in order. Each can take one tick of the kernel's clock.
_ORDERED_CHANGE_TIMES = 20
#: The errors that an archive causes if it is corrupt, or if its entries conflict with each other.
_INVALID_ARCHIVE_ERRORS = (
    tarfile.TarError,
    zlib.error,
    EOFError,
    ValueError,
    FileExistsError,
    NotADirectoryError,
    IsADirectoryError,
)


class TreeArchiveError(Exception):
    """Files cannot be packed or unpacked. The message gives the reason."""


class ExtractionRules(NamedTuple):
    """The entries that an archive may contain in addition to files and symbolic links, and the metadata to restore."""

    allow_directories: bool = False
    #: A hard link may refer only to a regular file that appears earlier in the archive.
    allow_hard_links: bool = False
    restore_executable_bit: bool = False
    max_entries: int | None = None


@contextlib.contextmanager
def create_extraction_directory(directory: Path, error_prefix: str) -> Iterator[None]:
    """Create `directory`, which must not exist yet, and remove it again if the block raises an exception.

    Raises OSError. Raises TreeArchiveError, with a message that starts with `error_prefix`, if the block fails because
    its archive is corrupt.
    """
    directory.mkdir(parents=True)
    try:
        yield
    except BaseException as error:
        remove_tree(directory)
        if isinstance(error, _INVALID_ARCHIVE_ERRORS):
            raise TreeArchiveError(f"{error_prefix}: {error}") from error
        raise


def extract_members(
    tar: tarfile.TarFile, members: Iterable[tarfile.TarInfo], directory: Path, rules: ExtractionRules
) -> None:
    """Extract `members` of `tar` into a directory that contains no symbolic links. No existing file is overwritten.

    Raises TreeArchiveError if an entry breaks the `rules`, or has a path or link that points outside the directory.
    Raises OSError and the errors of `tarfile`, which `create_extraction_directory` converts.
    """
    extracted_files: dict[str, Path] = {}
    symbolic_links: list[tarfile.TarInfo] = []
    for index, member in enumerate(members):
        if rules.max_entries is not None and index >= rules.max_entries:
            raise TreeArchiveError(f"the archive has more than {rules.max_entries} files")
        if not is_safe_relative_path(member.name):
            raise TreeArchiveError(
                f"the archive entry {member.name!r} is not a relative path inside the target directory"
            )
        target = directory / member.name
        target.parent.mkdir(parents=True, exist_ok=True)
        if member.issym():
            symbolic_links.append(member)
        elif member.isdir() and rules.allow_directories:
            target.mkdir(exist_ok=True)
        elif member.islnk() and rules.allow_hard_links and member.linkname in extracted_files:
            os.link(extracted_files[member.linkname], target)
        else:
            _extract_regular_file(tar, member, target, rules)
            extracted_files[member.name] = target
    # Symbolic links are created last, so that nothing can be written through a link.
    _create_symbolic_links(symbolic_links, directory)


def _extract_regular_file(tar: tarfile.TarFile, member: tarfile.TarInfo, target: Path, rules: ExtractionRules) -> None:
    content = tar.extractfile(member) if member.isreg() else None
    if content is None:
        raise TreeArchiveError(f"the archive entry {member.name!r} is neither a regular file nor a permitted link")
    mode = 0o666
    if rules.restore_executable_bit:
        mode = 0o755 if member.mode & 0o100 else 0o644
    with content, open_scratch_file(os.open(target, os.O_WRONLY | os.O_CREAT | os.O_EXCL, mode)) as file:
        shutil.copyfileobj(content, file, _CHUNK_BYTES)


def _create_symbolic_links(links: list[tarfile.TarInfo], directory: Path) -> None:
    for link in links:
        (directory / link.name).symlink_to(link.linkname)
    # A link can lead outside through a later link, so the targets are checked only when all links exist.
    for link in links:
        if link_escapes_root(directory, directory / link.name):
            raise TreeArchiveError(f"{link.name} is a link to {link.linkname}, which is outside the archive")


def set_modification_times(times_s: Mapping[Path, float]) -> None:
    """Set the modification times of extracted entries, and give the change times of the newest ones the same order."""
    paths = sorted(times_s, key=times_s.__getitem__)
    changed_ns = 0
    for index, path in enumerate(paths):
        must_be_later = index >= len(paths) - _ORDERED_CHANGE_TIMES
        with contextlib.suppress(OSError, OverflowError):  # Some file systems do not allow setting times.
            changed_ns = _set_modification_time(path, times_s[path], changed_ns if must_be_later else 0)


def _set_modification_time(path: Path, time_s: float, changed_after_ns: int) -> int:
    """Set a file's modification time, and return its change time. Try to make that later than `changed_after_ns`."""
    for _ in range(12):
        os.utime(path, (time_s, time_s), follow_symlinks=False)
        changed_ns = path.lstat().st_ctime_ns
        if changed_ns > changed_after_ns:
            break
        time.sleep(0.001)  # A change time cannot be set, and the kernel's clock for it ticks every 1 to 10 ms.
    return changed_ns


def is_safe_relative_path(name: str) -> bool:
    """Return whether the name of an archive entry is a relative path below the target directory."""
    path = PurePosixPath(name)
    return bool(path.parts) and not path.is_absolute() and ".." not in path.parts


def link_escapes_root(root: Path, link: Path) -> bool:
    """Return whether a link resolves to a location outside `root`, following any intermediate links."""
    real_root = os.path.realpath(root)
    return os.path.commonpath([real_root, os.path.realpath(link)]) != real_root

"""Decides what happens to a file or directory that already exists where a download is to be written.

An identical one is left untouched. A different one is replaced only if the user named that very path.
All functions raise OSError, and a refusal is a FileExistsError.
"""

from __future__ import annotations

import errno
import filecmp
import hashlib
from collections.abc import Iterator, Sequence
from contextlib import suppress
from pathlib import Path
from types import SimpleNamespace
from typing import IO, cast

from executors.storage import directory_archive
from executors.storage.tar_extraction import TreeArchiveError
from ringrift_cluster.client.destinations import is_stream, resolve_symlinks


def compute_digests(path: Path) -> Iterator[str]:
    """Yield each digest that a file or directory can have as an artifact."""
    from executors.storage.durable_files import sha256_of  # Imported lazily because it loads OpenSSL.

    if path.is_dir():
        # The archive of a training state also stores the order of its modification times.
        yield from filter(None, (hash_directory(path, keep_order=keep_order) for keep_order in (False, True)))
    elif path.is_file():
        yield sha256_of(path)


def hash_directory(directory: Path, *, keep_order: bool = False, only: Sequence[str] | None = None) -> str:
    """Return the digest of the archive that `directory_archive.pack` would write, or "" if it would refuse."""
    hasher = hashlib.sha256()
    sink = cast("IO[bytes]", SimpleNamespace(write=hasher.update))
    try:
        directory_archive.pack(directory, sink, keep_order=keep_order, only=only)
    except TreeArchiveError:
        return ""
    return hasher.hexdigest()


def refuse_existing_paths(paths: Sequence[Path]) -> None:
    """Raise an error if one of the paths exists, or cannot be created because its parent is a file."""
    existing_paths = []
    for path in paths:
        with suppress(FileNotFoundError):
            path.stat()
            existing_paths.append(path)
    if existing_paths:
        others = f" ({len(existing_paths)} existing files differ)" if len(existing_paths) > 1 else ""
        raise FileExistsError(errno.EEXIST, f"it exists with different contents{others}", str(existing_paths[0]))


def discard_draft_if_identical(draft: Path, path: Path, *, replace: bool) -> bool:
    """Delete a complete draft of `write_via_draft_file` if `path` has the same contents, and return whether it has."""
    if is_stream(path):
        return False
    if path.is_file() and filecmp.cmp(draft, path, shallow=False):
        draft.unlink()
        return True
    if not replace:
        refuse_existing_paths([path])
    return False


def replace_directory(draft: Path, path: Path) -> None:
    """Rename a directory to `path`. The old directory is moved beside the draft, where the caller deletes it."""
    from executors.storage.publishing import publish_directory

    target, replaced = resolve_symlinks(path), draft.with_name(f"{draft.name}.replaced")
    publish_directory(draft)
    try:
        target.rename(replaced)
        draft.rename(target)
    finally:
        if not target.exists():
            replaced.rename(target)

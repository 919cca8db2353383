"""Lists the files of a command's directories, without caches and environments.

`line_runner` imports this module, so it uses only the standard library.
"""

from __future__ import annotations

import os
import stat

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Iterator

#: A directory that contains one of these entries is a virtual environment.
ENVIRONMENT_MARKS = ("pyvenv.cfg", "conda-meta")
#: pytest, mypy, Ruff, uv and Cargo mark their caches with this file.
CACHE_MARK = "CACHEDIR.TAG"
CACHE_NAMES = frozenset({"__pycache__", ".cache", "node_modules"})
#: This directory is listed without its contents, whose compressed objects cannot be searched for credentials.
GIT_DIR = ".git"
#: The version of every directory, because only the files in it can change.
DIRECTORY_VERSION = (-1, 0)


def scan_directory(root: str) -> Iterator[tuple[str, os.stat_result | None]]:
    """Yield the relative path and the status of each entry, parents first. Links are not followed.

    The status is None for an entry that cannot be read.
    """
    pending_prefixes = [""]
    while pending_prefixes:
        prefix = pending_prefixes.pop()
        try:
            with os.scandir(f"{root}/{prefix}") as scan:
                entries = [(entry.name, entry.stat(follow_symlinks=False)) for entry in scan]
        except FileNotFoundError:
            continue  # The command has deleted the directory.
        except OSError:
            yield prefix.removesuffix("/") or ".", None
            continue
        if prefix:
            if any(name == CACHE_MARK or name in ENVIRONMENT_MARKS for name, _ in entries):
                continue
            yield prefix[:-1], os.lstat(f"{root}/{prefix}")
        for name, status in entries:
            if not stat.S_ISDIR(status.st_mode) or name == GIT_DIR:
                yield prefix + name, status
            elif name not in CACHE_NAMES:
                pending_prefixes.append(f"{prefix}{name}/")


def is_scanned(root: str, path: str) -> bool:
    """Return whether `scan_directory` yields an existing entry."""
    names = path.split("/")
    if GIT_DIR in names[:-1]:
        return False
    for name in names:
        root = f"{root}/{name}"
        is_directory = name != GIT_DIR and stat.S_ISDIR(os.lstat(root).st_mode)
        if is_directory and (name in CACHE_NAMES or has_any_entry(root, (CACHE_MARK, *ENVIRONMENT_MARKS))):
            return False
    return True


def has_any_entry(directory: str, names: tuple[str, ...]) -> bool:
    return any(os.path.lexists(f"{directory}/{name}") for name in names)


def get_version(status: os.stat_result | None) -> tuple[int, int]:
    """Return the size and the modification time of a file. A job's copy of a file has the time of the original."""
    if status is None or stat.S_ISDIR(status.st_mode):
        return DIRECTORY_VERSION
    return status.st_size, status.st_mtime_ns


def list_versions(root: str) -> dict[str, tuple[int, int]]:
    return {path: get_version(status) for path, status in scan_directory(root)}


def get_state(status: os.stat_result) -> tuple[int, ...]:
    """Return an entry's mode, followed by values that reveal any change to it."""
    if stat.S_ISDIR(status.st_mode):
        return (status.st_mode,)
    return status.st_mode, status.st_ctime_ns, status.st_size, status.st_mtime_ns


def list_states(root: str) -> dict[str, tuple[int, ...]]:
    """Return the state of each entry. Caches are included.

    An environment is listed without its contents, because it belongs to the whole job.
    """
    states: dict[str, tuple[int, ...]] = {}
    pending_prefixes = [""]
    while pending_prefixes:
        prefix = pending_prefixes.pop()
        try:
            with os.scandir(f"{root}/{prefix}") as scan:
                entries = {entry.name: entry.stat(follow_symlinks=False) for entry in scan}
        except OSError:
            continue
        if prefix and not entries.keys().isdisjoint(ENVIRONMENT_MARKS):
            continue
        for name, status in entries.items():
            states[prefix + name] = get_state(status)
            if stat.S_ISDIR(status.st_mode):
                pending_prefixes.append(f"{prefix}{name}/")
    return states

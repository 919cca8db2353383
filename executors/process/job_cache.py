"""Creates, locks, measures and deletes the cache directories that jobs share on one machine.

    <caches>/NAME/          the lock; its modification time is the time of last use
    <caches>/NAME/files/    `{cache}`, which belongs to the programs
    <caches>/*.gone/        a cache whose deletion has started

A job's shim holds a shared lock on the cache, and a deletion needs the exclusive lock. The protection therefore lasts
exactly as long as the shim, whatever happens to the node process or to an SSH connection.

This module is uploaded to SSH hosts, so it uses only the Python 3.8 standard library. Its file operations block.
"""

from __future__ import annotations

import contextlib
import errno
import fcntl
import os
import uuid
from collections.abc import Callable, Collection, Iterator, Mapping
from pathlib import Path
from typing import Any

from executors.storage.file_copies import remove_tree

#: The directory of all caches, in a node's data directory or in the agent's directory on an SSH host.
CACHES_DIR = "job-caches"
DELETED_SUFFIX = ".gone"
#: Number of attempts to lock a cache. An attempt is repeated only if the cache was deleted during that attempt.
LOCK_ATTEMPTS = 3


def get_files_dir(cache: Path) -> Path:
    """Return the value of `{cache}`. A program that deletes or replaces this directory does not affect the lock."""
    return cache / "files"


def build_compiler_variables(cache: Path, user_variables: Collection[str]) -> dict[str, str]:
    """Return the variables that point compilers to the cache, except those for which the user has made a choice."""
    files_dir = get_files_dir(cache)
    # The built-in search reads this variable. NUMBA_CACHE_DIR would defeat a released program's `setdefault`.
    variables = {"RINGRIFT_JOB_CACHE": str(files_dir)}
    if "JAX_COMPILATION_CACHE_DIR" not in user_variables:
        variables["JAX_COMPILATION_CACHE_DIR"] = str(files_dir / "jax")
        # By default, JAX omits compilations of under a second, and a program's initialization has dozens of them.
        variables["JAX_PERSISTENT_CACHE_MIN_COMPILE_TIME_SECS"] = "0"
    if "TORCHINDUCTOR_CACHE_DIR" not in user_variables:
        variables["TORCHINDUCTOR_CACHE_DIR"] = str(files_dir / "inductor")
        # TRITON_CACHE_DIR would override TRITON_HOME, and would move Triton's files out of a user's Inductor cache.
        if "TRITON_HOME" not in user_variables:
            variables["TRITON_CACHE_DIR"] = str(files_dir / "triton")
    return {name: value for name, value in variables.items() if name not in user_variables}


def create_cache(cache: Path) -> None:
    """Create a cache before a job's paths are checked, since `{cache}` may be its working directory. Raises OSError."""
    os.close(lock_cache_for_use(cache))


@contextlib.contextmanager
def hold_cache_of_order(order: Mapping[str, Any]) -> Iterator[int | None]:
    """Create and lock an order's cache. Yield the descriptor of the lock, or None if the job runs without a cache.

    A process that inherits the descriptor keeps the lock after the block. Raises OSError if the order uses `{cache}`
    and the cache is unusable.
    """
    try:
        lock = lock_cache_for_use(Path(order["cache"])) if order.get("cache") else None
    except OSError:
        if order.get("is_cache_required"):
            raise
        lock = None
    try:
        yield lock
    finally:
        if lock is not None:
            os.close(lock)


def lock_cache_for_use(cache: Path) -> int:
    """Create a cache if it is missing, and return a descriptor that protects it until closed. Raises OSError."""
    for _ in range(LOCK_ATTEMPTS - 1):
        with contextlib.suppress(FileNotFoundError, FileExistsError):
            return _create_and_lock_cache(cache)
    return _create_and_lock_cache(cache)


def _create_and_lock_cache(cache: Path) -> int:
    cache.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
    cache.mkdir(mode=0o700, exist_ok=True)
    lock = _lock_directory(cache, fcntl.LOCK_SH)
    try:
        files_dir = get_files_dir(cache)
        files_dir.mkdir(exist_ok=True)
        if not os.access(files_dir, os.W_OK | os.X_OK):
            raise PermissionError(errno.EACCES, "the cache directory is not writable", str(files_dir))
        os.utime(lock)
    except OSError:
        os.close(lock)
        raise
    return lock


def _lock_directory(cache: Path, operation: int) -> int:
    """Return a locked descriptor of a cache. Raises OSError, also if the cache is a link or has just been deleted."""
    lock = os.open(cache, os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW)
    try:
        fcntl.flock(lock, operation)
        is_current = os.path.samestat(os.fstat(lock), cache.lstat())
    except OSError:
        os.close(lock)
        raise
    if not is_current:
        os.close(lock)
        raise FileNotFoundError(errno.ENOENT, "the cache directory was replaced while it was being locked", str(cache))
    return lock


def list_caches(caches_dir: Path) -> list[tuple[float, Path]]:
    """Return the time of last use and the path of each cache, least recently used first. Links are not caches."""
    caches = []
    with contextlib.suppress(OSError):
        for cache in caches_dir.iterdir():
            with contextlib.suppress(OSError):
                if cache.is_dir() and not cache.is_symlink():
                    used_s = 0.0 if cache.suffix == DELETED_SUFFIX else cache.stat().st_mtime
                    caches.append((used_s, cache))
    return sorted(caches)


def measure_cache_sizes(caches_dir: Path) -> dict[Path, int]:
    """Return the bytes in each cache, without following links."""
    sizes = {}
    for _, cache in list_caches(caches_dir):
        sizes[cache] = 0
        for folder, _, names in os.walk(cache):
            for name in names:
                with contextlib.suppress(OSError):  # A running job has deleted the file.
                    sizes[cache] += Path(folder, name).lstat().st_size
    return sizes


def delete_cache_if_unused(cache: Path) -> bool:
    """Delete a cache unless a job uses it, and return whether it was deleted."""
    try:
        lock = _lock_directory(cache, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except OSError:
        return False
    try:
        # After the rename, a starting job creates an empty cache instead of waiting for the deletion.
        renamed_cache = cache.rename(cache.with_name(uuid.uuid4().hex + DELETED_SUFFIX))
    except OSError:
        remove_tree(cache)  # A full disk may have no room for the new name.
        return not cache.exists()
    finally:
        os.close(lock)
    remove_tree(renamed_cache)
    return not renamed_cache.exists()


def delete_expired_caches(caches_dir: Path, cutoff_s: float) -> None:
    """Delete the caches that no job has used since the wall-clock time `cutoff_s`, and finish interrupted deletions."""
    for used_s, cache in list_caches(caches_dir):
        if _is_in_use(cache):
            # Without this, the cache of a long job would seem unused since the start of that job.
            with contextlib.suppress(OSError):
                os.utime(cache)
        elif used_s <= cutoff_s:
            delete_cache_if_unused(cache)


def _is_in_use(cache: Path) -> bool:
    try:
        os.close(_lock_directory(cache, fcntl.LOCK_EX | fcntl.LOCK_NB))
    except OSError as error:
        return isinstance(error, BlockingIOError)
    return False


def delete_caches_while(caches_dir: Path, is_space_needed: Callable[[], bool]) -> None:
    """Delete unused caches, least recently used first, for as long as `is_space_needed` returns True."""
    for _, cache in list_caches(caches_dir):
        if not is_space_needed():
            return
        delete_cache_if_unused(cache)


def shrink_caches_to_limit(caches_dir: Path, sizes: Mapping[Path, int], max_bytes: int) -> dict[Path, int]:
    """Delete unused caches, least recently used first, until `sizes` fit in `max_bytes`. Return the remaining sizes."""
    remaining_sizes = {cache: sizes.get(cache, 0) for _, cache in list_caches(caches_dir)}
    for cache, size_bytes in list(remaining_sizes.items()):
        if sum(remaining_sizes.values()) <= max_bytes:
            break
        if size_bytes and delete_cache_if_unused(cache):
            del remaining_sizes[cache]
    return remaining_sizes

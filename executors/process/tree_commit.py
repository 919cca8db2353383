"""Determines the Git commit of a source tree. Uploaded to SSH hosts, so it uses only the Python 3.8 library."""

from __future__ import annotations

import os
import subprocess
import zlib
from pathlib import Path
from threading import Lock
from typing import Dict, Tuple  # noqa: UP035 - Python 3.8 evaluates what is assigned

#: Must match the suffix in `statemachine.work.project_versions`.
DIRTY = "-dirty"
#: Timeout for the git command.
GIT_TIMEOUT_S = 10.0

#: Maps each tree to the fingerprint of its files and the commit that Git reported for that fingerprint.
_commit_cache: Dict[str, Tuple[Tuple[int, int], str]] = {}  # noqa: UP006
_cache_lock = Lock()


def read_commit(tree: str, copy: Path) -> str:
    """Return the tree's commit, with the suffix `DIRTY` if it has local changes, or "" if the commit is unknown.

    `copy` is a fresh copy of the tree. Git is run only if the copy or HEAD has changed since the previous call.
    """
    git = next(
        (directory / ".git" for directory in (Path(tree), *Path(tree).parents) if (directory / ".git").exists()), None
    )
    if git is None:
        return ""
    with _cache_lock:
        fingerprint = _files_fingerprint(copy), _head_fingerprint(git)
        if tree not in _commit_cache or _commit_cache[tree][0] != fingerprint:
            _commit_cache[tree] = fingerprint, _query_git(tree)
        return _commit_cache[tree][1]


def _files_fingerprint(copy: Path) -> int:
    """Return a checksum of the file names, sizes and modification times, all of which copying preserves."""
    entries = []
    for root, _, names in os.walk(copy):
        for name in names:
            if not name.endswith(".pyc"):
                status = os.lstat(os.path.join(root, name))  # noqa: PTH118 - twice as fast
                entries.append((root, name, status.st_size, status.st_mtime_ns))
    return zlib.crc32(repr(sorted((root[len(str(copy)) :], *rest) for root, *rest in entries)).encode())


def _head_fingerprint(git: Path) -> int:
    """Return a checksum that changes when a different commit is checked out."""
    if git.is_file():  # In a linked worktree or a submodule, .git is a file that points to the Git directory.
        git = git.parent / git.read_text(errors="replace").partition(":")[2].strip()
    files = (git / name for name in ("HEAD", "index", "logs/HEAD"))
    return zlib.crc32(
        repr([(file.stat().st_size, file.stat().st_mtime_ns) for file in files if file.exists()]).encode()
    )


def _query_git(tree: str) -> str:
    # The tree may belong to another user.
    command = ["git", "-c", "safe.directory=*", "status", "--porcelain=v2", "--branch", "--", "."]
    env = {name: value for name, value in os.environ.items() if not name.startswith("GIT_")}
    env["GIT_OPTIONAL_LOCKS"] = "0"
    try:
        result = subprocess.run(command, cwd=tree, env=env, capture_output=True, timeout=GIT_TIMEOUT_S, check=True)
    except (OSError, subprocess.SubprocessError):
        return ""
    lines = result.stdout.decode("utf-8", "replace").splitlines()
    commit = next((line.split()[-1] for line in lines if line.startswith("# branch.oid ")), "")
    changed = any(not line.startswith("#") for line in lines)
    return commit + DIRTY * changed if commit.isalnum() else ""

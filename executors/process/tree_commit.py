"""Determines the Git commit of a source tree. Uploaded to SSH hosts, so it uses only the Python 3.8 library."""

from __future__ import annotations

import os
import subprocess
import zlib
from pathlib import Path
from threading import Lock
from typing import Callable, Dict, Tuple  # noqa: UP035 - Python 3.8 evaluates what is assigned

#: Must match the suffix in `statemachine.work.project_versions`.
DIRTY = "-dirty"
#: Timeout for the git command.
GIT_TIMEOUT_S = 10.0
#: Untracked directories that each machine generates, and that therefore do not count as changes.
_GENERATED = (".venv", "venv", "__pycache__")

#: Maps each tree to the fingerprint of its files and the commit that Git reported for that fingerprint.
_commit_cache: Dict[str, Tuple[Tuple[int, int], str]] = {}  # noqa: UP006
_cache_lock = Lock()


def read_source_tree_commit(tree: str, copy: Path) -> str:
    """Return the tree's commit, with the suffix `DIRTY` if it has local changes, or "" if the commit is unknown.

    `copy` is a fresh copy of the tree. Git is run only if the copy or HEAD has changed since the previous call.
    """
    candidates = (directory / ".git" for directory in (Path(tree), *Path(tree).parents))
    git = next((path for path in candidates if path.exists()), None)
    if git is None:
        return ""
    with _cache_lock:
        fingerprint = _fingerprint_files(copy), _fingerprint_git_head(git)
        if tree not in _commit_cache or _commit_cache[tree][0] != fingerprint:
            _commit_cache[tree] = fingerprint, _query_git_commit_and_dirty_state(tree)
        return _commit_cache[tree][1]


def _fingerprint_files(copy: Path) -> int:
    """Return a checksum of the file names, sizes and modification times, all of which copying preserves."""
    entries = []
    for root, _, names in os.walk(copy):
        for name in names:
            if not name.endswith(".pyc"):
                status = os.lstat(os.path.join(root, name))  # noqa: PTH118 - twice as fast
                entries.append((root, name, status.st_size, status.st_mtime_ns))
    return zlib.crc32(repr(sorted((root[len(str(copy)) :], *rest) for root, *rest in entries)).encode())


def _fingerprint_git_head(git: Path) -> int:
    """Return a checksum that changes when a different commit is checked out."""
    if git.is_file():  # In a linked worktree or a submodule, .git is a file that points to the Git directory.
        git = git.parent / git.read_text(errors="replace").partition(":")[2].strip()
    files = (git / name for name in ("HEAD", "index", "logs/HEAD"))
    return zlib.crc32(
        repr([(file.stat().st_size, file.stat().st_mtime_ns) for file in files if file.exists()]).encode()
    )


def find_changes_hidden_from_git_status(git: Callable[..., str], tree: Path) -> list[str]:
    """Return the tracked paths that are changed or missing although `git status` does not report them.

    Git skips files that are marked assume-unchanged or skip-worktree, as in a sparse checkout. `git` runs a Git command
    in `tree` and returns its output.
    """
    changed, blobs = [], {}
    for entry in filter(None, git("ls-files", "-z", "-v", "--stage").split("\0")):
        fields, _, path = entry.partition("\t")
        tag, mode, blob, _ = fields.split()
        if tag == "S" or tag.islower():
            if not os.path.lexists(tree / path):
                changed.append(path)
            elif mode.startswith("100"):  # A regular file.
                blobs[path] = blob
    paths = list(blobs)
    for start in range(0, len(paths), 500):  # The length of a command line is limited.
        batch = paths[start : start + 500]
        hashes = git("hash-object", "--", *batch).split()
        changed += [path for number, path in enumerate(batch) if hashes[number] != blobs[path]]
    return changed


def _query_git_commit_and_dirty_state(tree: str) -> str:
    env = {name: value for name, value in os.environ.items() if not name.startswith("GIT_")}
    env["GIT_OPTIONAL_LOCKS"] = "0"

    def run_git(*arguments: str) -> str:
        command = ["git", "-c", "safe.directory=*", *arguments]  # The tree may belong to another user.
        result = subprocess.run(command, cwd=tree, env=env, capture_output=True, timeout=GIT_TIMEOUT_S, check=True)
        return os.fsdecode(result.stdout)

    try:
        lines = run_git("status", "--porcelain=v2", "--branch", "--untracked-files=normal", "--", ".").splitlines()
        changed = any(map(_git_status_line_shows_change, lines)) or bool(
            find_changes_hidden_from_git_status(run_git, Path(tree))
        )
    except (OSError, subprocess.SubprocessError):
        return ""
    commit = next((line.split()[-1] for line in lines if line.startswith("# branch.oid ")), "")
    if not commit.isalnum():
        return ""
    return commit + DIRTY if changed else commit


def _git_status_line_shows_change(status_line: str) -> bool:
    is_generated = status_line.startswith("? ") and Path(status_line[2:]).name in _GENERATED
    return not (status_line.startswith("#") or is_generated)

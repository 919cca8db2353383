"""The commit that git has checked out in a source tree. Also sent to SSH hosts, so it runs on Python 3.8 alone."""

from __future__ import annotations

import os
import subprocess
import zlib
from pathlib import Path
from threading import Lock
from typing import Dict, Tuple  # noqa: UP035 - Python 3.8 evaluates what is assigned

#: as in `statemachine.work.project_versions`
DIRTY = "-dirty"
#: git may take so long
WITHIN_S = 10.0

#: by tree, what its files were like and what git said then
_known: Dict[str, Tuple[Tuple[int, int], str]] = {}  # noqa: UP006
_alone = Lock()


def commit_of(tree: str, copy: Path) -> str:
    """The commit in a tree, with `DIRTY` behind it where files differ; empty when git does not know it.

    `copy` was just made of the tree: git is only asked when it is not like the last one.
    """
    git = next((place / ".git" for place in (Path(tree), *Path(tree).parents) if (place / ".git").exists()), None)
    if git is None:
        return ""
    with _alone:
        seen = _look(copy), _look_at_head(git)
        if tree not in _known or _known[tree][0] != seen:
            _known[tree] = seen, _ask(tree)
        return _known[tree][1]


def _look(copy: Path) -> int:
    """Changes when a file does: a copy keeps sizes and times."""
    found = []
    for root, _, names in os.walk(copy):
        for name in names:
            if not name.endswith(".pyc"):
                about = os.lstat(os.path.join(root, name))  # noqa: PTH118 - twice as fast
                found.append((root, name, about.st_size, about.st_mtime_ns))
    return zlib.crc32(repr(sorted((root[len(str(copy)) :], *rest) for root, *rest in found)).encode())


def _look_at_head(git: Path) -> int:
    """Changes when another commit is checked out."""
    if git.is_file():  # of a second work tree, or a submodule
        git = git.parent / git.read_text(errors="replace").partition(":")[2].strip()
    files = (git / name for name in ("HEAD", "index", "logs/HEAD"))
    return zlib.crc32(repr([(one.stat().st_size, one.stat().st_mtime_ns) for one in files if one.exists()]).encode())


def _ask(tree: str) -> str:
    # The tree may belong to another user.
    command = ["git", "-c", "safe.directory=*", "status", "--porcelain=v2", "--branch", "--", "."]
    env = {name: value for name, value in os.environ.items() if not name.startswith("GIT_")}
    env["GIT_OPTIONAL_LOCKS"] = "0"
    try:
        done = subprocess.run(command, cwd=tree, env=env, capture_output=True, timeout=WITHIN_S, check=True)
    except (OSError, subprocess.SubprocessError):
        return ""
    lines = done.stdout.decode("utf-8", "replace").splitlines()
    commit = next((line.split()[-1] for line in lines if line.startswith("# branch.oid ")), "")
    changed = any(not line.startswith("#") for line in lines)
    return commit + DIRTY * changed if commit.isalnum() else ""

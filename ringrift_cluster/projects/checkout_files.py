"""The files of a checkout that travel to other machines: all that git does not ignore, except for secrets."""

from __future__ import annotations

import os
import subprocess
from collections import Counter
from collections.abc import Iterator
from pathlib import Path, PurePosixPath

from msgspec import Struct

from executors.storage.packed_tree import leads_out
from executors.text import files as text_files
from ringrift_cluster.projects import packing_rules
from ringrift_cluster.projects.manifest import BadProject

#: what the files of a version may have together
MAX_BYTES = 500_000_000
#: untracked files and folders that stay at home, whether or not somebody had git ignore them: each machine makes its
#: own
STAY = (".venv", "venv", "__pycache__", "node_modules", ".*_cache", ".cache", ".tox", ".nox")
#: with these git tells a hook which repository it is of, and a submodule is another one
_OF_HOOKS = ("GIT_DIR", "GIT_WORK_TREE", "GIT_COMMON_DIR", "GIT_INDEX_FILE", "GIT_PREFIX")


class CheckoutFiles(Struct, frozen=True):
    root: Path
    #: below the root
    paths: tuple[str, ...]
    #: empty where git has none
    commit: str = ""
    #: whether the files are those of the commit
    clean: bool = True
    #: submodules without files
    empty: tuple[str, ...] = ()
    #: links that lead out of the root, of which no other machine has the end
    outward: tuple[str, ...] = ()
    #: those of `paths` that git does not track; empty without git
    untracked: tuple[str, ...] = ()
    #: sentences about secrets and virtual environments that were left out or are packed
    notices: tuple[str, ...] = ()


def find(root: Path) -> CheckoutFiles:
    """List the files to pack. Raises OSError, and BadProject if git fails, or for tracked secrets or too much data."""
    in_git = any((place / ".git").exists() for place in (root, *root.parents))
    listed = list(_listed(root)) if in_git else []
    if uses_git := bool(listed):
        commit = _git(root, "rev-parse", "--verify", "--quiet", "HEAD", may_fail=True)
        clean = not _git(root, "status", "--porcelain", "--", ".")
        tracked = set(_listed(root, untracked=False))
    else:  # also a folder that lies in somebody's repository and is ignored there
        listed, commit, clean, tracked = list(_walked(root)), "", True, set()
    empty = tuple(path for path in listed if path.endswith("/"))
    rules = packing_rules.read(root)
    # git names a conflict thrice
    paths = [path for path in dict.fromkeys((*listed, *sorted(rules.forced))) if not path.endswith("/")]
    paths, environments = packing_rules.without_ignored(root, paths, tracked, rules)
    outward = tuple(path for path in paths if (root / path).is_symlink() and leads_out(root, root / path))
    paths = [path for path in paths if path not in outward]
    _refuse_large(root, {path: (root / path).lstat().st_size for path in paths})
    paths, secrets = packing_rules.without_secrets(root, paths, tracked, rules)
    untracked = tuple(path for path in paths if path not in tracked) if uses_git else ()
    return CheckoutFiles(
        root, tuple(paths), commit, clean and not untracked, empty, outward, untracked, (*environments, *secrets)
    )


def commit_called(folder: Path, name: str) -> str:
    """The commit of a branch, a tag or the like in the repository around a folder; empty when there is none."""
    try:
        return _git(folder, "rev-parse", "--verify", "--quiet", "--end-of-options", f"{name}^{{commit}}", may_fail=True)
    except BadProject:
        return ""


def _listed(root: Path, *, untracked: bool = True) -> Iterator[str]:
    """What git lists in a work tree and in those below it. A submodule without files ends with a slash."""
    others = ["--others", "--exclude-standard", *(f"--exclude={pattern}" for pattern in STAY)] if untracked else []
    found = _git(root, "ls-files", "-z", "--cached", *others)
    for path in filter(None, found.split("\0")):
        place = root / path
        if place.is_symlink() or place.is_file():
            yield path
        elif (place / ".git").exists():
            yield from (f"{path.rstrip('/')}/{below}" for below in _listed(place, untracked=untracked))
        elif place.is_dir():
            yield f"{path.rstrip('/')}/"


def _git(root: Path, *words: str, may_fail: bool = False) -> str:
    """Raises BadProject."""
    env = {name: value for name, value in os.environ.items() if name not in _OF_HOOKS}
    try:
        done = subprocess.run(
            ["git", "-C", root, *words], env=env, capture_output=True, check=False, stdin=subprocess.DEVNULL
        )
    except OSError as error:
        raise BadProject(f"{root} is in a git repository, and git cannot be run: {error}") from error
    if done.returncode and not may_fail:
        raise BadProject(f"git does not list the files of {root}: {os.fsdecode(done.stderr).strip()}")
    return os.fsdecode(done.stdout).removesuffix("\n")


def _walked(root: Path) -> Iterator[str]:
    """The files of a folder without git. Of its .gitignore, the lines that name files or folders are followed."""
    file = root / ".gitignore"
    lines = text_files.read(file).splitlines() if file.is_file() else []
    patterns = [*STAY, ".git", *(line.strip().rstrip("/") for line in lines if line.strip() and line[0] not in "#!")]

    def stays(path: PurePosixPath) -> bool:
        return packing_rules.matches(path, patterns)

    for folder, folders, names in os.walk(root):
        below = PurePosixPath(folder).relative_to(root)
        links = [name for name in folders if (Path(folder) / name).is_symlink()]
        folders[:] = [name for name in folders if name not in links and not stays(below / name)]
        for name in (*names, *links):
            place = Path(folder) / name
            if not stays(below / name) and (place.is_symlink() or place.is_file()):
                yield str(below / name)


def _refuse_large(root: Path, sizes: dict[str, int]) -> None:
    """Raises BadProject, with the folder or file that makes them large."""
    total = sum(sizes.values())
    if total <= MAX_BYTES:
        return
    within: Counter[PurePosixPath] = Counter()
    for path, size in sizes.items():
        for place in (PurePosixPath(path), *PurePosixPath(path).parents):
            within[place] += size
    # The deepest place that has most of it; else the largest ones.
    large = [place for place, size in within.items() if size > total / 2 and place.parts]
    named = [max(large, key=lambda place: len(place.parts))] if large else [p for p, _ in within.most_common(4)[1:]]
    told = ", ".join(f"{place} has {within[place] / 1e6:,.0f} MB" for place in named)
    raise BadProject(
        f"the files of {root} have {total / 1e6:,.0f} MB, and a version may have {MAX_BYTES / 1e6:,.0f}: {told}; "
        "have git ignore what is no code, or adopt the checkout with --in-place"
    )

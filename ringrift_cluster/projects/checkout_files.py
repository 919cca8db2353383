"""Selects the project files to distribute to the nodes: all files that Git does not ignore, except secrets."""

from __future__ import annotations

import os
import subprocess
from collections import Counter
from collections.abc import Iterator
from pathlib import Path, PurePosixPath

from msgspec import Struct

from executors.storage.packed_tree import link_escapes_root
from executors.text import files as text_files
from ringrift_cluster.projects import packing_rules
from ringrift_cluster.projects.manifest import BadProject

#: Maximum total size of the files in a code version.
MAX_BYTES = 500_000_000
#: Untracked files and directories that are never packed, even if Git does not ignore them. Each machine creates its
#: own.
ALWAYS_EXCLUDED = (".venv", "venv", "__pycache__", "node_modules", ".*_cache", ".cache", ".tox", ".nox")
#: Git sets these variables for hooks. They are removed because they would point a submodule to the wrong repository.
_GIT_HOOK_VARIABLES = ("GIT_DIR", "GIT_WORK_TREE", "GIT_COMMON_DIR", "GIT_INDEX_FILE", "GIT_PREFIX")


class CheckoutFiles(Struct, frozen=True):
    root: Path
    #: Paths relative to `root`.
    paths: tuple[str, ...]
    #: The HEAD commit; empty if there is none.
    commit: str = ""
    #: Whether the files are identical to the commit.
    clean: bool = True
    #: Submodules that are not checked out.
    empty: tuple[str, ...] = ()
    #: Symbolic links to targets outside `root`, which other machines do not have.
    outward: tuple[str, ...] = ()
    #: The entries of `paths` that Git does not track; empty outside a Git repository.
    untracked: tuple[str, ...] = ()
    #: Notices about secrets and virtual environments that were excluded or packed.
    notices: tuple[str, ...] = ()


def find(root: Path) -> CheckoutFiles:
    """List the files to pack.

    Raises BadProject if Git fails, if Git tracks secrets, or if the files are too large. May also raise OSError.
    """
    in_git = any((directory / ".git").exists() for directory in (root, *root.parents))
    listed = list(_list_git_files(root)) if in_git else []
    if uses_git := bool(listed):
        commit = _run_git(root, "rev-parse", "--verify", "--quiet", "HEAD", may_fail=True)
        clean = not _run_git(root, "status", "--porcelain", "--", ".")
        tracked = set(_list_git_files(root, untracked=False))
    else:  # This includes a directory that is ignored by an enclosing repository.
        listed, commit, clean, tracked = list(_walk_files(root)), "", True, set()
    empty = tuple(path for path in listed if path.endswith("/"))
    rules = packing_rules.read(root)
    # Git lists a file with a merge conflict three times.
    paths = [path for path in dict.fromkeys((*listed, *sorted(rules.forced))) if not path.endswith("/")]
    paths, environments = packing_rules.without_ignored(root, paths, tracked, rules)
    outward = tuple(path for path in paths if (root / path).is_symlink() and link_escapes_root(root, root / path))
    paths = [path for path in paths if path not in outward]
    _check_total_size(root, {path: (root / path).lstat().st_size for path in paths})
    paths, secrets = packing_rules.without_secrets(root, paths, tracked, rules)
    untracked = tuple(path for path in paths if path not in tracked) if uses_git else ()
    return CheckoutFiles(
        root, tuple(paths), commit, clean and not untracked, empty, outward, untracked, (*environments, *secrets)
    )


def resolve_commit(folder: Path, name: str) -> str:
    """Resolve a branch, tag or other Git revision to a commit hash. Return an empty string if it does not exist."""
    try:
        return _run_git(
            folder, "rev-parse", "--verify", "--quiet", "--end-of-options", f"{name}^{{commit}}", may_fail=True
        )
    except BadProject:
        return ""


def _list_git_files(root: Path, *, untracked: bool = True) -> Iterator[str]:
    """Yield the files that Git lists, including those in submodules. An empty submodule has a trailing slash."""
    untracked_options = (
        ["--others", "--exclude-standard", *(f"--exclude={pattern}" for pattern in ALWAYS_EXCLUDED)]
        if untracked
        else []
    )
    output = _run_git(root, "ls-files", "-z", "--cached", *untracked_options)
    for path in filter(None, output.split("\0")):
        full_path = root / path
        if full_path.is_symlink() or full_path.is_file():
            yield path
        elif (full_path / ".git").exists():
            yield from (f"{path.rstrip('/')}/{subpath}" for subpath in _list_git_files(full_path, untracked=untracked))
        elif full_path.is_dir():
            yield f"{path.rstrip('/')}/"


def _run_git(root: Path, *arguments: str, may_fail: bool = False) -> str:
    """Run a Git command and return its output. Raises BadProject."""
    env = {name: value for name, value in os.environ.items() if name not in _GIT_HOOK_VARIABLES}
    try:
        result = subprocess.run(
            ["git", "-C", root, *arguments], env=env, capture_output=True, check=False, stdin=subprocess.DEVNULL
        )
    except OSError as error:
        raise BadProject(f"{root} is in a git repository, but git cannot be run: {error}") from error
    if result.returncode and not may_fail:
        raise BadProject(f"git failed to list the files in {root}: {os.fsdecode(result.stderr).strip()}")
    return os.fsdecode(result.stdout).removesuffix("\n")


def _walk_files(root: Path) -> Iterator[str]:
    """Yield the files of a directory without using Git. Patterns in its .gitignore apply, except for negations."""
    file = root / ".gitignore"
    lines = text_files.read(file).splitlines() if file.is_file() else []
    patterns = [
        *ALWAYS_EXCLUDED,
        ".git",
        *(line.strip().rstrip("/") for line in lines if line.strip() and line[0] not in "#!"),
    ]

    def stays(path: PurePosixPath) -> bool:
        return packing_rules.path_matches_pattern(path, patterns)

    for folder, folders, names in os.walk(root):
        relative_dir = PurePosixPath(folder).relative_to(root)
        links = [name for name in folders if (Path(folder) / name).is_symlink()]
        folders[:] = [name for name in folders if name not in links and not stays(relative_dir / name)]
        for name in (*names, *links):
            full_path = Path(folder) / name
            if not stays(relative_dir / name) and (full_path.is_symlink() or full_path.is_file()):
                yield str(relative_dir / name)


def _check_total_size(root: Path, sizes: dict[str, int]) -> None:
    """Raise BadProject if the files exceed the size limit, naming the largest directories or files."""
    total = sum(sizes.values())
    if total <= MAX_BYTES:
        return
    size_by_path: Counter[PurePosixPath] = Counter()
    for path, size in sizes.items():
        for prefix in (PurePosixPath(path), *PurePosixPath(path).parents):
            size_by_path[prefix] += size
    # Report the deepest path that holds more than half of the data, or otherwise the largest paths.
    large = [prefix for prefix, size in size_by_path.items() if size > total / 2 and prefix.parts]
    largest = (
        [max(large, key=lambda prefix: len(prefix.parts))] if large else [p for p, _ in size_by_path.most_common(4)[1:]]
    )
    summary = ", ".join(f"{prefix} has {size_by_path[prefix] / 1e6:,.0f} MB" for prefix in largest)
    raise BadProject(
        f"the files in {root} total {total / 1e6:,.0f} MB, but a code version is limited to {MAX_BYTES / 1e6:,.0f} MB: "
        f"{summary}; add files that are not code to .gitignore, or register the project with --in-place"
    )

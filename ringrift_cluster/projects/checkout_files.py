"""Selects the project files to distribute to the nodes: all files that Git does not ignore, except secrets."""

from __future__ import annotations

import os
import subprocess
from collections import Counter
from collections.abc import Iterator
from functools import cache
from pathlib import Path, PurePosixPath

from msgspec import Struct

from executors.process import tree_commit
from executors.storage.tar_extraction import link_escapes_root
from ringrift_cluster.projects import ignore_files, packing_rules
from ringrift_cluster.projects.manifest import BadProject

#: Maximum total size of the files in a code version.
MAX_BYTES = 500_000_000
#: Untracked files and directories that are never packed, even if Git does not ignore them. Each machine creates its
#: own.
ALWAYS_EXCLUDED = (".venv", "venv", "__pycache__", "node_modules", ".*_cache", ".cache", ".tox", ".nox")
#: Git sets these variables for hooks. They are removed because they would point a submodule to the wrong repository.
_GIT_HOOK_VARIABLES = ("GIT_DIR", "GIT_WORK_TREE", "GIT_COMMON_DIR", "GIT_INDEX_FILE", "GIT_PREFIX")
_LFS_POINTER_START = b"version https://git-lfs.github.com/spec/"


class CheckoutFiles(Struct, frozen=True):
    root: Path
    #: Paths relative to `root`.
    paths: tuple[str, ...]
    #: The HEAD commit; empty if there is none.
    commit: str = ""
    #: Whether the files are identical to the commit.
    clean: bool = True
    #: Submodules that are not checked out.
    empty_submodules: tuple[str, ...] = ()
    #: Symbolic links to targets outside `root`, which other machines do not have.
    external_links: tuple[str, ...] = ()
    #: The entries of `paths` that Git does not track; empty outside a Git repository.
    untracked: tuple[str, ...] = ()
    #: Notices about files that the user may expect to be packed but are not, and the reverse.
    notices: tuple[str, ...] = ()


def list_files_to_pack(root: Path) -> CheckoutFiles:
    """List the files to pack.

    Raises BadProject if Git fails, a merge is unresolved, Git tracks secrets, or the files are too large. May also
    raise OSError.
    """
    in_git = any((directory / ".git").exists() for directory in (root, *root.parents))
    listed = list(_list_git_files(root)) if in_git else []
    notices = []
    if uses_git := bool(listed):
        commit = run_git(root, "rev-parse", "--verify", "--quiet", "HEAD", may_fail=True)
        tracked = set(_list_git_files(root, untracked=False))
        empty_submodules = tuple(path for path in listed if path.endswith("/"))
        # Untracked files count only if they are packed, which is determined below.
        status = run_git(root, "status", "--porcelain", "--untracked-files=no", "--ignore-submodules=untracked", ".")
        hidden = tree_commit.find_changes_hidden_from_git_status(lambda *arguments: run_git(root, *arguments), root)
        clean = not (status or hidden or empty_submodules)
        if missing := [path for path in hidden if not os.path.lexists(root / path)]:
            notices.append(
                f"not packed, because a sparse checkout omits them: {packing_rules.abbreviate_list(missing)}"
            )
    else:  # This includes a directory that is ignored by an enclosing repository.
        listed = list(ignore_files.walk_unignored_files(root, (*ALWAYS_EXCLUDED, ".git")))
        commit, clean, tracked, empty_submodules = "", True, set(), ()
        if directories := [path for path in listed if path.endswith("/")]:
            notices.append(
                f"empty directories are not packed: {packing_rules.abbreviate_list(directories)} "
                "(to pack one, add a file such as .gitkeep to it)"
            )
    rules = packing_rules.read_ignore_rules(root)
    paths = [path for path in dict.fromkeys((*listed, *sorted(rules.forced))) if not path.endswith("/")]
    paths, environments = packing_rules.exclude_ignored_paths(root, paths, tracked, rules)
    external_links = tuple(
        path for path in paths if (root / path).is_symlink() and link_escapes_root(root, root / path)
    )
    paths = [path for path in paths if path not in external_links]
    _check_total_size_within_limit(root, {path: (root / path).lstat().st_size for path in paths})
    paths, secrets = packing_rules.exclude_secret_files(root, paths, tracked, rules)
    untracked = tuple(path for path in paths if path not in tracked) if uses_git else ()
    if pointers := [path for path in paths if _is_lfs_pointer(root / path)]:
        notices.append(
            f"warning: packed Git LFS pointers instead of the files: {packing_rules.abbreviate_list(pointers)}; "
            "run `git lfs pull` and update the project"
        )
    clean = clean and not untracked and not (uses_git and pointers)
    return CheckoutFiles(
        root,
        tuple(paths),
        commit,
        clean,
        empty_submodules,
        external_links,
        untracked,
        (*notices, *environments, *secrets),
    )


def _is_lfs_pointer(file: Path) -> bool:
    if file.is_symlink() or file.stat().st_size > 1024:
        return False
    return file.read_bytes().startswith(_LFS_POINTER_START)


def resolve_commit(folder: Path, name: str) -> str:
    """Resolve a branch, tag or other Git revision to a commit hash. Return an empty string if it does not exist."""
    try:
        return run_git(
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
    if unmerged := run_git(root, "ls-files", "-z", "--unmerged"):
        conflicts = sorted({entry.partition("\t")[2] for entry in unmerged.split("\0") if entry})
        raise BadProject(
            f"{root} has unresolved merge conflicts in {packing_rules.abbreviate_list(conflicts)}; "
            "resolve them and run `git add`, or abort the merge"
        )

    @cache
    def is_behind_link(directory: Path) -> bool:
        return directory != root and (directory.is_symlink() or is_behind_link(directory.parent))

    output = run_git(root, "ls-files", "-z", "--cached", *untracked_options)
    for path in filter(None, output.split("\0")):
        full_path = root / path
        if full_path != root and is_behind_link(full_path.parent):
            continue  # A link has replaced the tracked directory, and is listed itself.
        if full_path.is_symlink() or full_path.is_file():
            yield path
        elif (full_path / ".git").exists():
            yield from (f"{path.rstrip('/')}/{subpath}" for subpath in _list_git_files(full_path, untracked=untracked))
        elif full_path.is_dir():
            yield f"{path.rstrip('/')}/"


def run_git(root: Path, *arguments: str, may_fail: bool = False) -> str:
    """Run a Git command and return its output. Raises BadProject."""
    env = {name: value for name, value in os.environ.items() if name not in _GIT_HOOK_VARIABLES}
    try:
        result = subprocess.run(
            ["git", "-C", root, *arguments], env=env, capture_output=True, check=False, stdin=subprocess.DEVNULL
        )
    except OSError as error:
        raise BadProject(f"{root} is in a git repository, but git cannot be run: {error}") from error
    if result.returncode and not may_fail:
        raise BadProject(f"`git {arguments[0]}` failed in {root}: {os.fsdecode(result.stderr).strip()}")
    return os.fsdecode(result.stdout).removesuffix("\n")


def _check_total_size_within_limit(root: Path, sizes: dict[str, int]) -> None:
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
    if large:
        largest = [max(large, key=lambda prefix: len(prefix.parts))]
    else:
        largest = [prefix for prefix, _ in size_by_path.most_common(4)[1:]]
    summary = ", ".join(f"{prefix} has {size_by_path[prefix] / 1e6:,.0f} MB" for prefix in largest)
    raise BadProject(
        f"the files in {root} total {total / 1e6:,.0f} MB, but a code version is limited to {MAX_BYTES / 1e6:,.0f} MB: "
        f"{summary}; add files that are not code to .gitignore, or register the project with --in-place"
    )

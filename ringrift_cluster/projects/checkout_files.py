"""Selects the project files to distribute to the nodes: those that Git tracks, or all of a plain directory."""

from __future__ import annotations

import os
import subprocess
from collections import Counter
from collections.abc import Iterator, Sequence
from functools import cache
from pathlib import Path, PurePosixPath

from msgspec import Struct

from executors.process import tree_commit
from executors.storage.disk_errors import exists_or_raise
from executors.storage.tar_extraction import link_escapes_root
from ringrift_cluster.projects import ignore_files, manifest_copy, packing_rules
from ringrift_cluster.projects.manifest import FILE, BadProject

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
    #: The files that are omitted only because Git does not track them.
    untracked: tuple[str, ...] = ()
    #: Notices about files that the user may expect to be packed but are not, and the reverse.
    notices: tuple[str, ...] = ()
    #: The entries of `paths` that are packed with other content than they have on disk.
    contents: dict[str, bytes] = {}


def list_files_to_pack(root: Path, working_directory: Path | None = None) -> CheckoutFiles:
    """List the files to pack. If `root` is an exported commit, the ignore file of `working_directory` applies too.

    Raises BadProject if Git fails, a merge is unresolved, a file looks like a credential or is a Git LFS pointer, or
    the files are too large. May also raise OSError.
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
    rules_file = (working_directory or root) / packing_rules.FILE
    rules = packing_rules.read_ignore_rules(root, *([rules_file] if working_directory else []))
    paths = [path for path in dict.fromkeys((*listed, *sorted(rules.forced))) if not path.endswith("/")]
    paths, environments = packing_rules.exclude_ignored_paths(root, paths, tracked, rules)
    # A directory in which Git tracks nothing, such as a new project inside another repository, is a plain directory.
    untracked = set(paths) - tracked - rules.forced - {FILE} if tracked else set()
    paths = [path for path in paths if path not in untracked]
    external_links = tuple(
        path for path in paths if (root / path).is_symlink() and link_escapes_root(root, root / path)
    )
    paths = [path for path in paths if path not in external_links]
    _check_total_size_within_limit(root, {path: (root / path).lstat().st_size for path in paths})
    contents = _read_manifest_copy(root, paths)
    credentials = packing_rules.find_credentials(root, paths, tracked, rules, contents)
    # A line with `!` for a directory overrides the other lines, except for the credentials in that directory.
    if refused := {path: reason for path, reason in credentials.items() if not rules.ignores(PurePosixPath(path))}:
        raise packing_rules.build_credentials_error(refused, rules_file)
    paths = [path for path in paths if path not in credentials]
    if pointers := [path for path in paths if _is_lfs_pointer(root / path)]:
        raise BadProject(
            f"jobs would read Git LFS pointers instead of these files: {packing_rules.abbreviate_list(pointers)}; run "
            f"`git lfs pull`, or add the files that jobs do not need to {rules_file}"
        )
    return CheckoutFiles(
        root,
        tuple(paths),
        commit,
        clean and not (uses_git and not tracked.issuperset(paths)),
        empty_submodules,
        external_links,
        tuple(sorted(untracked - {packing_rules.FILE})),
        (*notices, *environments),
        contents,
    )


def list_single_file(file: Path) -> CheckoutFiles:
    """List one file to pack, whether or not Git tracks it. Raises BadProject if it has a credential, and OSError."""
    root, paths = file.parent, (file.name,)
    if credentials := packing_rules.find_credentials(
        root, paths, set(paths), packing_rules.read_ignore_rules(root), {}
    ):
        raise packing_rules.build_credentials_error(credentials, root / packing_rules.FILE, can_exclude=False)
    return CheckoutFiles(root, paths)


def _read_manifest_copy(root: Path, paths: Sequence[str]) -> dict[str, bytes]:
    """Return the content to pack for `ringrift.toml`, or for the file to which it links, by path."""
    path = os.path.relpath(os.path.realpath(root / FILE), os.path.realpath(root))
    return {path: manifest_copy.read_manifest_without_env(root / path)} if path in paths else {}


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
        if full_path.is_symlink() or (exists_or_raise(full_path) and full_path.is_file()):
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
        f"{summary}; add files that are not code to {packing_rules.FILE}, or register the project with --in-place"
    )

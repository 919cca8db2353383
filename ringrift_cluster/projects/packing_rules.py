"""Excludes secrets and virtual environments from packed code, and applies the user's `.ringriftignore`.

A file that looks like a secret is never packed without a notice. Untracked secrets are excluded. Tracked secrets are
packed, because everyone who can read the repository already has them and commands may depend on them. The exception is
a tracked private key or cluster token outside of tests and examples, which is an error.
"""

from __future__ import annotations

import os
import unicodedata
from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence, Set
from fnmatch import fnmatchcase
from functools import cache
from pathlib import Path, PurePosixPath

from msgspec import Struct

from executors.text import files as text_files
from ringrift_cluster.projects import secret_files
from ringrift_cluster.projects.manifest import BadProject

FILE = ".ringriftignore"
#: Directories in which a committed key or token is assumed to be a test fixture.
FIXTURE_FOLDERS = frozenset(
    {"test", "tests", "__tests__", "testing", "testdata", "test_data", "fixtures", "example", "examples", "doc", "docs"}
)
#: A directory that contains one of these entries is a virtual environment.
ENVIRONMENT_MARKS = ("pyvenv.cfg", "conda-meta")
#: Maximum number of paths listed in one notice.
MAX_LISTED_PATHS = 20


class IgnoreRules(Struct, frozen=True):
    """The content of `.ringriftignore`."""

    #: Patterns of the files and directories to exclude.
    ignored: tuple[str, ...] = ()
    #: Files that match a line starting with `!`. They are packed regardless of all other rules.
    forced: frozenset[str] = frozenset()


def read_ignore_rules(root: Path) -> IgnoreRules:
    """Read the `.ringriftignore` of a checkout, if it has one. Raises BadProject."""
    file = root / FILE
    try:
        lines = text_files.read(file).splitlines() if file.exists() else []
    except (OSError, text_files.InvalidTextError) as error:
        raise BadProject(f"{file} cannot be read: {error}") from error
    ignored: list[str] = []
    forced: set[str] = set()
    for number, line in enumerate(map(str.strip, lines), 1):
        if not line or line.startswith("#"):
            continue
        pattern = line.removeprefix("!").strip().rstrip("/")
        parts = PurePosixPath(pattern.lstrip("/")).parts
        if not parts or ".." in parts or any("**" in part and part != "**" for part in parts):
            raise BadProject(f"line {number} of {file} is {line!r}; expected a path or pattern inside the checkout")
        for path in _list_unicode_variants("/".join(parts)):
            if line.startswith("!"):
                forced.update(_find_matching_files(root, path))
            else:
                ignored.append(f"/{path}" if "/" in pattern else path)
                if path.startswith("**/"):
                    ignored.append(path.removeprefix("**"))  # `**/` also matches no directory at all
    return IgnoreRules(tuple(ignored), frozenset(forced))


def _list_unicode_variants(pattern: str) -> list[str]:
    """Return the forms in which the file system may report a name with non-ASCII letters.

    macOS may store accents decomposed, and a locale that is not UTF-8 decodes the bytes of a name differently.
    """
    forms = {pattern, unicodedata.normalize("NFC", pattern), unicodedata.normalize("NFD", pattern)}
    return sorted(forms | {os.fsdecode(form.encode()) for form in forms})


def _find_matching_files(root: Path, pattern: str) -> Iterator[str]:
    """Yield the files that match a pattern, and those in matching directories."""
    for match in root.glob(pattern):
        is_directory = match.is_dir() and not match.is_symlink()
        files = match.rglob("*") if is_directory else (match,)
        for file in files:
            path = file.relative_to(root)
            behind_link = any((root / folder).is_symlink() for folder in path.parents[:-1])
            if (file.is_symlink() or file.is_file()) and ".git" not in path.parts and not behind_link:
                yield str(path)


def path_matches_pattern(path: PurePosixPath, patterns: Iterable[str]) -> bool:
    """Match a pattern with a slash against the whole path, and any other against the last component."""
    return any(
        fnmatchcase(str(path), pattern.lstrip("/")) if "/" in pattern else fnmatchcase(path.name, pattern)
        for pattern in patterns
    )


def exclude_ignored_paths(
    root: Path, paths: Sequence[str], tracked: Set[str], rules: IgnoreRules
) -> tuple[list[str], list[str]]:
    """Filter out ignored paths and untracked virtual environments. Return the remaining paths and notices."""

    @cache
    def is_ignored(path: PurePosixPath) -> bool:
        return bool(path.parts) and (path_matches_pattern(path, rules.ignored) or is_ignored(path.parent))

    @cache
    def find_enclosing_environment(folder: PurePosixPath) -> str:
        if not folder.parts:
            return ""
        is_environment = any((root / folder / mark).exists() for mark in ENVIRONMENT_MARKS)
        return find_enclosing_environment(folder.parent) or (str(folder) if is_environment else "")

    packed, notices = [], set()
    for path in paths:
        if path in rules.forced:
            packed.append(path)
        elif is_ignored(PurePosixPath(path)):
            continue
        elif not (environment := find_enclosing_environment(PurePosixPath(path).parent)):
            packed.append(path)
        elif path in tracked:
            packed.append(path)
            notices.add(f"warning: {environment} is a virtual environment, and is packed because git tracks it")
        else:
            notices.add(
                f"excluded the virtual environment {environment}; a [build] section can create one on each node"
            )
    return packed, sorted(notices)


def exclude_secret_files(
    root: Path, paths: Sequence[str], tracked: Set[str], rules: IgnoreRules
) -> tuple[list[str], list[str]]:
    """Remove untracked secrets. Return the remaining paths and notices. Raises BadProject and OSError."""
    # Git does not record read permissions, so they do not indicate whether a tracked file is a secret.
    private = secret_files.find_owner_only_files(root, paths) - tracked
    packed, refused = [], []
    left_out: dict[str, list[str]] = defaultdict(list)
    exposed: dict[str, list[str]] = defaultdict(list)
    for path in paths:
        content = secret_files.detect_secret_by_content(root / path)
        reason = content or secret_files.detect_secret_by_name(path)
        if not reason and path in private:
            reason = "is readable only by its owner"
        if not reason:
            packed.append(path)
        elif path not in tracked and path not in rules.forced:
            left_out[reason].append(path)
        elif content and path not in rules.forced and not _is_test_fixture(path):
            refused.append(f"{path} {content}")
        else:
            packed.append(path)
            exposed[reason].append(path)
    if refused:
        raise BadProject(
            f"git tracks secrets that every node could read: {abbreviate_list(refused)}. Add the line `PATH` to "
            f"{root / FILE} to exclude such a file, or `!PATH` to pack it"
        )
    notices = [
        f"not packed, because the file {reason}: {abbreviate_list(files)} (to pack it, add `!PATH` to {FILE})"
        for reason, files in left_out.items()
    ]
    notices += [
        f"warning: packed and readable by every node, although the file {reason}: {abbreviate_list(files)}"
        for reason, files in exposed.items()
    ]
    return packed, notices


def _is_test_fixture(path: str) -> bool:
    *folders, name = PurePosixPath(path.lower()).parts
    return name.startswith("test_") or not FIXTURE_FOLDERS.isdisjoint(folders)


def abbreviate_list(names: Sequence[str]) -> str:
    """Join up to `MAX_LISTED_PATHS` names, followed by the number of omitted names."""
    more = len(names) - MAX_LISTED_PATHS
    return ", ".join(sorted(names)[:MAX_LISTED_PATHS]) + (f" and {more} more" if more > 0 else "")

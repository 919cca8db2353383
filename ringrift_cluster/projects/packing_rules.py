"""Applies the user's `.ringriftignore`, excludes virtual environments from packed code, and refuses credentials."""

from __future__ import annotations

import glob
import io
import os
import unicodedata
from collections.abc import Iterable, Iterator, Mapping, Sequence, Set
from fnmatch import fnmatchcase
from functools import cache
from pathlib import Path, PurePosixPath

from msgspec import Struct

from executors.process.directory_scans import ENVIRONMENT_MARKS
from executors.storage import secret_files
from executors.storage.disk_errors import exists_or_raise
from executors.text import files as text_files
from executors.text.plurals import format_names
from ringrift_cluster.projects.manifest import BadProject

FILE = ".ringriftignore"
#: Maximum number of paths listed in one notice.
MAX_LISTED_PATHS = 20


class IgnoreRules(Struct, frozen=True):
    """The content of `.ringriftignore`."""

    #: Patterns of the files and directories to exclude.
    ignored: tuple[str, ...] = ()
    #: Files that match a line starting with `!`, or are in a directory that does. They need not be tracked.
    forced: frozenset[str] = frozenset()
    #: The forced files that match such a line themselves. Only these are packed if they look like credentials.
    approved: frozenset[str] = frozenset()

    def ignores(self, path: PurePosixPath) -> bool:
        """Return whether a pattern matches the path or one of its directories."""
        return any(path_matches_pattern(part, self.ignored) for part in (path, *path.parents[:-1]))


def read_ignore_rules(root: Path, *more_files: Path) -> IgnoreRules:
    """Read the `.ringriftignore` of `root`, and any `more_files`, as rules for `root`. Raises BadProject."""
    ignored: list[str] = []
    forced: set[str] = set()
    approved: set[str] = set()
    for file in (root / FILE, *more_files):
        for is_forced, pattern in _read_patterns(file):
            for path in _list_unicode_variants(str(PurePosixPath(pattern.lstrip("/")))):
                if is_forced:
                    # A final `**` matches only directories, so that it does not approve the credentials in them.
                    matches = list(root.glob(f"{path}/" if path.endswith("**") else path))
                    forced.update(_find_files_below(root, matches))
                    approved.update(str(match.relative_to(root)) for match in matches)
                else:
                    ignored.append(f"/{path}" if "/" in pattern else path)
                    if path.startswith("**/"):
                        ignored.append(path.removeprefix("**"))  # `**/` also matches no directory at all
    return IgnoreRules(tuple(ignored), frozenset(forced), frozenset(approved & forced))


def _read_patterns(file: Path) -> Iterator[tuple[bool, str]]:
    """Yield, for each line of an ignore file, whether the line starts with `!`, and its pattern. Raises BadProject."""
    try:
        lines = text_files.read(file).splitlines() if exists_or_raise(file) else []
    except (OSError, text_files.InvalidTextError) as error:
        raise BadProject(f"{file} cannot be read: {error}") from error
    for number, line in enumerate(map(str.strip, lines), 1):
        if not line or line.startswith("#"):
            continue
        pattern = line.removeprefix("!").strip().rstrip("/")
        parts = PurePosixPath(pattern.lstrip("/")).parts
        if not parts or ".." in parts or any("**" in part and part != "**" for part in parts):
            raise BadProject(f"line {number} of {file} is {line!r}; expected a path or pattern inside the checkout")
        yield line.startswith("!"), pattern


def _list_unicode_variants(pattern: str) -> list[str]:
    """Return the forms in which the file system may report a name with non-ASCII letters.

    macOS may store accents decomposed, and a locale that is not UTF-8 decodes the bytes of a name differently.
    """
    forms = {pattern, unicodedata.normalize("NFC", pattern), unicodedata.normalize("NFD", pattern)}
    return sorted(forms | {os.fsdecode(form.encode()) for form in forms})


def _find_files_below(root: Path, matches: Iterable[Path]) -> Iterator[str]:
    """Yield the matches that are files, and the files in those that are directories."""
    for match in matches:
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
    def find_enclosing_environment(folder: PurePosixPath) -> str:
        if not folder.parts:
            return ""
        is_environment = any((root / folder / mark).exists() for mark in ENVIRONMENT_MARKS)
        return find_enclosing_environment(folder.parent) or (str(folder) if is_environment else "")

    packed, notices = [], set()
    for path in paths:
        if path in rules.forced:
            packed.append(path)
        elif rules.ignored and rules.ignores(PurePosixPath(path)):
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


def find_credentials(
    root: Path, paths: Sequence[str], tracked: Set[str], rules: IgnoreRules, contents: Mapping[str, bytes]
) -> dict[str, str]:
    """Return the reason for each unapproved file that looks like a credential. Raises OSError.

    `contents` has the files whose uploaded content differs from that on disk.
    """
    # Git does not record read permissions, so they do not indicate whether a tracked file is a secret.
    private = secret_files.find_owner_only_files(root, paths) - tracked - contents.keys()
    reasons = {}
    for path in sorted(set(paths) - rules.approved):
        if path in contents:
            reason = secret_files.detect_secret(path, io.BytesIO(contents[path]))
        else:
            reason = secret_files.detect_secret_in_file(root, path)
        if reason or path in private:
            reasons[path] = reason or "is readable only by its owner"
    return reasons


def build_credentials_error(reasons: Mapping[str, str], rules_file: Path, *, can_exclude: bool = True) -> BadProject:
    """Return the refusal of the result of `find_credentials`, with the lines that resolve it."""
    paths = list(reasons)[:MAX_LISTED_PATHS]
    patterns = [f"/{glob.escape(path)}" for path in paths]
    lines = ["nothing was uploaded, because nodes could read these files, which look like credentials:"]
    lines += [f"  {path} {reasons[path]}" for path in paths]
    if len(reasons) > len(paths):
        lines.append(f"  and {len(reasons) - len(paths)} more files")
    if can_exclude:
        lines += [f"To leave them out, add these lines to {rules_file}:", *(f"  {pattern}" for pattern in patterns)]
        lines.append(f"To upload a file that is not secret, start its line with `!`, as in `!{patterns[0]}`")
    else:
        lines.append(
            f"Remove the secrets. If a file is not secret, add a line such as `!{patterns[0]}` to {rules_file}"
        )
    return BadProject("\n".join(lines))


def refuse_credentials_in_directory(directory: Path) -> None:
    """Raise BadProject if a directory that is uploaded whole has a credential. Raises OSError."""
    paths = [str(file.relative_to(directory)) for file in directory.rglob("*") if file.is_file()]
    # Libraries often save weights with owner-only permissions, so every file counts as tracked.
    if reasons := find_credentials(directory, paths, set(paths), read_ignore_rules(directory), {}):
        raise build_credentials_error(reasons, directory / FILE, can_exclude=False)


def abbreviate_list(names: Iterable[str]) -> str:
    """Join up to `MAX_LISTED_PATHS` names, followed by the number of omitted names."""
    return format_names(sorted(names), MAX_LISTED_PATHS)

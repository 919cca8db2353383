"""Lists the files of a directory that is not a Git repository, applying its `.gitignore` files as Git would."""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import NamedTuple

from pathspec import GitIgnoreSpec

from executors.text import files as text_files
from ringrift_cluster.projects.manifest import BadProject

#: Appended to patterns and paths. Without it, pathspec also matches the contents of a matching directory, so `!src`
#: would bring back every ignored file in src.
_END = "\0"


class _IgnoreRule(NamedTuple):
    """One line of an ignore file."""

    #: The directory of the ignore file relative to the project, with a trailing slash; empty for the project itself.
    base: str
    pattern: re.Pattern[str]
    ignores: bool
    only_directories: bool

    def matches(self, path: str, is_directory: bool) -> bool:
        """Return whether the rule matches the path itself, as opposed to a directory that contains the path."""
        if self.only_directories and not is_directory:
            return False
        return self.pattern.search(path.removeprefix(self.base) + _END) is not None


def _parse_ignore_rules(base: str, lines: Sequence[str]) -> Iterator[_IgnoreRule]:
    for line in lines:
        text = line if line.endswith("\\ ") else line.rstrip(" ")
        stem = text.removesuffix("/")
        if not stem.removeprefix("!") or text.startswith("#"):
            continue
        stem += "/*" if stem.endswith("/**") else ""
        try:
            (pattern,) = GitIgnoreSpec.from_lines([stem + _END]).patterns
        except ValueError:
            continue  # Git also skips an invalid pattern.
        if pattern.regex is not None:
            yield _IgnoreRule(base, pattern.regex, bool(pattern.include), text.endswith("/"))


def walk_unignored_files(root: Path, always_ignored: Sequence[str]) -> Iterator[str]:
    """Yield the relative paths of the files and links that are not ignored, and of empty directories.

    A directory has a trailing slash. Raises BadProject and OSError.
    """
    overrides = list(_parse_ignore_rules("", always_ignored))

    def visit(base: str, rules: list[_IgnoreRule]) -> Iterator[str]:
        if (file := root / base / ".gitignore").is_file():
            try:
                rules = [*rules, *_parse_ignore_rules(base, text_files.read(file).split("\n"))]
            except text_files.InvalidTextError as error:
                raise BadProject(f"{file} cannot be read: {error}") from error
        entries = sorted((root / base).iterdir())
        if base and not entries:
            yield base
        by_precedence = [*overrides, *reversed(rules)]
        for entry in entries:
            path, is_directory = base + entry.name, entry.is_dir() and not entry.is_symlink()
            if next((rule.ignores for rule in by_precedence if rule.matches(path, is_directory)), False):
                continue
            if is_directory:
                yield from visit(f"{path}/", rules)
            elif entry.is_symlink() or entry.is_file():
                yield path

    return visit("", [])

"""Finds the file that a new `ringrift.toml` should name as `packages` in [build]."""

from __future__ import annotations

from contextlib import suppress
from pathlib import Path

from executors.text import files as text_files

DEFAULT_PACKAGES_FILE = "requirements.txt"
#: Lock files come first, because they have the exact versions with which the user works.
_FILES_BY_PREFERENCE = ("uv.lock", "poetry.lock", "pylock.toml", DEFAULT_PACKAGES_FILE)


def find_packages_file(directory: Path) -> str:
    """Return the name of the file that lists a directory's Python packages, or an empty string."""
    for name in _FILES_BY_PREFERENCE:
        if (directory / name).is_file():
            return name
    # Many projects have this file only to configure their tools.
    with suppress(OSError, ValueError):
        match text_files.parse_toml(text_files.read(directory / "pyproject.toml")):
            case {"project": {"dependencies": [_, *_]}}:
                return "pyproject.toml"
    return ""

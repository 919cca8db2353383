"""Identifies the code that the release check tests."""

from __future__ import annotations

import subprocess
from pathlib import Path


class CheckoutError(Exception):
    """The files of the checkout are not those of one commit."""


def read_commit(directory: Path) -> str:
    """Return the commit that is checked out. Raises CheckoutError if there is none."""
    return _run_git(directory, "rev-parse", "HEAD")


def read_clean_commit(directory: Path) -> str:
    """Return the commit that is checked out. Raises CheckoutError if there is none, or if files differ from it."""
    if changes := _run_git(directory, "status", "--porcelain", "--untracked-files=normal"):
        raise CheckoutError(f"results are recorded for a commit, but files differ; commit or stash them:\n{changes}")
    return read_commit(directory)


def list_file_hashes(directory: Path) -> dict[str, str]:
    """Return the mode and the hash of each file of the commit that is checked out, by path."""
    entries = (entry.partition("\t") for entry in _run_git(directory, "ls-tree", "-rz", "HEAD").split("\0") if entry)
    return {path: description for description, _, path in entries}


def require_commit(directory: Path, expected_commit: str) -> None:
    """Raise CheckoutError unless the checkout still has the files of this commit."""
    commit = read_clean_commit(directory)
    if commit != expected_commit:
        raise CheckoutError(f"the checkout changed from {expected_commit} to {commit}; start the release check again")


def _run_git(directory: Path, *arguments: str) -> str:
    try:
        return subprocess.check_output(["git", *arguments], cwd=directory, text=True).rstrip()
    except (OSError, subprocess.CalledProcessError) as error:
        raise CheckoutError(f"cannot read the commit of {directory} ({error}); use a Git clone") from None

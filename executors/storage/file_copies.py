"""Copies, links and deletes files and directories.

This file is also sent to SSH hosts, so it must run on Python 3.8 with only the standard library.
"""

from __future__ import annotations

import contextlib
import fcntl
import os
import platform
import shutil
import sys
from collections.abc import Mapping, Sequence
from fnmatch import fnmatchcase
from pathlib import Path

from executors.storage.paced_writes import copy_scratch_file, copy_scratch_file_with_metadata

#: The header at the start of every SQLite database.
SQLITE_HEADER = b"SQLite format 3\0"
#: The Linux request that creates a reflink.
_FICLONE = 0x40049409
UV_NO_SYNC, UV_ENVIRONMENT = "UV_NO_SYNC", "UV_PROJECT_ENVIRONMENT"
#: The link from a layer to the Python environment whose packages it imports.
BASE_LINK = "base"


class ProgramNotInstalled(Exception):  # noqa: N818
    """The source tree, Python interpreter or program that a template requires is missing from this machine.

    The requirement is met once any of `paths` exists. `paths` is empty if that cannot be checked from this machine.
    """

    def __init__(self, text: str, paths: Sequence[str] = ()) -> None:
        super().__init__(text)
        self.paths = tuple(paths)


def copy_tree(tree: str, target: Path, leave_out: Sequence[str] = ()) -> None:
    """Copy a directory, excluding .git and paths that match `leave_out`. Raises ProgramNotInstalled and OSError.

    Python bytecode is copied, because recompiling a large project would add seconds to every start. Temporary bytecode
    files such as `x.pyc.1234` are skipped, because another process may rename them during the copy. A Python
    environment that `leave_out` names is linked, so that commands such as `.venv/bin/python` work in the copy.
    """
    if not Path(tree).is_dir():
        text = f"the template's tree {tree} is not a directory on {platform.node()}; install the programs there"
        raise ProgramNotInstalled(text, [tree])

    def select_ignored_names(folder: str, names: list[str]) -> list[str]:
        relative_dir = Path(folder).relative_to(tree)
        return [
            name
            for name in names
            if name == ".git"
            or ".pyc." in name
            or any(fnmatchcase(str(relative_dir / name), pattern) for pattern in leave_out)
        ]

    try:
        shutil.copytree(
            tree, target, symlinks=True, ignore=select_ignored_names, copy_function=copy_scratch_file_with_metadata
        )
    except shutil.Error as error:
        # shutil.Error holds a long list of (source, target, reason) tuples. Report only the first reason.
        raise OSError(f"cannot copy {tree}: {error.args[0][0][2]}") from error
    for path in leave_out:
        environment, link = Path(tree, path), target / path
        if any(environment.glob("bin/python*")) and link.parent.is_dir() and not os.path.lexists(link):
            link.symlink_to(environment)


def build_uv_variables(tree: Path, user_variables: Mapping[str, str]) -> dict[str, str]:
    """Return the variables that keep `uv run` from installing into an environment that is a link or a layer.

    Through a link, uv would change the environment for other jobs. In a layer, it would install every package again.
    """
    environments = [folder / (user_variables.get(UV_ENVIRONMENT) or ".venv") for folder in (tree, *tree.glob("*"))]
    is_shared = any(os.path.islink(path) or os.path.islink(path / BASE_LINK) for path in environments)  # noqa: PTH114
    return {UV_NO_SYNC: "1"} if is_shared and UV_NO_SYNC not in user_variables else {}


def is_sqlite_database(path: Path) -> bool:
    """Return whether a file starts like a SQLite database. Raises OSError."""
    with path.open("rb") as file:
        return file.read(len(SQLITE_HEADER)) == SQLITE_HEADER


def clone_file(source: Path, target: Path) -> bool:
    """Create a reflink, a copy that shares its disk blocks until written. Return False if that is not supported.

    Raises OSError, also if `target` exists.
    """
    if sys.platform == "linux":
        with source.open("rb") as original, target.open("xb") as clone, contextlib.suppress(OSError):
            fcntl.ioctl(clone, _FICLONE, original.fileno())
            return True
        target.unlink()
    return False


def link_or_copy(source: Path, target: Path) -> None:
    """Create a hard link, or a copy if the file system does not allow the link. Raises OSError."""
    try:
        os.link(source, target)
    except FileExistsError:
        return
    except OSError:
        _copy_file_atomically(source, target)


def _copy_file_atomically(source: Path, target: Path) -> None:
    temporary = target.with_name(target.name + ".partial")
    copy_scratch_file(source, temporary)
    temporary.replace(target)


def remove_tree(folder: Path) -> None:
    """Delete a directory tree, including read-only directories. Entries that cannot be deleted are ignored."""
    shutil.rmtree(folder, ignore_errors=True)
    if folder.is_symlink() or not folder.is_dir():
        return
    with contextlib.suppress(OSError):
        folder.chmod(0o700)
    for root, names, _ in os.walk(folder):
        for path in (Path(root) / name for name in names):
            if not path.is_symlink():  # A link's target may be outside the tree.
                with contextlib.suppress(OSError):
                    path.chmod(0o700)
    shutil.rmtree(folder, ignore_errors=True)

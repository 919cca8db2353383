"""Detects a completed build that has lost data. The functions block.

A build is compared with its own size at completion, and not with the project's archive, because build commands may
change or delete source files.
"""

from __future__ import annotations

import contextlib
import os
from pathlib import Path

import psutil


def measure_build_bytes(folder: Path, completed_s: float = float("inf")) -> int:
    """Return the size of a build's files, without its marker and without bytecode from after `completed_s`."""
    size_bytes = 0
    marker = folder / "ready"
    for parent, _, names in os.walk(folder):
        for name in names:
            path = Path(parent, name)
            with contextlib.suppress(FileNotFoundError):  # A job has renamed a temporary file.
                status = path.lstat()
                is_later_bytecode = name.endswith(".pyc") and status.st_mtime > completed_s
                if path != marker and not is_later_bytecode:
                    size_bytes += status.st_size
    return size_bytes


def has_build_lost_data(folder: Path, completed_bytes: int) -> bool:
    """Return whether a build has become smaller. The bytecode that jobs add cannot hide a loss. Raises OSError."""
    completed_s = folder.stat().st_mtime  # The marker is the last entry that is created in this directory.
    return measure_build_bytes(folder, completed_s) < completed_bytes


def is_build_used_by_process(folder: Path) -> bool:
    """Return whether a process runs from a build or names it, or does so for one of its builds with a model."""
    prefixes = (str(folder), str(folder.resolve()))
    for process in psutil.process_iter(["exe", "cwd", "cmdline", "environ"], ad_value=""):
        # A job runs in its own layer of the build's environment, which stays in its PATH.
        search_path = (process.info["environ"] or {}).get("PATH")
        paths = (process.info["exe"], process.info["cwd"], search_path, *(process.info["cmdline"] or ()))
        if any(prefix in path for path in paths if path for prefix in prefixes):
            return True
    return False

"""Source trees with a lock, installed with the real uv."""

from __future__ import annotations

import os
import subprocess
from pathlib import Path

from executors.packages import lock_file
from executors.packages.environment_store import EnvironmentStore
from executors.packages.lock_file import PackageLock


def install_tree(store: EnvironmentStore, name: str, *lines: str) -> Path:
    tree = store.root.with_name(name)
    tree.mkdir(exist_ok=True)
    (tree / lock_file.FILE).write_text(lock_file.format_lock(PackageLock("requirements.txt", "", "", lines)))
    store.install_locked_packages(tree, os.environ)
    return tree


def run_script(tree: Path, name: str) -> tuple[str, Path]:
    """Return the label and the file of the package that a tree's script imports."""
    label, file = subprocess.check_output([tree / ".venv/bin" / name], text=True).strip().split(" ", 1)
    return label, Path(file)

"""Source trees with a lock, installed with the real uv."""

from __future__ import annotations

import os
import subprocess
from pathlib import Path

from executors.packages.environment_store import EnvironmentStore


def format_earlier_lock(*lines: str) -> str:
    return "# source: requirements.txt\n# inputs: \n# python: \n# own: \n" + "".join(f"{line}\n" for line in lines)


def install_tree(store: EnvironmentStore, name: str, *lines: str) -> Path:
    """Install a tree whose lock has the format of release 0.9.0, in which a test can name any version."""
    tree = store.root.with_name(name)
    tree.mkdir(exist_ok=True)
    (tree / "ringrift.lock").write_text(format_earlier_lock(*lines))
    store.install_locked_packages(tree, os.environ)
    return tree


def run_script(tree: Path, name: str) -> tuple[str, Path]:
    """Return the label and the file of the package that a tree's script imports."""
    label, file = subprocess.check_output([tree / ".venv/bin" / name], text=True).strip().split(" ", 1)
    return label, Path(file)

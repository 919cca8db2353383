"""Creates and activates the Python environment in which the commands of a build run. The functions block."""

from __future__ import annotations

import os
import sys
from collections.abc import Sequence
from pathlib import Path

from executors.jobs import python_tools
from executors.packages import layers, uv_runner

#: The layer for a build without `packages`, relative to the tree. It leaves the name `.venv` to the build's commands.
BUILD_LAYER = ".venv-build"


def create_build_layer(tree: Path, python: str) -> None:
    """Create the `BUILD_LAYER` on the interpreter `python`, or on the node's own if that one is empty or missing."""
    # A project whose stages are compiled programs runs without its interpreter.
    layers.create_layer_on_interpreter(python if os.access(python, os.X_OK) else sys.executable, tree / BUILD_LAYER)


def find_built_python(declared_python: str, commands: Sequence[str], tree: Path) -> str:
    """Return the path of the interpreter for a built tree's jobs, relative to the tree, or an empty string."""
    if declared_python:
        return declared_python
    # A code version cannot declare the directory of Poetry's environment, which is that of a pyproject.toml.
    names = (".venv", "*/.venv") if python_tools.runs_poetry(commands) else ()
    paths = [path for name in names for path in sorted(tree.glob(f"{name}/bin/python"))]
    if not paths and layers.has_own_packages(tree / BUILD_LAYER):
        paths = [tree / BUILD_LAYER / "bin/python"]
    return str(paths[0].relative_to(tree)) if paths else ""


def build_activation_variables(tree: Path, python: str, commands: Sequence[str]) -> dict[str, str]:
    """Return all variables for the commands of a build, whose interpreter `python` may be empty or not exist yet.

    Raises PackageError and OSError.
    """
    variables = uv_runner.read_installer_variables(os.environ)
    environments = [(tree / python).parent.parent] if python else []
    environments += [tree / BUILD_LAYER] if (tree / BUILD_LAYER).exists() else []
    variables["PATH"] = os.pathsep.join(
        [*(str(path / "bin") for path in environments), os.environ.get("PATH", os.defpath)]
    )
    # Until a build has created its environment, uv and Poetry must look for it in the working directory.
    if python_tools.runs_poetry(commands):
        return variables | python_tools.POETRY_VARIABLES
    if environments and layers.is_virtual_environment(environments[0]):
        variables["VIRTUAL_ENV"] = str(environments[0])
    return variables

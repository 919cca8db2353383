"""Builds a code version with a model, for engines that embed their network.

    FOLDER/model   a copy of the model
    FOLDER/tree    a copy of the version's built directory, in which the commands of `[build] model` run

A job receives the directory that was built with its input NAME as `{tree_NAME}`.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import TYPE_CHECKING

from executors.jobs import python_tools
from executors.jobs.project_build import BuildFailed, find_built_python, get_python_environment_dir, run_build_commands
from executors.storage import directory_archive
from executors.storage.file_copies import ProgramNotInstalled, build_uv_variables, copy_tree
from executors.storage.paced_writes import copy_scratch_file

if TYPE_CHECKING:
    from statemachine.settings.projects import ProjectVersion

#: The environment variable that holds the path of the model. `{model}` in a command is converted to it.
MODEL_VARIABLE = "RINGRIFT_MODEL"


def prepare_model_build(folder: Path, version: ProjectVersion, version_tree: Path, model: Path) -> None:
    """Copy the built version and the model into `folder`. Blocking. Raises OSError and TreeArchiveError."""
    python = find_built_python(version, version_tree)
    environments = [get_python_environment_dir(python)] if python else []
    try:
        copy_tree(str(version_tree), folder / "tree", environments)
    except ProgramNotInstalled as error:
        raise FileNotFoundError(f"the built version {version_tree} was deleted") from error
    # Unlike a link, a copy protects the stored model from the build, and is newer than any target of `make`.
    if not directory_archive.copy_or_unpack_directory(model, folder / "model"):
        copy_scratch_file(model, folder / "model")


def run_model_build(folder: Path, commands: Sequence[str], log: Path | None, environ: Mapping[str, str]) -> None:
    """Run the commands in a prepared `folder`. Blocking. Raises BuildFailed and OSError."""
    tree = folder / "tree"
    files_before = _list_file_states(tree)
    variables = {**environ, **build_uv_variables(tree, environ), MODEL_VARIABLE: str(folder / "model")}
    if (tree / ".venv").is_symlink() and any("poetry" in command for command in commands):
        variables |= python_tools.build_poetry_variables(environ)
    run_build_commands(tree, commands, log, variables)
    if _list_file_states(tree) == files_before:
        # The engine would play with the network that `run` built into it, under the name of this model.
        raise BuildFailed(
            "the `model` commands of [build] changed no file, so the engine does not contain the model; "
            "force the rebuild, for example with `make -B`"
        )


def _list_file_states(tree: Path) -> set[tuple[Path, int, int]]:
    """Return the path, size and modification time of each file."""
    paths = (Path(root, name) for root, _, names in os.walk(tree) for name in names)
    statuses = ((path, path.lstat()) for path in paths)
    return {(path, status.st_size, status.st_mtime_ns) for path, status in statuses}


if __name__ == "__main__":
    _folder, *_commands = sys.argv[1:]
    try:
        run_model_build(Path(_folder), _commands, None, os.environ)
    except (BuildFailed, OSError) as error:
        sys.exit(str(error))

"""Builds a code version with a model, for engines that embed their network.

    FOLDER/model   a copy of the model
    FOLDER/tree    a copy of the version's built directory, in which the commands of `[build] model` run

A job receives the directory that was built with its input NAME as `{tree_NAME}`.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import TYPE_CHECKING

from executors.jobs import build_environment
from executors.jobs.build_environment import BUILD_LAYER
from executors.jobs.project_build import BuildFailed, find_built_python, list_environment_dirs, run_build_commands
from executors.packages import layers
from executors.storage import directory_archive
from executors.storage.file_copies import ProgramNotInstalled, build_uv_variables, copy_tree
from executors.storage.paced_writes import copy_scratch_file

if TYPE_CHECKING:
    from statemachine.settings.projects import ProjectVersion

#: The environment variable that holds the path of the model. `{model}` in a command is converted to it.
MODEL_VARIABLE = "RINGRIFT_MODEL"


def prepare_model_build(
    folder: Path, version: ProjectVersion, version_tree: Path, model: Path, template_python: str = ""
) -> None:
    """Copy the built version and the model into `folder`. Blocking. Raises OSError and TreeArchiveError.

    `template_python` is the jobs' interpreter, if the build creates none and it is not that of this process.
    """
    tree, environments = folder / "tree", list_environment_dirs(find_built_python(version, version_tree), version_tree)
    try:
        copy_tree(str(version_tree), tree, environments)
    except ProgramNotInstalled as error:
        raise FileNotFoundError(f"the built version {version_tree} was deleted") from error
    for name in filter(lambda name: layers.is_virtual_environment(version_tree / name), environments):
        (tree / name).unlink()
        # The base of an empty layer may be a release of the node that an update has deleted since.
        if name != BUILD_LAYER or layers.has_own_packages(version_tree / name):
            layers.create_layer(version_tree / name, tree / name, (version_tree, tree))
    if not version.packages and not (tree / BUILD_LAYER).exists():
        build_environment.create_build_layer(tree, template_python)
    # Unlike a link, a copy protects the stored model from the build, and is newer than any target of `make`.
    if not directory_archive.copy_or_unpack_directory(model, folder / "model"):
        copy_scratch_file(model, folder / "model")


def run_model_build(folder: Path, python: str, commands: Sequence[str], log: Path | None) -> None:
    """Run the commands in a prepared `folder`. Blocking. Raises BuildFailed and OSError.

    `python` is the result of `find_built_python` for the version.
    """
    tree = folder / "tree"
    files_before = _list_file_states(tree)
    variables = build_environment.build_activation_variables(tree, python, commands)
    variables |= {**build_uv_variables(tree, variables), MODEL_VARIABLE: str(folder / "model")}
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
    _folder, _python, *_commands = sys.argv[1:]
    try:
        run_model_build(Path(_folder), _python, _commands, None)
    except (BuildFailed, OSError) as error:
        sys.exit(str(error))

"""Turns the argument of `train` into configs: those that exist, or new ones for a game or a project."""

from __future__ import annotations

import re
import shlex
from dataclasses import dataclass
from pathlib import Path

from ringrift_cluster.cli.commands.configs import validate_config_name
from ringrift_cluster.cli.commands.projects.add import add_project
from ringrift_cluster.cli.commands.projects.update import update_project
from ringrift_cluster.cli.core.command import get_extensions
from ringrift_cluster.cli.core.config_inference import list_root_configs
from ringrift_cluster.cli.core.context import CliContext
from ringrift_cluster.cli.core.exit_codes import EXIT_USAGE, fail
from ringrift_cluster.cli.core.project_arguments import find_project, list_project_configs, looks_like_path
from ringrift_cluster.client import Client
from ringrift_cluster.node.extension import GameConfigCreator
from ringrift_cluster.projects import manifest, setting_changes
from ringrift_cluster.projects.manifest import BadProject, ProjectNotFound
from ringrift_cluster.projects.project_paths import normalize_project_path
from ringrift_cluster.projects.requirements import read_stage_requirements


@dataclass(frozen=True)
class TrainingTarget:
    """The argument of `train`: a directory, or else the name of a config, a project or a game."""

    text: str
    gpu: bool

    @property
    def directory(self) -> Path | None:
        # A directory that only has the game's name, such as one with game records, is no project.
        is_path = looks_like_path(self.text) or "/" in self.text.partition("(")[0] or self.text == manifest.FILE
        path = normalize_project_path(Path(self.text))
        return path if is_path or (self.text and (path / manifest.FILE).is_file()) else None

    def check(self, *, is_cluster_new: bool) -> None:
        """Exit if the target is invalid, as far as that is known without a cluster."""
        if (directory := self.directory) is None:
            if is_cluster_new:
                self._plan_game_config()
        elif self.gpu:
            raise fail(f"--gpu applies to a game; a project requests GPUs in its {manifest.FILE}.", EXIT_USAGE)
        elif not directory.is_dir():
            raise fail(
                f"{directory} is not a directory; specify a project's directory, or create one with "
                "`ringrift-node init DIRECTORY`.",
                EXIT_USAGE,
            )
        elif is_cluster_new:
            _exit_if_project_is_missing(directory)

    def find_configs(self, client: Client) -> list[str]:
        """Return the target's configs that exist."""
        configs, projects = list_root_configs(client), client.projects().projects
        if (directory := self.directory) is not None:
            project = find_project(projects, str(directory))
            return list_project_configs(client, project) or _list_in_place_configs(client, directory, configs)
        if self.text in configs:
            return [self.text]
        project_configs = list_project_configs(client, next((row for row in projects if row.name == self.text), None))
        return project_configs or [config for config in configs if config == derive_config_name(self.text)]

    def create_or_update_configs(self, call: CliContext) -> list[str]:
        """Return the configs that this call has created. A simultaneous command may have created the others."""
        configs, directory = self.find_configs(call.client), self.directory
        if directory is None and not configs:
            create_config = self._plan_game_config()
            configs = [derive_config_name(self.text)]
            if create_config(call, configs[0]):
                return configs
        if self.gpu and not _uses_gpus(call, configs[0]):
            raise fail(
                f"--gpu applies to a new config, but {configs[0]} exists and trains on CPUs; create another with "
                "`ringrift-node configs create NAME --openspiel GAME --gpu`.",
                EXIT_USAGE,
            )
        if directory is not None and not configs:
            return _register_project(call, directory)
        if directory is not None and not _is_registered_in_place(call.client, directory):
            update_project(call, directory)
        return []

    def _plan_game_config(self) -> GameConfigCreator:
        for extension in get_extensions():
            if creator := extension.plan_game_config(self.text, gpu=self.gpu):
                validate_config_name(derive_config_name(self.text))
                return creator
        raise fail(f"{self.text!r} is not a config or a project; specify a project's directory.", EXIT_USAGE)


def _uses_gpus(call: CliContext, config: str) -> bool:
    settings = {row.name: row.value for row in call.client.settings().settings}
    return any(stage.needs.gpus for stage in read_stage_requirements(settings, [config]))


def derive_config_name(game: str) -> str:
    """Return a name such as `hex-board_size-7` for `hex(board_size=7)`."""
    return "-".join(re.findall(r"(?<==)-?\w+|\w+", game.lower(), re.ASCII))


def _is_registered_in_place(client: Client, directory: Path) -> bool:
    return setting_changes.is_registered_in_place({row.name: row for row in client.settings().settings}, directory)


def _list_in_place_configs(client: Client, directory: Path, existing_configs: list[str]) -> list[str]:
    if not _is_registered_in_place(client, directory):
        return []
    try:
        listed_configs = manifest.load_project(directory, manifest.find_python(directory, None)).configs
    except BadProject as error:
        raise fail(f"{error}.", EXIT_USAGE) from error
    return [config for config in listed_configs if config in existing_configs]


def _exit_if_project_is_missing(directory: Path) -> None:
    """Exit unless a directory defines stages. Only `projects add` prompts for them."""
    try:
        manifest.load_project(directory, "python")
    except ProjectNotFound as error:
        raise fail(
            f"{directory} has no {manifest.FILE}, so it is not a project; create an example project with "
            "`ringrift-node init DIRECTORY`, or enter the commands of your own stages with "
            f"`ringrift-node projects add {shlex.quote(str(directory))}`.",
            EXIT_USAGE,
        ) from error
    except BadProject:
        pass  # The registration reports the errors in the file.


def _register_project(call: CliContext, directory: Path) -> list[str]:
    """Register a project, and return the configs that did not exist before."""
    _exit_if_project_is_missing(directory)
    result, configs = add_project(call, directory, in_place=_is_registered_in_place(call.client, directory))
    if result.evaluation_only:
        raise fail(
            f"{directory} has no stage for training; compare its players with `ringrift-node tests start`.", EXIT_USAGE
        )
    new_settings = [name for name in result.written if result.changes.get(name) == []]
    return [config for config in configs if f"config/{config}" in new_settings]

"""Turns the argument of `train` into configs: those that exist, or new ones for a game or a project."""

from __future__ import annotations

import re
from dataclasses import dataclass
from pathlib import Path

from ringrift_cluster.cli.commands.configs import validate_config_name
from ringrift_cluster.cli.commands.projects.add import add_project
from ringrift_cluster.cli.commands.projects.update import upload_project_code
from ringrift_cluster.cli.core.command import get_extensions
from ringrift_cluster.cli.core.context import EXIT_USAGE, CliContext, fail
from ringrift_cluster.cli.core.project_arguments import find_project, list_project_configs, looks_like_path
from ringrift_cluster.node.extension import GameConfigCreator
from ringrift_cluster.projects import manifest, setting_changes
from ringrift_cluster.projects.manifest import BadProject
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

    def find_or_create_configs(self, call: CliContext, existing_configs: set[str]) -> list[str]:
        directory = self.directory
        if directory is not None:
            return _register_or_update_project(call, directory)
        name = self.text if self.text in existing_configs else derive_config_name(self.text)
        project = next((project for project in call.client.projects().projects if project.name == self.text), None)
        configs = [name] if name in existing_configs else list_project_configs(call.client, project)
        if not configs:
            create_config = self._plan_game_config()
            create_config(call, name)
            return [name]
        if self.gpu and not _uses_gpus(call, configs[0]):
            raise fail(
                f"--gpu applies to a new config, but {configs[0]} exists and trains on CPUs; create another with "
                "`ringrift-node configs create NAME --openspiel GAME --gpu`.",
                EXIT_USAGE,
            )
        return configs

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


def _register_or_update_project(call: CliContext, directory: Path) -> list[str]:
    """Register a new project, or upload the current code of a known one. Return its configs."""
    settings = {row.name: row for row in call.client.settings().settings if row.version}
    project = find_project(call.client.projects().projects, str(directory))
    if known_configs := list_project_configs(call.client, project):
        upload_project_code(call, directory)
        return known_configs
    try:
        is_in_place = setting_changes.is_registered_in_place(settings, directory)
        if is_in_place:
            names = manifest.load_project(directory, manifest.find_python(directory, None)).configs
            if registered_names := [name for name in names if f"config/{name}" in settings]:
                return registered_names
    except BadProject as error:
        raise fail(f"{error}.", EXIT_USAGE) from error
    result, configs = add_project(call, directory, in_place=is_in_place)
    if result.evaluation_only:
        raise fail(
            f"{directory} has no stage for training; compare its players with `ringrift-node tests start`.", EXIT_USAGE
        )
    return list(configs)

"""Turns the argument of `train` into configs: those that exist, or new ones for a game or a project."""

from __future__ import annotations

import hashlib
import re
import shlex
from collections.abc import Mapping
from dataclasses import dataclass, field
from pathlib import Path

from msgspec import Raw, structs

from executors.engines.learner_libraries import compile_search_in_background
from ringrift_cluster.cli.commands.configs import validate_config_name
from ringrift_cluster.cli.commands.projects.add import add_project, refuse_foreign_config
from ringrift_cluster.cli.commands.projects.update import update_project
from ringrift_cluster.cli.commands.train.devices import describe_gpus, uses_gpus
from ringrift_cluster.cli.core.command import get_extensions
from ringrift_cluster.cli.core.config_inference import list_root_configs
from ringrift_cluster.cli.core.context import CliContext
from ringrift_cluster.cli.core.exit_codes import EXIT_USAGE, fail
from ringrift_cluster.cli.core.project_arguments import find_project, list_project_configs, looks_like_path
from ringrift_cluster.cli.render.output import print_text, print_warnings
from ringrift_cluster.client import Client
from ringrift_cluster.node.extension import GameConfigCreator
from ringrift_cluster.projects import manifest, setting_changes
from ringrift_cluster.projects.manifest import BadProject, ProjectNotFound
from ringrift_cluster.projects.ownership import ForeignConfigError
from ringrift_cluster.projects.project_paths import is_same_directory, normalize_project_path
from ringrift_cluster.protocol.problems import Problem
from ringrift_cluster.protocol.wire import decode_response
from statemachine.settings import codec as settings_codec
from statemachine.settings.projects import ProjectVersions


@dataclass(frozen=True)
class TrainingTarget:
    """The argument of `train`: a directory, or else the name of a config, a project or a game."""

    text: str
    gpu: bool
    #: The values of --config and --project, and the limits by name.
    config: str = ""
    project: str = ""
    limits: Mapping[str, str] = field(default_factory=dict)

    @property
    def directory(self) -> Path | None:
        # A directory that only has the game's name, such as one with game records, is no project.
        is_path = looks_like_path(self.text) or "/" in self.text.partition("(")[0] or self.text == manifest.FILE
        path = normalize_project_path(Path(self.text))
        return path if is_path or (self.text and (path / manifest.FILE).is_file()) else None

    def check(self, *, is_cluster_new: bool) -> None:
        """Exit if the target is invalid, as far as that is known without a cluster."""
        _validate_limits(self.limits)
        if self.config:
            validate_config_name(self.config)
        if self.project and (self.directory is None or is_cluster_new):
            raise fail(
                "--project needs a directory, and a cluster that already has that project; omit it for a new run.",
                EXIT_USAGE,
            )
        if (directory := self.directory) is None:
            if is_cluster_new:
                self._plan_game_config()
                compile_search_in_background()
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
            project = find_project(projects, self.project or str(directory))
            found = list_project_configs(client, project) or _list_in_place_configs(client, directory, configs)
        elif self.text in configs and self.config in ("", self.text):
            found = [self.text]
        else:
            project = next((row for row in projects if row.name == self.text), None)
            name = self.config or derive_config_name(self.text)
            found = list_project_configs(client, project) or [config for config in configs if config == name]
        return [config for config in found if self.config in ("", config)]

    def create_or_update_configs(self, call: CliContext) -> list[str]:
        """Return the configs that this call has created. A simultaneous command may have created the others."""
        if (directory := self.directory) is not None:
            return self._register_or_update_project(call, directory)
        configs = self.find_configs(call.client)
        is_project = any(row.name == self.text for row in call.client.projects().projects)
        # A config that was named separately must train this game.
        if not configs or (self.config not in ("", self.text) and not is_project):
            create_config = self._plan_game_config()
            configs = [self.config or derive_config_name(self.text)]
            if create_config(call, configs[0]):
                return configs
        if self.gpu and not uses_gpus(call.client, configs):
            _move_config_to_gpus(call.client, configs[0])
        return []

    def _register_or_update_project(self, call: CliContext, directory: Path) -> list[str]:
        client = call.client
        if self.project:
            _exit_unless_project_can_move(client, self.project, directory)
        created_configs = []
        try:
            if not self.find_configs(client):
                created_configs = self._register_project(call, directory)
            elif not _is_registered_in_place(client, directory):
                update_project(call, directory, self.project)
        except ForeignConfigError as error:
            raise refuse_foreign_config(error, "train", directory) from error
        if self.project:
            _move_project(client, self.project, directory)
        return created_configs

    def _register_project(self, call: CliContext, directory: Path) -> list[str]:
        """Register a project, and return the configs that did not exist before."""
        _exit_if_project_is_missing(directory)
        result, configs = add_project(
            call,
            directory,
            config=[self.config] if self.config else None,
            of_project=self.project,
            in_place=_is_registered_in_place(call.client, directory),
        )
        if result.evaluation_only:
            raise fail(
                f"{directory} has no stage for training; compare its players with `ringrift-node tests start`.",
                EXIT_USAGE,
            )
        new_settings = [name for name in result.written if result.changes.get(name) == []]
        return [config for config in configs if f"config/{config}" in new_settings]

    def _plan_game_config(self) -> GameConfigCreator:
        for extension in get_extensions():
            if creator := extension.plan_game_config(self.text, gpu=self.gpu):
                validate_config_name(self.config or derive_config_name(self.text))
                return creator
        raise fail(f"{self.text!r} is not a config or a project; specify a project's directory.", EXIT_USAGE)


def _validate_limits(limits: Mapping[str, str]) -> None:
    """The cluster would check the limits only after the config has been created."""
    if not limits:
        return
    from ringrift_cluster.operations.configs.config_limits import split_limits_from_values

    try:
        split_limits_from_values(limits)
    except Problem as problem:
        raise fail(f"{problem}.", EXIT_USAGE) from problem
    if any(amount.strip() == "0" for amount in limits.values()):
        print_warnings("a limit of 0 removes that limit and does not pause")


def find_builtin_game(client: Client, config: str) -> str | None:
    """Return None unless the built-in programs train a config. The text is empty unless it is an OpenSpiel game."""
    games = (extension.find_game(client, config) for extension in get_extensions())
    return next((game for game in games if game is not None), None)


def _move_config_to_gpus(client: Client, config: str) -> None:
    extension = next((extension for extension in get_extensions() if extension.find_game(client, config)), None)
    if extension is None:
        raise fail(
            f"--gpu applies to an OpenSpiel game, which {config} is not; a project requests GPUs in its "
            f"{manifest.FILE}.",
            EXIT_USAGE,
        )
    if not describe_gpus(client):
        raise fail(
            f"no node offers a GPU, so {config} would stop training; add a GPU node first, or omit --gpu.", EXIT_USAGE
        )
    extension.move_config_to_gpus(client, config)
    print_text(f"{config} continues on GPUs, with its network, models and games")


def derive_config_name(game: str) -> str:
    """Return a name such as `hex-board_size-7` for `hex(board_size=7)`. A long name ends in a hash instead."""
    name = "-".join(re.findall(r"(?<==)-?\w+|\w+", game.lower(), re.ASCII))
    if len(name) <= settings_codec.MAX_KEY:
        return name
    suffix = f"-{hashlib.sha256(name.encode()).hexdigest()[:6]}"
    return name[: settings_codec.MAX_KEY - len(suffix)] + suffix


def _exit_unless_project_can_move(client: Client, name: str, directory: Path) -> None:
    projects = client.projects().projects
    if not any(project.name == name for project in projects):
        names = ", ".join(project.name for project in projects) or "none"
        raise fail(f"--project {name} names no project; the registered projects are: {names}.", EXIT_USAGE)
    own_project = find_project(projects, str(directory))
    if own_project is not None and own_project.name != name:
        raise fail(
            f"{directory} already belongs to project {own_project.name}; omit --project, or use another directory.",
            EXIT_USAGE,
        )


def _move_project(client: Client, name: str, directory: Path) -> None:
    """Store the project's new directory, so that later commands find the project without --project."""
    row = client.setting(f"project/{name}")
    versions = decode_response(row.value, ProjectVersions)
    checkout = manifest.find_enclosing_project(directory)
    if is_same_directory(versions.checkout, checkout):
        return
    value = settings_codec.encode(structs.replace(versions, checkout=str(checkout)))
    client.change_setting(row.name, Raw(value.encode()), expected_version=row.version, by=row.by)
    print_text(f"project {name} has moved from {versions.checkout} to {checkout}")


def _is_registered_in_place(client: Client, directory: Path) -> bool:
    return setting_changes.is_registered_in_place({row.name: row for row in client.settings().settings}, directory)


def _list_in_place_configs(client: Client, directory: Path, existing_configs: list[str]) -> list[str]:
    if not _is_registered_in_place(client, directory):
        return []
    listed_configs = manifest.load_project(directory, manifest.find_python(directory, None)).configs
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

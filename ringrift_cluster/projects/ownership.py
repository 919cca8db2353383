"""Decides which project owns a config, from the owner that the config's job templates have stored."""

from __future__ import annotations

from pathlib import Path
from typing import NamedTuple

from msgspec.structs import replace

from ringrift_cluster.projects.manifest import BadProject, Project
from ringrift_cluster.projects.project_paths import is_same_directory
from ringrift_cluster.projects.requirements import iter_config_stages
from ringrift_cluster.projects.setting_changes import Settings, find_config, find_template, read_distributed_projects
from statemachine.settings import codec as settings_codec


class ConfigOwner(NamedTuple):
    #: Empty if the directory was registered in place.
    project: str
    directory: str

    def __str__(self) -> str:
        return f"project {self.project} in {self.directory}" if self.project else f"the directory {self.directory}"

    def is_project(self, name: str, checkout: Path) -> bool:
        if self.project:
            return self.project == name
        return self.directory == str(checkout) or is_same_directory(self.directory, checkout)


class ForeignConfigError(BadProject):
    """A project would take over the config of another project. Each command adds its own advice."""

    def __init__(self, config: str, owner: ConfigOwner, checkout: Path, unused_name: str) -> None:
        super().__init__(f"the config {config} belongs to {owner}, not to {checkout}")
        self.config = config
        self.owner = owner
        self.unused_name = unused_name


def find_config_owner(settings: Settings, key: str) -> ConfigOwner | None:
    """Return None if the config does not exist, or if it runs the built-in programs."""
    config = find_config(settings, key)
    template = find_template(settings, config.gate.stage.template) if config else None
    if template is None or not (template.project or template.tree):
        return None
    versions = read_distributed_projects(settings).get(template.project)
    return ConfigOwner(template.project, versions.checkout if versions else template.tree)


def choose_unused_config_name(settings: Settings, key: str) -> str:
    stem = key[: settings_codec.MAX_KEY - 5]
    names = (f"{stem}-{number}" for number in range(2, len(settings) + 3))
    return next(name for name in names if f"config/{name}" not in settings)


def keep_registered_template_names(project: Project, settings: Settings, key: str) -> Project:
    """Give the stages the template names of a config that the project owns, if its directory has been renamed."""
    config = find_config(settings, key)
    stored_names = {name: stage.template for name, _, stage in iter_config_stages(config)} if config else {}
    # A single differing name is a change by a user, and does not rename the project's own template.
    if any(stage.template == stored_names.get(stage.name) for stage in project.stages):
        return project
    stages = (replace(stage, template=stored_names.get(stage.name, stage.template)) for stage in project.stages)
    return replace(project, stages=tuple(stages))

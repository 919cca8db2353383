"""Finds the project that an argument names, and accepts a project where a command expects a config."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path

from ringrift_cluster.cli.core.config_inference import list_root_configs
from ringrift_cluster.cli.core.config_names import fetch_config_names
from ringrift_cluster.cli.core.context import CliContext
from ringrift_cluster.cli.core.exit_codes import EXIT_USAGE, fail
from ringrift_cluster.cli.render.output import print_notice, print_warnings
from ringrift_cluster.client import Client, ClientError
from ringrift_cluster.protocol.projects import ProjectView

MODEL_FILE_SUFFIXES = (".pt", ".onnx")


def find_project(projects: Sequence[ProjectView], text: str) -> ProjectView | None:
    """Return the project with this name, or else the project that contains this path."""
    named_project = next((project for project in projects if project.name == text), None)
    if named_project is not None or not projects:
        return named_project
    # Imported here because the project parser is slow to import, and most commands name no path.
    from ringrift_cluster.projects.manifest import find_enclosing_project
    from ringrift_cluster.projects.project_paths import is_same_directory, normalize_project_path

    directory = find_enclosing_project(normalize_project_path(Path(text)))
    return next((project for project in projects if is_same_directory(project.checkout, directory)), None)


def list_project_configs(client: Client, project: ProjectView | None) -> list[str]:
    """Return the configs of a project, without their branches."""
    return [config for config in list_root_configs(client) if config in project.configs] if project else []


def looks_like_path(text: str) -> bool:
    """Return whether the text starts as a path does. No config has such a name."""
    return text.startswith((".", "/", "~")) or text.endswith("/")


def replace_project_with_config(call: CliContext, text: str, *, is_option: bool = False) -> str:
    """Return the only config of the project that `text` names, and any other text as it is.

    A config takes precedence over a project with the same name. Exits if the project has several configs, or none.
    If it has none, an option gets only a warning, because a filter may name a deleted config of the same name.
    """
    if text.endswith(MODEL_FILE_SUFFIXES):
        return text  # A model file does not stand for the project that contains it.
    try:
        # The command itself reports a cluster that is unavailable, after it has checked its other arguments.
        with call.client.session.without_retries():
            projects = call.client.projects().projects
    except ClientError:
        return text
    is_candidate = looks_like_path(text) or any(project.name == text for project in projects)
    project = find_project(projects, text) if is_candidate else None
    if project is None or text in project.configs or text in fetch_config_names(call.client):
        return text
    configs = list_project_configs(call.client, project)
    if len(configs) != 1:
        advice = f"name one of its configs: {', '.join(configs)}" if configs else "it has no config"
        problem = f"{text} is a project, but this command expects a config; {advice}"
        if configs or not is_option:
            raise fail(f"{problem}.", EXIT_USAGE)
        print_warnings(problem)
        return text
    print_notice(f"using {configs[0]}, the config of project {project.name}")
    return configs[0]


def resolve_project_name(client: Client, text: str) -> str:
    """Return the name of a project that was given as a path, and any other text as it is."""
    project = find_project(client.projects().projects, text) if text else None
    return project.name if project else text

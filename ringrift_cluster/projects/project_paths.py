"""Turns any spelling of a project's path into the one path under which the cluster knows the project."""

from __future__ import annotations

import os
from pathlib import Path

from ringrift_cluster.projects.manifest import FILE
from ringrift_cluster.projects.setting_changes import Settings, read_distributed_projects, read_templates


def normalize_project_path(path: Path) -> Path:
    """Return the absolute directory that a path names, without `~`, `..` or a final `ringrift.toml`.

    Symbolic links are kept where possible, because a link may be the only path that also exists on the nodes.
    """
    absolute_path = path.expanduser().absolute()
    if absolute_path.name == FILE and not absolute_path.is_dir():
        absolute_path = absolute_path.parent
    # After a symbolic link, `..` is the parent of the link's target, so it cannot simply be removed.
    shortened_path, real_path = os.path.normpath(absolute_path), os.path.realpath(absolute_path)
    return Path(shortened_path if os.path.realpath(shortened_path) == real_path else real_path)


def find_registered_spelling(settings: Settings, directory: Path) -> Path:
    """Return the path with which a directory was added to the cluster, or `directory` if it has not been added."""
    registered_paths = [project.checkout for project in read_distributed_projects(settings).values()]
    registered_paths += [template.tree for template in read_templates(settings).values()]
    if str(directory) in registered_paths:
        return directory
    return next((Path(path) for path in registered_paths if is_same_directory(path, directory)), directory)


def is_same_directory(first: str, second: Path) -> bool:
    try:
        return bool(first) and second.samefile(first)
    except OSError:
        return False  # The project was added from another machine, or has been moved.

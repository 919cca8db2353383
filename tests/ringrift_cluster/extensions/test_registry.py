"""The list of optional features agrees with the command tree and with their directories."""

from __future__ import annotations

from pkgutil import iter_modules

from ringrift_cluster import extensions
from ringrift_cluster.cli.app import LOCATIONS
from ringrift_cluster.cli.tree import FROM_EXTENSION
from ringrift_cluster.controllers.manager import POLICIES
from ringrift_cluster.extensions.registry import EXTENSIONS
from tests.support.extensions import EXTENSION_PARTS


def test_each_directory_is_listed_once() -> None:
    directories = {module.name for module in iter_modules(extensions.__path__) if module.ispkg} - {"ssh_client"}
    assert sorted(type(extension).__module__.rpartition(".")[2] for extension in EXTENSIONS) == sorted(directories)


def test_each_optional_command_of_the_tree_has_exactly_one_extension() -> None:
    paths = [path for extension in EXTENSIONS for path in extension.command_paths]
    assert sorted(paths) == sorted(path for path, location in LOCATIONS.items() if location == FROM_EXTENSION)


def test_no_extension_replaces_a_controller_of_the_core() -> None:
    assert EXTENSION_PARTS.policies
    assert POLICIES.keys().isdisjoint(EXTENSION_PARTS.policies)

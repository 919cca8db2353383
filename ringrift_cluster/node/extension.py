"""The interface between the core and an optional feature. `ringrift_cluster.extensions.registry` lists the features.

Each method imports its implementation only when it is called, so that a command loads only the code that it needs.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from collections.abc import Sequence
    from pathlib import Path

    from ringrift_cluster.api.extension_parts import ExtensionParts
    from ringrift_cluster.client import Client
    from ringrift_cluster.client._game_importer import GameImporter, GameImportSummary
    from ringrift_cluster.node.parts import ComponentFactory
    from ringrift_cluster.projects.code_versions import ProjectUpdateResult
    from ringrift_cluster.projects.setting_changes import Settings
    from ringrift_cluster.protocol.outputs import Downloaded

#: Creates the config with the given name, and returns false if that config exists already. The first argument is the
#: `CliContext`, which this layer cannot import.
GameConfigCreator = Callable[[Any, str], bool]


class Extension:
    """An optional feature. A subclass overrides only the members that it needs."""

    #: The commands that the feature implements. `ringrift_cluster.cli.tree` gives each a place in the help.
    command_paths: tuple[str, ...] = ()

    def load_command(self, path: str) -> Callable[..., object]:
        """Return the function or the group of one of `command_paths`."""
        raise LookupError(f"{type(self).__name__} has no command {path!r}")

    def load_parts(self) -> ExtensionParts | None:
        """Return the feature's routes, controllers, alerts and checks."""
        return None

    def load_component_factory(self) -> ComponentFactory | None:
        """Return the function that creates the feature's components of a node. They start last and stop first."""
        return None

    def update_project(
        self, client: Client, settings: Settings, path: Path | None, name: str, *, trial: bool | None
    ) -> ProjectUpdateResult | None:
        """Perform `projects update` if its arguments refer to a project of this feature. Raises BadProject."""
        return None

    def plan_game_config(self, game: str, *, gpu: bool) -> GameConfigCreator | None:
        """Check a game for `train`, if the feature can train games by name. Exit if the game is unsuitable."""
        return None

    def find_game(self, client: Client, config: str) -> str | None:
        """If the feature trains a config, return the name of its game in OpenSpiel, or else an empty string."""
        return None

    def move_config_to_gpus(self, client: Client, config: str) -> None:
        """Make a config for which `find_game` has returned a game continue on GPUs."""

    def import_games(self, importer: GameImporter, paths: Sequence[Path]) -> GameImportSummary | None:
        """Perform `games add` if the feature reads the games of the importer's config."""
        return None

    def export_games(self, client: Client, config: str, path: Path, newest: int) -> Downloaded | None:
        """Write a config's games as the records that `path` names, if the feature converts them. Raises OSError."""
        return None

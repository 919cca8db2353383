"""Creates, checks and exports the configs and models of the built-in learner, which is `executors.workloads`."""

from __future__ import annotations

from typing import TYPE_CHECKING

from ringrift_cluster.node.extension import Extension, GameConfigCreator

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence
    from pathlib import Path

    from ringrift_cluster.api.extension_parts import ExtensionParts
    from ringrift_cluster.client import Client
    from ringrift_cluster.client._game_importer import GameImporter, GameImportSummary
    from ringrift_cluster.projects.code_versions import ProjectUpdateResult
    from ringrift_cluster.projects.setting_changes import Settings
    from ringrift_cluster.protocol.outputs import Downloaded


class LearnerExtension(Extension):
    command_paths = ("configs create", "models export")

    def load_command(self, path: str) -> Callable[..., object]:
        if path == "models export":
            from ringrift_cluster.extensions.learner.export_model import export_model

            return export_model
        from ringrift_cluster.extensions.learner.create_config import create_config

        return create_config

    def load_parts(self) -> ExtensionParts:
        from ringrift_cluster.api.extension_parts import ExtensionParts
        from ringrift_cluster.extensions.learner.game_defects import find_defective_games, list_game_defects
        from ringrift_cluster.extensions.learner.unreadable_games import find_unreadable_games

        alert_sources = [find_defective_games, find_unreadable_games]
        return ExtensionParts(alert_sources=alert_sources, config_checks=[list_game_defects])

    def update_project(
        self, client: Client, settings: Settings, path: Path | None, name: str, *, trial: bool | None
    ) -> ProjectUpdateResult | None:
        from ringrift_cluster.extensions.learner.game_module_update import update_if_game_project

        return update_if_game_project(client, settings, path, name, trial=trial)

    def plan_game_config(self, game: str, *, gpu: bool) -> GameConfigCreator:
        from ringrift_cluster.extensions.learner.create_config import plan_default_config

        return plan_default_config(game, gpu=gpu)

    def find_game(self, client: Client, config: str) -> str | None:
        from ringrift_cluster.extensions.learner.record_converter import find_learned_game

        learned = find_learned_game(client, config)
        return learned.game.openspiel if learned else None

    def move_config_to_gpus(self, client: Client, config: str) -> None:
        from ringrift_cluster.extensions.learner.gpu_switch import move_config_to_gpus

        move_config_to_gpus(client, config)

    def import_games(self, importer: GameImporter, paths: Sequence[Path]) -> GameImportSummary | None:
        from ringrift_cluster.extensions.learner.import_games import import_learner_games
        from ringrift_cluster.extensions.learner.record_converter import find_learned_game

        learned = find_learned_game(importer.client, importer.config)
        return import_learner_games(importer, learned, paths) if learned else None

    def export_games(self, client: Client, config: str, path: Path, newest: int) -> Downloaded | None:
        from ringrift_cluster.extensions.learner.export_games import export_learner_games
        from ringrift_cluster.extensions.learner.record_converter import find_learned_game

        learned = find_learned_game(client, config.partition(".")[0])
        return export_learner_games(client, learned, config, path, newest) if learned else None

"""Creates, checks and exports the configs and models of the built-in learner, which is `executors.workloads`."""

from __future__ import annotations

from typing import TYPE_CHECKING

from ringrift_cluster.node.extension import Extension

if TYPE_CHECKING:
    from collections.abc import Callable
    from pathlib import Path

    from ringrift_cluster.api.extension_parts import ExtensionParts
    from ringrift_cluster.client import Client
    from ringrift_cluster.projects.code_versions import ProjectUpdateResult
    from ringrift_cluster.projects.setting_changes import Settings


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
        from ringrift_cluster.extensions.learner.game_defects import find_game_defect_alerts, list_game_defects

        return ExtensionParts(alert_sources=[find_game_defect_alerts], config_checks=[list_game_defects])

    def update_project(
        self, client: Client, settings: Settings, path: Path | None, name: str, *, trial: bool | None
    ) -> ProjectUpdateResult | None:
        from ringrift_cluster.extensions.learner.game_module_update import update_if_game_project

        return update_if_game_project(client, settings, path, name, trial=trial)

"""Launches and terminates rented machines: scaling policy, instance life cycle, budgets and the provider protocol."""

from __future__ import annotations

from typing import TYPE_CHECKING

from ringrift_cluster.node.extension import Extension

if TYPE_CHECKING:
    from collections.abc import Callable

    from ringrift_cluster.api.extension_parts import ExtensionParts
    from ringrift_cluster.node.parts import ComponentFactory


class AutoscalerExtension(Extension):
    command_paths = ("fleet scaling", "fleet terminate")

    def load_command(self, path: str) -> Callable[..., object]:
        from ringrift_cluster.extensions.autoscaler.commands import COMMANDS

        return COMMANDS[path]

    def load_parts(self) -> ExtensionParts:
        from ringrift_cluster.api.extension_parts import ExtensionParts
        from ringrift_cluster.extensions.autoscaler.alerts import FINDERS
        from ringrift_cluster.extensions.autoscaler.routes import router

        return ExtensionParts(routers=[router], alert_sources=FINDERS)

    def load_component_factory(self) -> ComponentFactory:
        from ringrift_cluster.extensions.autoscaler.component import create_components

        return create_components

"""Runs jobs and tournaments on hosts that have an SSH server but no node."""

from __future__ import annotations

from typing import TYPE_CHECKING

from ringrift_cluster.node.extension import Extension

if TYPE_CHECKING:
    from collections.abc import Callable

    from ringrift_cluster.api.extension_parts import ExtensionParts
    from ringrift_cluster.node.parts import ComponentFactory


class SshHostsExtension(Extension):
    command_paths = ("tournament ssh",)

    def load_command(self, path: str) -> Callable[..., object]:
        from ringrift_cluster.extensions.ssh_hosts.commands import app

        return app

    def load_parts(self) -> ExtensionParts:
        from ringrift_cluster.api.extension_parts import ExtensionParts
        from ringrift_cluster.extensions.ssh_hosts.routes import router

        return ExtensionParts(routers=[router])

    def load_component_factory(self) -> ComponentFactory:
        from ringrift_cluster.extensions.ssh_hosts.component import create_components

        return create_components

"""Creates a cluster over SSH, and installs, updates, restores and removes its nodes."""

from __future__ import annotations

from typing import TYPE_CHECKING

from ringrift_cluster.node.extension import Extension

if TYPE_CHECKING:
    from collections.abc import Callable


class SshFleetExtension(Extension):
    command_paths = (
        "fleet create",
        "fleet install",
        "fleet update",
        "fleet start",
        "fleet stop",
        "fleet add-voter",
        "fleet replace-voter",
        "fleet renew-certs",
        "fleet restore",
        "fleet uninstall",
    )

    def load_command(self, path: str) -> Callable[..., object]:
        from ringrift_cluster.extensions.ssh_fleet.commands import deployment_commands, maintenance_commands

        return (deployment_commands.COMMANDS | maintenance_commands.COMMANDS)[path]

"""`ringrift-node demo`: runs a complete cluster on the local machine, for demonstration and development."""

from __future__ import annotations

from typing import TYPE_CHECKING

from ringrift_cluster.node.extension import Extension

if TYPE_CHECKING:
    from collections.abc import Callable


class DemoExtension(Extension):
    command_paths = ("demo",)

    def load_command(self, path: str) -> Callable[..., object]:
        from ringrift_cluster.extensions.demo.command import run_demo_cluster

        return run_demo_cluster

"""Tunes the parameters of a program with CMA-ES."""

from __future__ import annotations

from typing import TYPE_CHECKING

from ringrift_cluster.node.extension import Extension

if TYPE_CHECKING:
    from collections.abc import Callable

    from ringrift_cluster.api.extension_parts import ExtensionParts


class SearchesExtension(Extension):
    command_paths = ("search",)

    def load_command(self, path: str) -> Callable[..., object]:
        from ringrift_cluster.extensions.searches.commands import app

        return app

    def load_parts(self) -> ExtensionParts:
        from ringrift_cluster.api.extension_parts import ExtensionParts
        from ringrift_cluster.api.router import Router
        from ringrift_cluster.extensions.searches import planners, views
        from ringrift_cluster.extensions.searches.generations import advance_parameter_searches
        from ringrift_cluster.extensions.searches.heuristics import start_ab_tests_of_new_weights

        router = Router("searches")
        router.add_planners(planners)
        router.add_reads({"/cmaes/status": views.list_searches})
        policies = {"searches": (advance_parameter_searches, 5.0), "heuristics": (start_ab_tests_of_new_weights, 5.0)}
        return ExtensionParts(routers=[router], policies=policies)

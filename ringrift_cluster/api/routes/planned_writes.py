"""Routes for the planners of `operations/`."""

from __future__ import annotations

from importlib import import_module
from pkgutil import walk_packages

from ringrift_cluster import operations
from ringrift_cluster.api.router import Router

router = Router()
for module in walk_packages(operations.__path__, f"{operations.__name__}."):
    router.add_planners(import_module(module.name))

"""Aliases for the module names of earlier releases, so that code written against those releases keeps working.

Each name is looked up in the modules that now define it, which are imported on demand. The aliases live in the package
that all other packages import, so they work regardless of which package a program imports first.
"""

from __future__ import annotations

import sys
from collections.abc import Callable
from functools import partial
from importlib import import_module
from importlib.machinery import ModuleSpec
from importlib.util import find_spec
from types import ModuleType

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any

_TYPES = "ringrift_cluster.protocol"
#: The module that defined the request, query and response types in release 0.2.0.
_BODIES = "ringrift_cluster.api.types"
#: The released packages that no longer exist.
_PACKAGES = (_BODIES, "ringrift_cluster.autoscaler")

#: Modules that moved as a whole. The old name is the same module object, so `import *` and assignments work too.
MOVED = {
    "executors.jobs.positions": "executors.engines.positions",
    "executors.jobs.turns": "executors.engines.protocol",
    "executors.workloads.boards": "executors.workloads.games.boards",
    "executors.workloads.compiled": "executors.workloads.nn.compiled",
    "executors.workloads.compiled_stem": "executors.workloads.nn.compiled_stem",
    "executors.workloads.dropk": "executors.workloads.games.dropk",
    "executors.workloads.game": "executors.workloads.games.base",
    "executors.workloads.grid": "executors.workloads.games.grid",
    "executors.workloads.lines": "executors.workloads.nn.lines",
    "executors.workloads.modelfile": "executors.workloads.nn.modelfile",
    "executors.workloads.net": "executors.workloads.nn.net",
    "executors.workloads.onnx_graph": "executors.workloads.nn.onnx_graph",
    "executors.workloads.optimizer": "executors.workloads.nn.optimizer",
    "executors.workloads.window": "executors.workloads.nn.dataset",
    # Users' copies of the Slurm provider import these two.
    "ringrift_cluster.autoscaler.sbatch_options": "ringrift_cluster.extensions.autoscaler.sbatch_options",
    "ringrift_cluster.autoscaler.slurm_reasons": "ringrift_cluster.extensions.autoscaler.slurm_reasons",
}

#: Maps each released module to the modules that now define its names. Other API modules map to `_TYPES` by name.
CURRENT_MODULES: dict[str, tuple[str, ...]] = {
    "executors.outcome": ("executors.types",),
    "executors.storage": ("executors.types",),
    "executors.trial": ("executors.types",),
    "ringrift_cluster.api.admin": (f"{_TYPES}.admin", f"{_TYPES}.voters"),
    "ringrift_cluster.api.gpus": (f"{_TYPES}.peers",),
    "ringrift_cluster.api.items": (f"{_TYPES}.work",),
    "ringrift_cluster.api.raft": (f"{_TYPES}.voters",),
    "ringrift_cluster.api.services": (f"{_TYPES}.status", f"{_TYPES}.relay"),
    "ringrift_cluster.api.ssh_results": (f"{_TYPES}.ssh_tournaments",),
    "ringrift_cluster.api.sync": (f"{_TYPES}.artifacts",),
    "ringrift_cluster.api.views": (f"{_TYPES}.base",),
    "ringrift_cluster.api.workload": (f"{_TYPES}.trials",),
    "ringrift_cluster.autoscaler": (),
    "ringrift_cluster.replica": ("statemachine.replica",),
    "statemachine.alarms": ("statemachine.query_results",),
    "statemachine.commands": ("statemachine.commands.gauntlets", "statemachine.commands.work"),
    "statemachine.elo": ("statemachine.query_results",),
    "statemachine.manifest": ("statemachine.query_results",),
    "statemachine.project_versions": ("statemachine.settings.projects", "statemachine.work.project_versions"),
    "statemachine.queries": ("statemachine.query_results",),
    "statemachine.rows": ("statemachine.schema",),
    "statemachine.schema": tuple(
        f"statemachine.schema.{noun}" for noun in ("gauntlets", "jobs", "matches", "models", "peers", "work")
    ),
    "statemachine.settings.cluster": ("statemachine.settings.machines",),
    "statemachine.values": ("statemachine.types",),
    _BODIES: (),
}


def current_module_names(module: str) -> tuple[str, ...] | None:
    """Return the modules that now define a released module's names, or None if no such module was released."""
    package, _, name = module.rpartition(".")
    if module in CURRENT_MODULES or package not in ("ringrift_cluster.api", _BODIES):
        return CURRENT_MODULES.get(module)
    return (f"{_TYPES}.{name}",) if find_spec(f"{_TYPES}.{name}") else None


def build_legacy_module_getattr(module: str) -> Callable[[str], Any]:
    """Return the module-level `__getattr__` function for a released module."""
    return partial(_find_moved_name, module)


def _find_moved_name(module: str, name: str) -> Any:
    if not name.startswith("__"):
        for current_module in map(import_module, current_module_names(module) or ()):
            if hasattr(current_module, name):
                return getattr(current_module, name)
    raise AttributeError(f"module {module!r} has no attribute {name!r}")


class LegacyModuleFinder:
    """An import finder and loader for released modules that no longer exist."""

    @staticmethod
    def find_spec(name: str, path: object = None, target: object = None) -> ModuleSpec | None:
        is_released = name in MOVED or current_module_names(name) is not None
        return ModuleSpec(name, LegacyModuleFinder, is_package=name in _PACKAGES) if is_released else None  # type: ignore[arg-type]

    @staticmethod
    def create_module(spec: ModuleSpec) -> None:
        """Use Python's default module creation."""

    @staticmethod
    def exec_module(module: ModuleType) -> None:
        if module.__name__ in MOVED:
            # An import returns the entry of sys.modules, not the module that was created for it.
            sys.modules[module.__name__] = import_module(MOVED[module.__name__])
        else:
            vars(module)["__getattr__"] = build_legacy_module_getattr(module.__name__)


# Register this finder last, so that it handles only modules that no other finder can locate.
sys.meta_path.append(LegacyModuleFinder)

"""Gives a job its own layer of its Python environment, so that an installation in the job changes nothing else."""

from __future__ import annotations

import os
import sys
from pathlib import Path

from msgspec.structs import replace

from executors.jobs.environment import PYTHON_VARIABLE
from executors.packages import layers
from executors.packages.layers import JOB_LAYER
from executors.process.program_start import TORCH_PLUGIN_DIR
from executors.process.shim_client import ShimJobSpec
from executors.process.short_tmpdir import ShortTmpdir

#: The modules of built-in programs, which install nothing and whose errors name the node's interpreter.
_BUILT_IN_PREFIX = "executors."


def move_job_to_own_layer(job_dir: Path, order: ShimJobSpec) -> ShimJobSpec:
    """Create the layer, and return the order with the layer's paths. Blocking. Raises OSError."""
    python = Path(order.env.get(PYTHON_VARIABLE) or sys.executable)
    base, layer = python.parent.parent, job_dir / JOB_LAYER
    search_path = order.env.get("PATH", "").split(os.pathsep)
    is_reachable = str(python.parent) in search_path or any(str(python) in text for text in order.argv)
    if not is_reachable or not python.is_absolute() or any(text.startswith(_BUILT_IN_PREFIX) for text in order.argv):
        return order
    if not layers.is_virtual_environment(base):
        return _forbid_installations(order, base)
    if tree := _find_tree_linked_by_job(job_dir, base):
        layer = job_dir / "tree" / base.relative_to(tree)
        layer.unlink()
    layers.create_layer(base, layer, (tree, job_dir / "tree") if tree else None)
    layers.add_import_directory(layer, TORCH_PLUGIN_DIR)

    def move_paths(text: str) -> str:
        return text.replace(str(python), str(layer / "bin" / python.name))

    env = {name: move_paths(value) for name, value in order.env.items()}
    if str(python.parent) in search_path:
        # The ID of a job may contain the separator of PATH.
        alias = ShortTmpdir(str(layer)).create_link() if os.pathsep in str(layer) else ""
        search_path.insert(search_path.index(str(python.parent)), f"{alias or layer}/bin")
        env["PATH"] = os.pathsep.join(search_path)
    if env.get("VIRTUAL_ENV") == str(base):
        env["VIRTUAL_ENV"] = str(layer)
    argv, result = tuple(map(move_paths, order.argv)), tuple(map(move_paths, order.result))
    # A script can activate another environment, where only PYTHONPATH provides the plugin. The variable defeats a
    # default such as ${PYTHONPATH:-src}, so only the jobs that are equipped for distributed training get it.
    keeps_python_path = not env.get("CUDA_VISIBLE_DEVICES") and "NODE_RANK" not in env
    return replace(order, argv=argv, result=result, env=env, keeps_python_path=keeps_python_path)


def _forbid_installations(order: ShimJobSpec, prefix: Path) -> ShimJobSpec:
    """Make pip and uv refuse to install outside a virtual environment.

    The interpreter of the system or of conda gets no layer, because programs look for libraries under its prefix.
    """
    env = {"PIP_REQUIRE_VIRTUALENV": "1", **order.env}
    if env.get("CONDA_PREFIX") == str(prefix):
        env["CONDA_DEFAULT_ENV"] = "base"  # uv installs into any other active conda environment.
    return replace(order, env=env)


def _find_tree_linked_by_job(job_dir: Path, environment: Path) -> Path | None:
    """Return the tree that contains an environment, if the job's copy of that tree has a link in its place."""
    for tree in environment.parents:
        link = job_dir / "tree" / environment.relative_to(tree)
        if link.is_symlink() and link.readlink() == environment:
            return tree
    return None

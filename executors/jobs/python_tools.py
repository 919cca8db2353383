"""Makes the `uv run` and `poetry run` of a job use the job's layer of its code version's environment.

A variable that a template sets takes precedence over the ones from here.
"""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from pathlib import Path

from executors.packages.layers import JOB_LAYER
from executors.storage.file_copies import UV_ENVIRONMENT, UV_NO_SYNC

#: With these variables, Poetry uses the `.venv` of the directory in which it runs. By default, it uses the active
#: environment, or else one whose name depends on the directory's path. An empty VIRTUAL_ENV also hides conda's.
POETRY_VARIABLES = {"VIRTUAL_ENV": "", "POETRY_VIRTUALENVS_CREATE": "true", "POETRY_VIRTUALENVS_IN_PROJECT": "true"}

_POETRY_INSTALLATION = re.compile(r"\bpoetry\b[^;&|\n]* (?:install|sync)\b")
_UV_RUN = re.compile(r"\buv\b.* run\b.*")
_UV_SELECTION = re.compile(r"--(extra|group)[ =]([^\s;&|]+)|--all-(extra|group)s")
#: Matches a build that leaves the installation of the project, or of all packages, to `uv run`.
_PARTIAL_UV_BUILD = re.compile(r"--no-install-(?:project|workspace)|\A(?:uv|python3? -m) venv[^;&|\n]*\Z")


def runs_poetry(commands: Sequence[str]) -> bool:
    return any(map(_POETRY_INSTALLATION.search, commands))


def build_uncopied_tree_uv_variables(tree: Path, is_built: bool, variables: Mapping[str, str]) -> dict[str, str]:
    """Keep `uv run` from changing or creating an environment in a tree that other jobs copy."""
    if UV_ENVIRONMENT in variables or (not is_built and (tree / ".venv").exists()):
        return {}
    return {UV_ENVIRONMENT: f"{{job_dir}}/{JOB_LAYER}", UV_NO_SYNC: variables.get(UV_NO_SYNC, "1" if is_built else "0")}


def build_job_uv_variables(commands: Sequence[str], argv: Sequence[str]) -> dict[str, str]:
    """Let `uv run` install into the job's layer if it needs packages that the build has not installed."""
    script, uv_run = "\n".join(commands), _UV_RUN.search(" ".join(argv))
    if uv_run is None:
        return {}
    installed = set(_UV_SELECTION.findall(script))
    requested = set(_UV_SELECTION.findall(uv_run[0])) - installed
    lacks_selection = any(("", "", kind) not in installed for kind, _, _ in requested)
    if not ((lacks_selection and "uv sync" in script) or _PARTIAL_UV_BUILD.search(script)):
        return {}
    # The directory of a player has no layer, so uv needs a second environment there.
    return {UV_ENVIRONMENT: JOB_LAYER} if "{tree_" in uv_run[0] else {UV_NO_SYNC: "0"}

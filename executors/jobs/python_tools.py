"""Makes uv and Poetry use the Python environment of a code version, without changing it for other jobs.

A variable that the user has set, for the node or in a template, always takes precedence over the ones from here.
`executors.storage.file_copies.build_uv_variables` protects the environment that the copies of a tree link to.
"""

from __future__ import annotations

import os
import re
from collections.abc import Mapping, Sequence
from pathlib import Path

from executors.storage.file_copies import UV_ENVIRONMENT, UV_NO_SYNC, build_uv_variables

#: The environment of a job for which `uv run` must install more than the build did, relative to the job's tree.
JOB_ENVIRONMENT = ".venv-job"

_POETRY_INSTALLATION = re.compile(r"\bpoetry\b[^;&|\n]* (?:install|sync)\b")
_PIP_PROJECT_INSTALLATION = re.compile(r"""(?<![/\w])pip3? +install\b[^;&|\n]* ['"]?\.(?![\w./])""")
#: Matches an installation with pip into the build's environment, unlike one of uv itself into the node's.
_PIP_INTO_ENVIRONMENT = re.compile(r"(?s)(?:uv |bin/|bin/python3? -m |activate\b.*)pip3? +install\b")
_UV_RUN = re.compile(r"\buv\b.* run\b.*")
_UV_SELECTION = re.compile(r"--(extra|group)[ =]([^\s;&|]+)|--all-(extra|group)s")
#: Matches a build that leaves the installation of the project, or of all packages, to `uv run`.
_PARTIAL_UV_BUILD = re.compile(r"--no-install-(?:project|workspace)|\A(?:uv|python3? -m) venv[^;&|\n]*\Z")


def runs_poetry(commands: Sequence[str]) -> bool:
    return any(map(_POETRY_INSTALLATION.search, commands))


def installs_project_with_pip(commands: Sequence[str]) -> bool:
    return any(map(_PIP_PROJECT_INSTALLATION.search, commands))


def build_installer_environment(python: str, commands: Sequence[str], environ: Mapping[str, str]) -> dict[str, str]:
    """Return the variables for a build that creates the interpreter `python`, which may be empty."""
    if _creates_poetry_environment(commands, environ):
        return {**environ, **build_poetry_variables(environ)}
    # `uv pip install` would prefer the environment that was active when the node started to the one of the build.
    return {name: value for name, value in environ.items() if not (python and name == "VIRTUAL_ENV")}


def build_poetry_variables(environ: Mapping[str, str]) -> dict[str, str]:
    """Return the variables with which Poetry uses the `.venv` of the directory in which it runs.

    By default, Poetry uses the active environment, which all code versions would share, or else an environment whose
    name depends on the directory's path, which differs for each job. An empty VIRTUAL_ENV also hides conda's.
    """
    in_project = "POETRY_VIRTUALENVS_IN_PROJECT"
    return {"VIRTUAL_ENV": "", in_project: environ.get(in_project, "true")}


def _creates_poetry_environment(commands: Sequence[str], environ: Mapping[str, str]) -> bool:
    # Container images often tell Poetry to install into their only environment.
    setting = re.search(r"(?i)virtualenvs.create[ =]+(\w+)", "\n".join(commands))
    create = setting[1] if setting else environ.get("POETRY_VIRTUALENVS_CREATE", "true")
    return runs_poetry(commands) and create.lower() in ("true", "1")


def find_poetry_python(commands: Sequence[str], tree: Path) -> str:
    """Return the relative path of the interpreter that Poetry has installed into, or an empty string.

    A code version cannot declare this path, because Poetry's configuration on each machine decides whether it exists.
    """
    if not runs_poetry(commands):
        return ""
    paths = (path for pattern in (".venv/bin/python", "*/.venv/bin/python") for path in sorted(tree.glob(pattern)))
    return next((str(path.relative_to(tree)) for path in paths), "")


def build_uncopied_tree_uv_variables(tree: Path, is_built: bool, variables: Mapping[str, str]) -> dict[str, str]:
    """Keep `uv run` from changing or creating an environment in a tree that other jobs copy."""
    user_variables = {**os.environ, **variables}
    name = user_variables.get(UV_ENVIRONMENT)
    if name == JOB_ENVIRONMENT or not (name or is_built or (tree / ".venv").exists()):
        return {UV_ENVIRONMENT: f"{{job_dir}}/{JOB_ENVIRONMENT}"}
    return build_uv_variables(tree, user_variables, os.path.isdir) if is_built else {}


def build_job_uv_variables(
    commands: Sequence[str], argv: Sequence[str], variables: Mapping[str, str]
) -> dict[str, str]:
    """Give a job its own environment if its `uv run` needs packages that the build has not installed."""
    script, uv_run = "\n".join(commands), _UV_RUN.search(" ".join(argv))
    is_chosen_by_user = not {UV_ENVIRONMENT, UV_NO_SYNC}.isdisjoint([*os.environ, *variables])
    # A new environment would stay empty without a sync, and would lack the packages that pip has installed.
    if uv_run is None or is_chosen_by_user or "--no-sync" in uv_run[0] or _PIP_INTO_ENVIRONMENT.search(script):
        return {}
    installed = set(_UV_SELECTION.findall(script))
    requested = set(_UV_SELECTION.findall(uv_run[0])) - installed
    lacks_selection = any(("", "", kind) not in installed for kind, _, _ in requested)
    is_incomplete = (lacks_selection and "uv sync" in script) or _PARTIAL_UV_BUILD.search(script)
    return {UV_ENVIRONMENT: JOB_ENVIRONMENT} if is_incomplete else {}

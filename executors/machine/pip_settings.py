"""Separates the settings that tell an installer where to find packages from those that redirect an installation.

This module uses only the standard library, because it also runs before any package is installed.
"""

from __future__ import annotations

import ast
import os
import re
from collections.abc import Callable, Mapping

#: Settings that an image makes for its own Python environment. All other settings stay in effect, such as indexes,
#: proxies, certificates and directories of wheels.
REDIRECTING_VARIABLES = frozenset(
    # These settings select the destination.
    {"PIP_PREFIX", "PIP_PYTHON", "PIP_ROOT", "PIP_TARGET", "PIP_USER", "POETRY_VIRTUALENVS_CREATE"}
    | {"UV_PROJECT", "UV_PROJECT_ENVIRONMENT", "UV_PYTHON", "UV_SYSTEM_PYTHON", "UV_WORKING_DIR"}
    # These settings conflict with the requested versions.
    | {"PIP_BUILD_CONSTRAINT", "PIP_CONSTRAINT", "PIP_EDITABLE", "PIP_GROUP", "PIP_REQUIRE_HASHES", "PIP_REQUIREMENT"}
    | {"PIP_ABI", "PIP_IMPLEMENTATION", "PIP_PLATFORM", "PIP_PRE", "PIP_PYTHON_VERSION"}
    | {"UV_BUILD_CONSTRAINT", "UV_CONSTRAINT", "UV_EXCLUDE", "UV_OVERRIDE", "UV_REQUIRE_HASHES"}
    # These settings omit packages, or replace the selected torch build.
    | {"PIP_DRY_RUN", "PIP_NO_DEPENDENCIES", "PIP_NO_DEPS"}
    | {"PIP_FORCE_REINSTALL", "PIP_IGNORE_INSTALLED", "PIP_UPGRADE"}
)
#: These variables make the packages of another environment look installed, or make it look active.
_FOREIGN_ENVIRONMENT_VARIABLE = re.compile(r"CONDA_(?:DEFAULT_ENV|PREFIX.*|SHLVL)|PYTHONHOME|PYTHONPATH|VIRTUAL_ENV")


def remove_foreign_settings(variables: Mapping[str, str]) -> dict[str, str]:
    """Return the variables without those that refer to another environment than the one being installed."""
    return {
        name: value
        for name, value in variables.items()
        if name.upper() not in REDIRECTING_VARIABLES and not _FOREIGN_ENVIRONMENT_VARIABLE.fullmatch(name)
    }


def build_pip_variables(python: str, variables: Mapping[str, str], run_command: Callable[..., str]) -> dict[str, str]:
    """Return `variables` and the configuration of the interpreter's pip, without the foreign settings.

    pip cannot unset an option of a configuration file, so the other options become variables that replace the files.
    `run_command(*argv, env=...)` returns the output of a command.
    """
    # In a configuration file, these options would hide all or part of the listing.
    overrides = dict.fromkeys(("PIP_GLOBAL", "PIP_QUIET", "PIP_SITE", "PIP_USER"), "0")
    listing = run_command(python, "-m", "pip", "config", "list", env=remove_foreign_settings(variables) | overrides)
    settings = {}
    for section in ("global", "install"):
        for option, literal in re.findall(rf"(?m)^{section}\.([\w-]+)=(.+)$", listing):
            if value := ast.literal_eval(literal):
                settings[f"PIP_{option.upper().replace('-', '_')}"] = value
    # pip treats an empty variable as unset.
    settings |= {name: value for name, value in variables.items() if value or name not in settings}
    return remove_foreign_settings(settings) | {"PIP_CONFIG_FILE": os.devnull}

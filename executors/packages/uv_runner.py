"""Runs uv with this machine's index settings, and with a cache that a power cut cannot spoil. The functions block."""

from __future__ import annotations

import contextlib
import copy
import os
import subprocess
import sys
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any

import uv

from executors.machine import pip_settings
from executors.storage.file_copies import remove_tree
from executors.storage.publishing import publish_directory, withdraw_marker, write_marker

#: uv does not read pip's configuration, so each of these settings is given to uv unless uv has its own.
_UV_VARIABLE_BY_PIP_VARIABLE = {
    "PIP_INDEX_URL": "UV_INDEX_URL",
    "PIP_EXTRA_INDEX_URL": "UV_EXTRA_INDEX_URL",
    "PIP_TRUSTED_HOST": "UV_INSECURE_HOST",
}
#: For these settings, pip prefers its own value to the general variable.
_GENERAL_VARIABLES_BY_PIP_VARIABLE = {
    "PIP_CERT": ("SSL_CERT_FILE",),
    "PIP_CLIENT_CERT": ("SSL_CLIENT_CERT",),
    "PIP_PROXY": ("HTTP_PROXY", "HTTPS_PROXY"),
}
_TRUE_WORDS = ("1", "true", "yes", "on", "y", "t")
_MAX_ERROR_CHARS = 700
_UNSYNCED_SUFFIX = ".unsynced"


class PackageError(OSError):
    """Packages could not be resolved or installed. The message gives the cause."""


def _run_command(*argv: str, env: Mapping[str, str], cwd: Path | str = "/", stdin: str = "") -> str:
    """Return a command's output. Raises PackageError and OSError."""
    result = subprocess.run(
        argv, env=env, cwd=cwd, input=stdin, capture_output=True, encoding="utf-8", errors="replace", check=False
    )
    if result.returncode:
        # A line of carets points into the line above it, and means nothing once the lines are joined.
        cause = (
            " ".join(word for word in result.stderr.split() if word.strip("^")).removeprefix("error: ")
            or f"exit code {result.returncode}"
        )
        if len(cause) > _MAX_ERROR_CHARS:  # The start names the package, and the end gives the reason.
            cause = f"{cause[: _MAX_ERROR_CHARS // 2]} ... {cause[-_MAX_ERROR_CHARS // 2 :]}"
        raise PackageError(cause)
    return result.stdout


def read_installer_variables(variables: Mapping[str, str]) -> dict[str, str]:
    """Return the variables for any installer: with pip's configuration, but nothing that redirects the installation."""
    return pip_settings.build_pip_variables(sys.executable, variables, _run_command)


def _convert_pip_settings(variables: Mapping[str, str], own_options: Sequence[str]) -> dict[str, str]:
    """Return the variables that give pip's index settings to uv."""
    settings = {
        uv_name: " ".join(variables[pip_name].split())
        for pip_name, uv_name in _UV_VARIABLE_BY_PIP_VARIABLE.items()
        if variables.get(pip_name)
    }
    # pip skips a missing directory, but uv would fail.
    locations = (os.path.expanduser(word) for word in variables.get("PIP_FIND_LINKS", "").split())  # noqa: PTH111
    if links := [location for location in locations if "://" in location or Path(location).exists()]:
        settings["UV_FIND_LINKS"] = ",".join(links)
    # Like pip, consult further indexes. Unlike pip, prefer a private index to a higher version on the public one.
    settings = {"UV_INDEX_STRATEGY": "unsafe-first-match", **settings, **variables}
    for pip_name, names in _GENERAL_VARIABLES_BY_PIP_VARIABLE.items():
        settings |= dict.fromkeys(names, variables[pip_name]) if variables.get(pip_name) else {}
    if "--pre" in own_options:
        settings["UV_PRERELEASE"] = "allow"
    if hosts := [option.split()[-1] for option in own_options if option.startswith("--trusted-host ")]:
        settings["UV_INSECURE_HOST"] = " ".join([*hosts, *settings.get("UV_INSECURE_HOST", "").split()])
    return settings


class UvRunner:
    """Runs uv in one directory. Create it with `use_cache`."""

    def __init__(self, cache: Path, cwd: Path, variables: Mapping[str, str], own_options: Sequence[str]) -> None:
        installer_variables = read_installer_variables(variables)
        self._cwd = cwd
        self._variables = _convert_pip_settings(installer_variables, own_options) | {
            "UV_CACHE_DIR": str(cache),
            "UV_LINK_MODE": "hardlink",
            "UV_NO_CACHE": "0",
            "NO_COLOR": "1",
            # uv takes the first suitable Python, which should be that of this process.
            "PATH": f"{Path(sys.executable).parent}{os.pathsep}{variables.get('PATH', os.defpath)}",
        }
        self._machine_variables, self._index_strategy = dict(self._variables), variables.get("UV_INDEX_STRATEGY")
        self.yield_to_project(dict.fromkeys(x.split()[0].removeprefix("--") for x in own_options))
        has_no_index = installer_variables.get("PIP_NO_INDEX", "").lower() in _TRUE_WORDS
        self._index_options = ("--no-index",) if has_no_index else ()
        #: Whether uv may use only its cache and local files.
        self.is_offline = variables.get("UV_OFFLINE", "").lower() in _TRUE_WORDS
        self.can_use_indexes = not (self.is_offline or has_no_index or "--no-index" in own_options)

    def yield_to_project(self, settings: Mapping[str, Any]) -> None:
        """Remove the variables that would override a project's settings, which have the format of uv.toml."""
        indexes = settings.get("index", ())
        if "index-url" in settings or any(index.get("default") for index in indexes):
            self._variables.pop("UV_INDEX_URL", None)
            self._variables.pop("UV_DEFAULT_INDEX", None)
        # By default, uv never replaces a package of the project's index. An extra index of pip may lack versions.
        if "index-strategy" in settings or (indexes and "UV_EXTRA_INDEX_URL" not in self._variables):
            self._variables["UV_INDEX_STRATEGY"] = self._index_strategy or settings.get("index-strategy", "first-index")

    def leave_project(self) -> UvRunner:
        """Return a runner that has the machine's indexes, and none of the project's indexes and overrides."""
        runner = copy.copy(self)
        runner._cwd, runner._variables = Path("/"), self._machine_variables
        return runner

    def run(self, *arguments: str, stdin: str = "") -> str:
        """Return the output of a uv command. Raises PackageError and OSError."""
        options = self._index_options if arguments[0] == "pip" else ()
        return self.run_program(uv.find_uv_bin(), "--quiet", *arguments, *options, stdin=stdin)

    def run_program(self, *argv: str, stdin: str = "") -> str:
        return _run_command(*argv, env=self._variables, cwd=self._cwd, stdin=stdin)


def is_cache_suspect(cache: Path) -> bool:
    """Return whether the last use of a cache was interrupted."""
    return cache.with_suffix(_UNSYNCED_SUFFIX).exists()


@contextlib.contextmanager
def use_cache(cache: Path, cwd: Path, variables: Mapping[str, str], own_options: Sequence[str]) -> Iterator[UvRunner]:
    """Yield a runner that writes to a cache, and make the cache durable afterwards. The caller holds the store's lock.

    uv does not sync its files. After a power cut, it would take empty files for complete packages.
    """
    marker = cache.with_suffix(_UNSYNCED_SUFFIX)
    if is_cache_suspect(cache):
        remove_tree(cache)
    cache.mkdir(parents=True, exist_ok=True)
    runner = UvRunner(cache, cwd, variables, own_options)
    write_marker(marker, b"")
    try:
        yield runner
    finally:
        publish_directory(cache)
        withdraw_marker(marker)

"""Installs the packages of a lock. The functions block, and raise PackageError and OSError."""

from __future__ import annotations

import copy
import os
import re
import tempfile
from collections.abc import Sequence
from pathlib import Path

import tomli_w
from packaging.markers import Marker

from executors.packages import lock_file
from executors.packages.lock_file import Package, Resolution
from executors.packages.requirements_file import RequirementsFile
from executors.packages.uv_runner import PackageError, UvRunner


def select_packages(resolution: Resolution, python: str, **variables: str) -> list[Package]:
    """Return the packages for a full Python version on this machine. `variables` describe another machine."""
    groups = frozenset(resolution.get("default-groups", ()))
    versions = {"python_version": python.rpartition(".")[0], "python_full_version": python}

    def is_true(marker: str) -> bool:
        return Marker(marker).evaluate({**versions, **variables, "dependency_groups": groups}, "lock_file")

    if (environments := resolution.get("environments")) and not variables and not any(map(is_true, environments)):
        raise PackageError(f"the packages are locked only for {' or '.join(environments)}; lock them for this machine")
    return [package for package in resolution["packages"] if "marker" not in package or is_true(package["marker"])]


def install_packages(
    runner: UvRunner, environment: Path, packages: Sequence[Package], tree: Path, source: RequirementsFile
) -> None:
    """Install exactly these packages. `source` is the project's requirements file, which may be empty."""
    arguments = ("pip", "install", "--python", f"{environment}/bin/python", "--no-deps")
    # The options supply the tools that build source packages. Other users can read a login in a command line.
    options = [word for line in source.options if "@" not in line for word in os.path.expandvars(line).split(" ", 1)]

    def install_from_indexes(group: Sequence[Package]) -> None:
        if group:
            lines = "\n".join([*(line for line in source.options if "-binary " in line), *map(_format_pin, group)])
            runner.leave_project().run(*arguments, "-r", "-", stdin=lines)

    def install_from_locations(group: Sequence[Package]) -> None:
        located = [_locate_package(package, tree, source) for package in group]
        with tempfile.NamedTemporaryFile(prefix="pylock.", suffix=".toml") as file:
            tomli_w.dump({"lock-version": "1.0", "created-by": "uv", "packages": located}, file)
            file.flush()
            runner.run(*arguments, "--preview-features", "pylock", "-r", file.name, *options)

    install_from_indexes([package for package in packages if package.get("tool") == lock_file.ANY_INDEX])
    if others := [package for package in packages if package.get("tool") != lock_file.ANY_INDEX]:
        try:
            install_from_locations(others)
        except PackageError as error:
            # The machine may reach only a mirror. The hashes prove that it has the same files.
            mirrored = [p for p in others if lock_file.is_from_index(p) and "--hash" in _format_pin(p)]
            try:
                install_from_indexes([package for package in mirrored if not _is_in_project(package)])
            except PackageError:
                raise error from None
            install_from_locations([p for p in others if p not in mirrored or _is_in_project(p)])


def _is_in_project(package: Package) -> bool:
    return all("path" in file for file in lock_file.list_files(package))


def _format_pin(package: Package) -> str:
    hashes = (item for file in lock_file.list_files(package) for item in file.get("hashes", {}).items())
    return f"{package['name']}==={package['version']}" + "".join(f" --hash={kind}:{value}" for kind, value in hashes)


def _locate_package(package: Package, tree: Path, source: RequirementsFile) -> Package:
    """Return a selected package with absolute paths, and the logins that the requirements file has for its URLs."""
    result = copy.deepcopy({key: value for key, value in package.items() if key != "marker"})
    logins = re.findall(r"(https?://)([^/\s]+@)([^/\s]+)", os.path.expandvars(" ".join(source.lines)))
    for file in lock_file.list_files(result):
        if "path" in file:
            file["path"] = str(tree.absolute() / file["path"])
        for scheme, login, host in logins if "url" in file else ():
            file["url"] = file["url"].replace(f"{scheme}{host}/", f"{scheme}{login}{host}/", 1)
    return result

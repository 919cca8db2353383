"""Chooses the Python version of a project's packages. The functions raise BadProject and PackageError."""

from __future__ import annotations

import re
from collections.abc import Callable, Sequence
from pathlib import Path
from urllib.parse import unquote, urlsplit

from packaging.specifiers import SpecifierSet
from packaging.tags import Tag, compatible_tags, cpython_tags
from packaging.utils import parse_wheel_filename

from executors.packages import installation
from executors.packages.lock_file import Package, Resolution
from executors.packages.uv_runner import PackageError
from executors.text import files as text_files
from ringrift_cluster.projects.manifest import BadProject

#: Newest first. The code that jobs load into a project's interpreter, including pip, must run on each.
MINOR_VERSIONS = (15, 14, 13, 12, 11, 10)
VERSION_FILE = ".python-version"


def list_allowed_versions(version_files: Sequence[Path], specifiers: Sequence[str]) -> list[str]:
    """Return the first accepted release of each minor version that the project accepts, newest first."""
    text = "".join(text_files.read(file) for file in version_files[:1])
    # The file often names a patch release or an environment of pyenv, which the nodes lack.
    chosen = re.findall(r"(?m)^(?:c?python[@-]?)?([23]\.\d+)", text)[:1]
    accepted = SpecifierSet(",".join([*specifiers, *(f"=={version}.*" for version in chosen)]))
    releases = (accepted.filter(f"3.{minor}.{patch}" for patch in range(40)) for minor in MINOR_VERSIONS)
    if versions := [version for patches in releases if (version := next(iter(patches), None))]:
        return versions
    raise BadProject(
        f"the project requires Python {accepted}, but `packages` needs a version from 3.{MINOR_VERSIONS[-1]} to "
        f"3.{MINOR_VERSIONS[0]}; change {VERSION_FILE} or `requires-python`, or create the environment with `run`"
    )


def choose_version(versions: Sequence[str], resolve: Callable[[str], Resolution]) -> tuple[str, Resolution]:
    """Return the first version for which the fewest packages lack a wheel, and its resolution."""
    results, errors = [], []
    for version in versions:
        try:
            resolution = resolve(version)
        except PackageError as error:
            errors.append(PackageError(f"with Python {version.rpartition('.')[0]}: {error}"))
            continue
        results.append((count := len(list_packages_without_wheel(resolution, version)), version, resolution))
        if count == 0:
            break
    if not results:
        raise errors[0]
    return min(results, key=lambda result: result[0])[1:]


def remove_unusable_wheels(resolution: Resolution, version: str) -> Resolution:
    """Keep the wheels for a Python version on Linux and macOS. Reading all others would delay each edit."""
    python = (3, int(version.split(".")[1]))
    tags = (*cpython_tags(python, [f"cp3{python[1]}"], ["any"]), *compatible_tags(python, None, ["any"]))
    interfaces = {(tag.interpreter, tag.abi) for tag in tags}

    def is_usable(wheel: dict[str, str]) -> bool:
        return any((tag.interpreter, tag.abi) in interfaces for tag in _list_tags(wheel, "linux|macosx|^any$"))

    packages = resolution["packages"]
    packages = [p | {"wheels": [*filter(is_usable, p["wheels"])]} if "wheels" in p else p for p in packages]
    return resolution | {"packages": packages}


def list_packages_without_wheel(resolution: Resolution, version: str) -> list[Package]:
    """Return the packages of an index that have no wheel for Linux and a full Python version."""
    resolution = remove_unusable_wheels(resolution, version)
    packages = installation.select_packages(resolution, version, sys_platform="linux", platform_system="Linux")
    packages = [package for package in packages if not {"archive", "directory", "vcs"} & package.keys()]
    return [p for p in packages if not any(_list_tags(wheel, "linux|^any$") for wheel in p.get("wheels", ()))]


def _list_tags(wheel: dict[str, str], platforms: str) -> list[Tag]:
    name = wheel.get("name") or unquote(urlsplit(wheel.get("url") or wheel["path"]).path).rpartition("/")[2]
    return [tag for tag in parse_wheel_filename(name)[3] if re.search(platforms, tag.platform)]

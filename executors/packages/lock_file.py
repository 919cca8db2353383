"""The files `pylock.ringrift*.toml` in a code version: the exact packages that `[build] packages` has resolved to.

Each file has the format of PEP 751. Its paths are relative to the project directory.
"""

from __future__ import annotations

import re
import tomllib
from collections.abc import Mapping
from pathlib import Path
from typing import Any, NamedTuple

import tomli_w

#: The content of a pylock.toml, and one of its `packages`.
type Resolution = dict[str, Any]
type Package = dict[str, Any]

#: Matches the files of a lock, and captures the name of a resolution. Release 0.9.0 wrote `ringrift.lock`.
FILE_NAME = re.compile(r"pylock\.ringrift(?:-([\w-]+))?\.toml|ringrift\.lock")
#: The packages whose builds for different CUDA versions must match each other.
TORCH_PACKAGES = ("torch", "torchaudio", "torchvision")
#: The table `tool` of a package that the project leaves to each machine's own indexes.
ANY_INDEX = {"ringrift": {"any-index": True}}


class PackageLock(NamedTuple):
    #: The path of the file that was resolved, relative to the project directory.
    source: str
    #: The digest of that file and of the files that it includes.
    inputs: str
    #: The Python versions for which it was resolved, such as `>=3.12.0,<3.13`.
    python: str
    #: The resolutions by name. The default has an empty name. The others have an older torch, as in `torch214`.
    resolutions: dict[str, Resolution]
    #: Instead of resolutions, a lock of release 0.9.0 has requirement lines and the names of the project's packages.
    lines: tuple[str, ...] = ()
    own_packages: tuple[str, ...] = ()


def find_working_dir(tree: Path, source: str) -> Path:
    """Return the directory to which the paths in a file refer. pip reads a requirements file in the project's root."""
    return (tree / source).parent if is_toml_source(source) else tree


def is_toml_source(source: str) -> bool:
    return source.endswith(".toml") or Path(source).name in ("uv.lock", "poetry.lock")


def list_files(package: Package) -> list[dict[str, Any]]:
    """Return the tables that locate a package, each with a `url` or a `path`."""
    others = (package[key] for key in ("sdist", "archive", "directory", "vcs") if key in package)
    return [*package.get("wheels", ()), *others]


def is_from_index(package: Package) -> bool:
    return "version" in package and ("wheels" in package or "sdist" in package)


def list_torch_versions(lock: PackageLock) -> set[str]:
    packages = (package for resolution in lock.resolutions.values() for package in resolution["packages"])
    return {package["version"] for package in packages if package["name"] == "torch" and is_from_index(package)}


def format_lock(lock: PackageLock) -> dict[str, bytes]:
    tool = {"tool": {"ringrift": {"source": lock.source, "inputs": lock.inputs, "python": lock.python}}}
    return {
        f"pylock.ringrift{name and '-'}{name}.toml": tomli_w.dumps(resolution | tool).encode()
        for name, resolution in lock.resolutions.items()
    }


def parse_lock(files: Mapping[str, bytes]) -> PackageLock:
    """Return the lock in the files whose names match FILE_NAME."""
    if "pylock.ringrift.toml" not in files:
        lines = files["ringrift.lock"].decode().splitlines()
        source, inputs, python, own_packages = (line.partition(": ")[2] for line in lines[:4])
        return PackageLock(source, inputs, python, {}, tuple(lines[4:]), tuple(own_packages.split()))
    matches = (match for name in sorted(files) if name.endswith(".toml") and (match := FILE_NAME.fullmatch(name)))
    resolutions = {match[1] or "": tomllib.loads(files[match[0]].decode()) for match in matches}
    headers = [resolution.pop("tool")["ringrift"] for resolution in resolutions.values()]
    return PackageLock(**headers[0], resolutions=resolutions)


def read_lock(tree: Path) -> PackageLock:
    return parse_lock({path.name: path.read_bytes() for path in tree.iterdir() if FILE_NAME.fullmatch(path.name)})

"""The file `ringrift.lock` in a code version: the exact packages that `[build] packages` has resolved to.

The file has the format of requirements.txt. Its first lines are comments of the form `# KEY: VALUE`.
"""

from __future__ import annotations

import re
from pathlib import Path
from typing import NamedTuple

FILE = "ringrift.lock"
#: The packages whose builds for different CUDA versions must match each other.
TORCH_PACKAGES = ("torch", "torchaudio", "torchvision")
_ARCHIVE_SUFFIXES = (".whl", ".zip", ".tar.gz", ".tgz", ".tar.bz2")
#: Matches a requirement of a file or directory of the project, and captures the path.
_LOCAL_REQUIREMENT = re.compile(r"(?:-e +|[\w.\[\],-]+ @ +)?(\.(?:/[^;\[]*?)?)(?:\[[^\]]*\])?(?: +;.*| +--hash.*)?")


class PackageLock(NamedTuple):
    #: The path of the file that was resolved, relative to the project directory.
    source: str
    #: The digest of that file and of the files that it includes.
    inputs: str
    #: The Python versions that the project accepts, such as `>=3.12`. Empty for any version.
    python: str
    #: The index options and the requirements. Paths are relative to `find_working_dir(source)`.
    lines: tuple[str, ...]
    #: The names of the packages in `source_lines`. A package of an index must never take their place.
    own_packages: tuple[str, ...] = ()

    @property
    def shared_lines(self) -> list[str]:
        """The lines that all code versions with this lock can share."""
        return [line for line in self.lines if not is_source_directory(line)]

    @property
    def source_lines(self) -> list[str]:
        """The requirements of the project's own directories, whose code differs between versions."""
        return [line for line in self.lines if is_source_directory(line)]

    @property
    def option_lines(self) -> list[str]:
        return [line for line in self.lines if line.startswith("--")]


def find_working_dir(tree: Path, source: str) -> Path:
    """Return the directory to which the paths in a file refer. pip reads a requirements file in the project's root."""
    return (tree / source).parent if is_toml_source(source) else tree


def is_toml_source(source: str) -> bool:
    return source.endswith(".toml") or Path(source).name in ("uv.lock", "poetry.lock")


def find_local_path(line: str) -> str:
    """Return the relative path that a requirement names, or an empty string."""
    match = _LOCAL_REQUIREMENT.fullmatch(line)
    return match[1] if match else ""


def is_archive(path: str) -> bool:
    return path.endswith(_ARCHIVE_SUFFIXES)


def is_source_directory(line: str) -> bool:
    path = find_local_path(line)
    return bool(path) and not is_archive(path)


def format_lock(lock: PackageLock) -> str:
    header = (f"# source: {lock.source}", f"# inputs: {lock.inputs}", f"# python: {lock.python}")
    return "".join(f"{line}\n" for line in (*header, f"# own: {' '.join(lock.own_packages)}", *lock.lines))


def parse_lock(text: str) -> PackageLock:
    lines = text.splitlines()
    source, inputs, python, own_packages = (line.partition(": ")[2] for line in lines[:4])
    return PackageLock(source, inputs, python, tuple(lines[4:]), tuple(own_packages.split()))

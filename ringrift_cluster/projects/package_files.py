"""Reads the file that `[build] packages` names, and the files that it includes. The functions raise BadProject."""

from __future__ import annotations

import os
import re
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

from executors.text import files as text_files
from executors.text.files import InvalidTextError
from ringrift_cluster.projects.manifest import BadProject

_OPTION = re.compile(r"(--[\w-]+|-\w)[ =]*(.*)")
_LONG_OPTIONS = {"-r": "--requirement", "-c": "--constraint", "-i": "--index-url", "-f": "--find-links"}
_INDEX_OPTIONS = (
    *("--index-url", "--extra-index-url", "--find-links", "--no-index", "--trusted-host"),
    *("--no-binary", "--only-binary", "--pre"),
)


@dataclass
class RequirementsFile:
    """A requirements file together with the files that it includes."""

    paths: list[Path] = field(default_factory=list)
    #: The options that say where packages come from. Directories inside the project are relative to its root.
    options: list[str] = field(default_factory=list)
    requirements: list[str] = field(default_factory=list)


def read_text(path: Path) -> str:
    try:
        return text_files.read(path)
    except (InvalidTextError, OSError) as error:
        raise BadProject(f"cannot read the packages of [build]: {error}") from error


def read_toml(path: Path) -> dict[str, Any]:
    try:
        return text_files.parse_toml(read_text(path))
    except ValueError as error:
        raise BadProject(f"cannot read the packages of [build]: {path}: {error}") from error


def split_requirement_lines(text: str) -> list[str]:
    """Return the lines of a requirements file, without comments and continuations."""
    text = re.sub(r"(?m)(?:^|\s)#.*", "", text.replace("\r\n", "\n"))
    return [" ".join(line.split()) for line in text.replace("\\\n", " ").splitlines() if line.strip()]


def read_requirements_file(path: Path, root: Path) -> RequirementsFile:
    """Read what uv's resolution omits or does not report. uv itself checks the syntax."""
    result = RequirementsFile()

    def read_file(file: Path, *, has_constraints: bool) -> None:
        if file in result.paths:
            return
        result.paths.append(file)
        for line in split_requirement_lines(read_text(file)):
            match = _OPTION.fullmatch(line)
            name, value = (_LONG_OPTIONS.get(match[1], match[1]), match[2].strip("'\"")) if match else ("", "")
            local_path = Path(os.path.normpath(file.parent / value))
            if name in ("--requirement", "--constraint") and "://" not in value:
                read_file(local_path, has_constraints=has_constraints or name == "--constraint")
            elif name == "--find-links" and local_path.exists() and not Path(value).is_absolute():
                result.options.append(f"{name} {format_relative_path(local_path, root)}")
            elif name in _INDEX_OPTIONS:
                result.options.append(f"{name} {value}".strip())
            elif not name and not has_constraints:
                result.requirements.append(line)

    read_file(path, has_constraints=False)
    return result


def format_relative_path(path: Path | str, directory: Path) -> str:
    relative_path = os.path.relpath(path, directory)
    return relative_path if relative_path == "." else f"./{relative_path}"


def list_index_options(pyproject: Mapping[str, Any]) -> list[str]:
    """Return the options for the indexes that a pyproject.toml declares for uv or Poetry."""
    tools = pyproject.get("tool", {})
    indexes = [*tools.get("uv", {}).get("index", ()), *tools.get("poetry", {}).get("source", ())]
    return [
        f"--{'find-links' if index.get('format') == 'flat' else 'extra-index-url'} {index['url']}"
        for index in indexes
        if "url" in index and not index.get("default")  # uv reads its default index from the file.
    ]


def has_static_requirements(directory: Path) -> bool:
    """Return whether a source directory lists its requirements in pyproject.toml, and not in files that code reads."""
    file = directory / "pyproject.toml"
    project = read_toml(file).get("project") if file.is_file() else None
    return project is not None and {"dependencies", "optional-dependencies"}.isdisjoint(project.get("dynamic", ()))


def require_current_lock_file(file: Path, pyproject: Mapping[str, Any]) -> None:
    """Refuse a uv.lock or poetry.lock that lacks a dependency. uv's own check would reject another machine's mirror."""
    packages = read_toml(file).get("package", ())
    for requirement in map(Requirement, pyproject.get("project", {}).get("dependencies", ())):
        name = canonicalize_name(requirement.name)
        versions = [package.get("version") for package in packages if canonicalize_name(package["name"]) == name]
        is_locked = any(not version or requirement.specifier.contains(version, True) for version in versions)
        if not is_locked and (requirement.marker is None or requirement.marker.evaluate()):
            raise BadProject(f"{file.name} lacks {requirement} of pyproject.toml; run `{file.stem} lock`")


def iter_pylock_requirements(lock: Mapping[str, Any]) -> Iterator[str]:
    """Yield the requirements of a pylock.toml (PEP 751). Raises KeyError and TypeError for a malformed file."""
    for package in lock["packages"]:
        name, marker = package["name"], f" ; {package['marker']}" if "marker" in package else ""
        if directory := package.get("directory"):
            yield f"{'-e ' if directory.get('editable') else ''}./{directory['path']}{marker}"
        elif vcs := package.get("vcs"):
            yield f"{name} @ {_format_git_url(vcs['url'], vcs['commit-id'], vcs)}{marker}"
        elif archive := package.get("archive"):
            yield f"{name} @ {archive.get('url') or './' + archive['path']}{marker}"
        else:
            files = [*package.get("wheels", ()), package.get("sdist", {})]
            hashes = [f"{kind}:{value}" for file in files for kind, value in file.get("hashes", {}).items()]
            yield f"{name}=={package['version']}{marker}{_format_hashes(hashes)}"


def iter_poetry_requirements(lock: Mapping[str, Any]) -> Iterator[str]:
    """Yield the main group's requirements of a poetry.lock. Raises KeyError and TypeError for a malformed file."""
    for package in lock["package"]:
        if "groups" not in package:
            raise BadProject("poetry.lock has no groups and markers; run `poetry lock` with Poetry 2 or later")
        if "main" not in package["groups"] or package.get("optional"):
            continue
        markers, source, name = package.get("markers", ""), package.get("source", {}), package["name"]
        condition = markers.get("main", "") if isinstance(markers, dict) else markers
        marker = f" ; {condition}" if condition else ""
        match source.get("type"):
            case "directory" | "file":
                yield f"{'-e ' if package.get('develop') else ''}./{source['url']}{marker}"
            case "git":
                yield f"{name} @ {_format_git_url(source['url'], source['resolved_reference'], source)}{marker}"
            case "url":
                yield f"{name} @ {source['url']}{marker}"
            case _:
                hashes = [file["hash"] for file in package.get("files", ())]
                yield f"{name}=={package['version']}{marker}{_format_hashes(hashes)}"


def _format_git_url(url: str, commit: str, source: Mapping[str, str]) -> str:
    subdirectory = f"#subdirectory={source['subdirectory']}" if source.get("subdirectory") else ""
    return f"git+{url}@{commit}{subdirectory}"


def _format_hashes(hashes: list[str]) -> str:
    return "".join(f" --hash={value}" for value in hashes)

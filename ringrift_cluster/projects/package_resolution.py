"""Resolves `[build] packages` once, into the lock that is packed with a code version and that every node installs."""

from __future__ import annotations

import contextlib
import hashlib
import os
import re
import sys
import tarfile
import tempfile
from collections.abc import Collection, Sequence
from pathlib import Path

from executors.machine import torch_builds
from executors.packages import lock_file
from executors.packages.environment_store import STORE_DIR, EnvironmentStore
from executors.packages.lock_file import TORCH_PACKAGES, PackageLock, Resolution
from executors.packages.requirements_file import RequirementsFile, read_requirements_file
from executors.packages.uv_runner import PackageError
from executors.storage.durable_files import sha256_of
from ringrift_cluster.projects import package_python
from ringrift_cluster.projects.manifest import BadProject
from ringrift_cluster.projects.package_python import VERSION_FILE
from ringrift_cluster.projects.package_resolver import PIN, Resolver, read_toml

#: The files that declare the requirements of a source directory.
_METADATA_FILE = re.compile(r"pyproject\.toml|uv\.toml|setup\.py|setup\.cfg")
_ARCHIVE_SUFFIXES = (".whl", ".zip", ".tar.gz", ".tgz", ".tar.bz2")
_TORCH_BUILD_LABEL = re.compile(rf"^(?:{'|'.join(TORCH_PACKAGES)})(?:\[[^\]]*\])?==[^\s+;]+\+(cpu|cu\d+)(?!\S)")


def open_local_store() -> EnvironmentStore:
    """Return the store for the builds that the command line runs on this machine."""
    return EnvironmentStore(Path(os.environ.get("XDG_CACHE_HOME") or "~/.cache").expanduser() / "ringrift" / STORE_DIR)


def read_packed_lock(archive: Path) -> PackageLock | None:
    """Return the lock in a code version's archive. Raises OSError and tarfile.TarError."""
    with tarfile.open(archive, "r|gz") as tar:
        members = (member for member in tar if lock_file.FILE_NAME.fullmatch(member.name))
        files = {member.name: file.read() for member in members if (file := tar.extractfile(member))}
    return lock_file.parse_lock(files) if files else None


def lock_packages(root: Path, source: str, packed_paths: Collection[str], previous: PackageLock | None) -> PackageLock:
    """Return the lock for the file `source` of the project in `root`. Raises BadProject and OSError.

    The result is `previous` while its inputs are unchanged. Otherwise it keeps the previous versions where it can.
    """
    if not (root / source).is_file():
        raise BadProject(
            f"`packages` in [build] is {source!r}, which is not a file in {root}; name the file that lists the "
            "packages, such as requirements.txt"
        )
    try:
        is_toml = lock_file.is_toml_source(source)
        requirements = RequirementsFile([root / source], [], []) if is_toml else read_requirements_file(root / source)
        if previous and previous.source == source and _depends_only_on_known_files(root, previous):
            paths = _list_input_paths(root, previous, requirements, packed_paths)
            if paths <= set(packed_paths) and _fingerprint_files(root, source, paths) == previous.inputs:
                return previous
        paths = _list_input_paths(root, PackageLock(source, "", "", {}), requirements, packed_paths)
        _require_packed_files(root, paths, packed_paths)
        lock = _resolve_source(root, source, requirements, packed_paths, previous)
    except PackageError as error:
        raise BadProject(f"cannot resolve the packages in {source}: {error}".rstrip(".")) from error
    except (KeyError, TypeError, AttributeError, ValueError, OSError) as error:
        raise BadProject(f"cannot read the packages in {source}: {error}; correct it, or create it again") from error
    paths = _list_input_paths(root, lock, requirements, packed_paths)
    _require_packed_files(root, paths, packed_paths)
    return lock._replace(inputs=_fingerprint_files(root, source, paths))


def _list_local_paths(lock: PackageLock) -> set[str]:
    packages = (package for resolution in lock.resolutions.values() for package in resolution["packages"])
    files = (file for p in packages if p["tool"] != lock_file.ANY_INDEX for file in lock_file.list_files(p))
    return {file["path"] for file in files if "path" in file}


def _depends_only_on_known_files(root: Path, lock: PackageLock) -> bool:
    """A directory may list its requirements in files that only its build backend knows."""
    directories = [root / path for path in _list_local_paths(lock) if not path.endswith(_ARCHIVE_SUFFIXES)]
    directories += [(root / lock.source).parent] if Path(lock.source).name == "pyproject.toml" else []
    for pyproject in (read_toml(directory / "pyproject.toml") for directory in directories):
        dynamic = pyproject.get("project", {"dynamic": ["dependencies"]}).get("dynamic", ())
        if {"dependencies", "optional-dependencies"} & {*dynamic} and "poetry" not in pyproject.get("tool", ()):
            return False
    return bool(lock.resolutions)


def _find_version_files(root: Path, source: str) -> list[Path]:
    """Return the files that choose a Python, nearest first. Many projects keep such a file out of Git."""
    return [root / folder / VERSION_FILE for folder in Path(source).parents if (root / folder / VERSION_FILE).is_file()]


def _list_input_paths(
    root: Path, lock: PackageLock, requirements: RequirementsFile, packed_paths: Collection[str]
) -> set[str]:
    """Return the files that the nodes need for a lock, relative to `root`."""
    files, local_paths = set(requirements.paths), _list_local_paths(lock)
    files.update(root / path for path in local_paths if path.endswith(_ARCHIVE_SUFFIXES) or path.startswith(".."))
    for folder in (Path(line.partition(" ")[2]) for line in requirements.options if line.startswith("--find-links /")):
        files.update(
            file for file in folder.glob("*") if file.name.endswith(_ARCHIVE_SUFFIXES) and root in file.parents
        )
    paths = {os.path.relpath(file, root) for file in files}
    cwd = lock_file.find_working_dir(root, lock.source)
    for folder in {cwd, *(root / path for path in local_paths if not path.startswith(".."))}:
        metadata = {os.path.relpath(file, root) for file in folder.glob("*") if _METADATA_FILE.fullmatch(file.name)}
        is_needed = folder != cwd or lock_file.is_toml_source(lock.source)
        paths |= metadata.intersection(packed_paths) or (metadata if is_needed else set())
    return paths


def _require_packed_files(root: Path, paths: Collection[str], packed_paths: Collection[str]) -> None:
    for path in sorted(set(paths).difference(packed_paths)):
        if path.startswith(".."):
            problem = "is outside the project, so the nodes will not have it; move it into the project"
        elif (root / path).is_file():
            problem = f"is not uploaded; run `git add`, or add the line `!{path}` to .ringriftignore"
        else:
            problem = f"is not a file in {root}"
        raise BadProject(f"`packages` in [build] needs {path}, which {problem}")


def _fingerprint_files(root: Path, source: str, paths: Collection[str]) -> str:
    paths = {*paths, *(os.path.relpath(file, root) for file in _find_version_files(root, source))}
    return hashlib.sha256(repr([(path, sha256_of(root / path)) for path in sorted(paths)]).encode()).hexdigest()


def _resolve_source(
    root: Path, source: str, requirements: RequirementsFile, packed_paths: Collection[str], previous: PackageLock | None
) -> PackageLock:
    cwd, name = lock_file.find_working_dir(root, source), Path(source).name
    tools = read_toml(cwd / "pyproject.toml").get("tool", {})
    with tempfile.TemporaryDirectory() as scratch, open_local_store().use_uv(cwd, requirements.options) as runner:
        runner.yield_to_project(read_toml(cwd / "uv.toml") or tools.get("uv", {}))
        resolver = Resolver(runner, root, source, requirements.lines, Path(scratch))
        if name == "poetry.lock" or (name == "pyproject.toml" and "poetry" in tools):
            resolver.convert_poetry_project(packed_paths)
        if name == "pyproject.toml" and "project" not in resolver.pyproject:
            raise BadProject(f"{source} has no [project] table; name a requirements file in `packages`")
        tables = (resolver.pyproject.get("project", {}), resolver.locked or {})
        specifiers = [table.get("requires-python", "") for table in tables]
        versions = package_python.list_allowed_versions(_find_version_files(root, source), specifiers)
        if previous or not runner.can_use_indexes:
            # An edit keeps the Python. A lock of release 0.9.0, and a machine without an index, keep the node's.
            kept = previous.python if previous and previous.resolutions else f">=3.{sys.version_info.minor}."
            versions.sort(key=lambda version: not kept.startswith(f">={version.rpartition('.')[0]}."))
        lock = _resolve_for_all_gpus(resolver, source, versions, _list_pins(previous))
        older = [*filter(torch_builds.has_fallback_wheels, versions)]
        is_python_too_new = older and not torch_builds.has_fallback_wheels(lock.python)
        if is_python_too_new and torch_builds.describe_excluded_gpus(lock_file.list_torch_versions(lock)):
            with contextlib.suppress(PackageError):
                other = _resolve_for_all_gpus(resolver, source, older, _list_pins(previous))
                return max(lock, other, key=lambda candidate: len(candidate.resolutions))
    return lock


def _resolve_for_all_gpus(resolver: Resolver, source: str, versions: Sequence[str], pins: Sequence[str]) -> PackageLock:
    """Add a resolution for each older release of torch that some GPUs need and that the project accepts."""
    python, resolution = package_python.choose_version(versions, lambda version: _resolve(resolver, version, pins))
    lock = PackageLock(source, "", f">={python},<3.{int(python.split('.')[1]) + 1}", {"": resolution})
    if resolver.locked is not None or resolver.file.name == "poetry.lock":
        return lock
    for name, limits in torch_builds.list_fallback_constraints(lock_file.list_torch_versions(lock), python).items():
        with contextlib.suppress(PackageError):
            older = resolver.resolve(python, _list_pins(lock), limits)
            if any(package["name"] == "torch" and package.get("wheels") for package in older["packages"]):
                lock.resolutions[name] = older
    return lock


def _list_pins(lock: PackageLock | None) -> list[str]:
    if lock is None or not lock.resolutions:
        return [pin[0].partition(" --hash")[0] for pin in map(PIN.match, lock.lines if lock else ()) if pin]
    return [f"{p['name']}=={p['version']}" for p in lock.resolutions[""]["packages"] if "version" in p]


def _resolve(resolver: Resolver, python: str, pins: Sequence[str]) -> Resolution:
    try:
        return resolver.resolve(python, pins)
    except PackageError:
        # `pip freeze` names a build of torch without the index that has it.
        labels = [match[1] for match in map(_TORCH_BUILD_LABEL.match, resolver.lines) if match]
        if not labels or not resolver.runner.can_use_indexes:
            raise
        return resolver.resolve(python, pins, torch_backend=labels[0])

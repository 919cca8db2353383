"""Resolves `[build] packages` once, into the lock that is packed with a code version and that every node installs."""

from __future__ import annotations

import hashlib
import itertools
import os
import re
import sys
import tarfile
import tempfile
from collections.abc import Collection, Iterator, Sequence
from pathlib import Path
from urllib.parse import unquote

from packaging.specifiers import SpecifierSet

from executors.packages import lock_file
from executors.packages.environment_store import STORE_DIR, EnvironmentStore
from executors.packages.lock_file import TORCH_PACKAGES, PackageLock
from executors.packages.uv_runner import PackageError, UvRunner
from executors.storage.durable_files import sha256_of
from ringrift_cluster.projects import package_files
from ringrift_cluster.projects.manifest import BadProject

#: The oldest Python of a node.
_OLDEST_PYTHON_MINOR = 14
#: The files that declare the requirements of a source directory.
_METADATA_FILE = re.compile(r"pyproject\.toml|uv\.toml|setup\.py|setup\.cfg")
_PIN = re.compile(r"([\w.-]+)(?:\[[^\]]*\])? *== *([^\s;]+)")
#: The packages that belong to a build of torch, if torch requires them.
_CUDA_PACKAGE = re.compile(r"nvidia-|cuda-|(?:pytorch-)?triton")
_TORCH_BUILD_LABEL = re.compile(rf"^((?:{'|'.join(TORCH_PACKAGES)})(?:\[[^\]]*\])?==[^\s+;]+)\+(cpu|cu\d+)(?!\S)")


def open_local_store() -> EnvironmentStore:
    """Return the store for the builds that the command line runs on this machine."""
    return EnvironmentStore(Path(os.environ.get("XDG_CACHE_HOME") or "~/.cache").expanduser() / "ringrift" / STORE_DIR)


def read_packed_lock(archive: Path) -> PackageLock | None:
    """Return the lock in a code version's archive. Raises OSError and tarfile.TarError."""
    with tarfile.open(archive, "r|gz") as tar:
        for member in tar:
            if member.name == lock_file.FILE and (file := tar.extractfile(member)):
                return lock_file.parse_lock(file.read().decode())
    return None


def lock_packages(root: Path, source: str, packed_paths: Collection[str], previous: PackageLock | None) -> PackageLock:
    """Return the lock for the file `source` of the project in `root`. Raises BadProject and OSError.

    The result is `previous` while its inputs are unchanged. Otherwise it keeps the previous versions where it can.
    """
    if not (root / source).is_file():
        raise BadProject(
            f"`packages` in [build] is {source!r}, which is not a file in {root}; name the file that lists the "
            "packages, such as requirements.txt"
        )
    if previous and previous.source == source and _depends_only_on_known_files(root, previous):
        paths = _list_input_paths(root, source, previous.lines, packed_paths)
        if paths <= set(packed_paths) and _fingerprint_files(root, paths) == previous.inputs:
            return previous
    _require_packed_files(root, _list_input_paths(root, source, (), packed_paths), packed_paths)
    try:
        python, lines, own_packages = _resolve_source(root, source, previous.lines if previous else ())
    except PackageError as error:
        raise BadProject(f"cannot resolve the packages in {source}: {error}".rstrip(".")) from error
    except (KeyError, TypeError, AttributeError, ValueError) as error:
        raise BadProject(
            f"cannot read {source}, which has a missing or invalid key ({error}); create it again"
        ) from error
    paths = _list_input_paths(root, source, lines, packed_paths)
    _require_packed_files(root, paths, packed_paths)
    return PackageLock(source, _fingerprint_files(root, paths), python, tuple(lines), own_packages)


def _depends_only_on_known_files(root: Path, lock: PackageLock) -> bool:
    paths = [lock_file.find_local_path(line) for line in lock.source_lines]
    paths += ["."] if Path(lock.source).name == "pyproject.toml" else []
    cwd = lock_file.find_working_dir(root, lock.source)
    return all(package_files.has_static_requirements(cwd / path) for path in paths)


def _list_input_paths(root: Path, source: str, lines: Sequence[str], packed_paths: Collection[str]) -> set[str]:
    """Return the files on which a resolution depends, relative to `root`. `lines` are its result, if it is known."""
    cwd, paths = lock_file.find_working_dir(root, source), {source}
    local_paths = [path for line in lines if (path := lock_file.find_local_path(line))]
    options = list(lines)
    if lock_file.is_toml_source(source):
        local_paths.append(".")
    else:
        requirements = package_files.read_requirements_file(root / source, root)
        paths.update(os.path.relpath(path, root) for path in requirements.paths)
        options += requirements.options
    for path in (os.path.relpath(cwd / path, root) for path in local_paths):
        if lock_file.is_archive(path) or path.startswith(".."):
            paths.add(path)
        else:
            files = (file for file in (root / path).glob("*") if _METADATA_FILE.fullmatch(file.name))
            metadata_paths = {os.path.relpath(file, root) for file in files}
            paths |= metadata_paths.intersection(packed_paths) or metadata_paths
    for option in options:
        if option.startswith("--find-links ."):
            files = (file for file in (cwd / option.partition(" ")[2]).glob("*") if lock_file.is_archive(file.name))
            paths.update(os.path.relpath(file, root) for file in files)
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


def _fingerprint_files(root: Path, paths: Collection[str]) -> str:
    return hashlib.sha256(repr([(path, sha256_of(root / path)) for path in sorted(paths)]).encode()).hexdigest()


def _resolve_source(root: Path, source: str, preferred_lines: Sequence[str]) -> tuple[str, list[str], tuple[str, ...]]:
    """Return the accepted Python versions, the lines of the lock, and the names of the project's own packages."""
    file, cwd = root / source, lock_file.find_working_dir(root, source)
    if lock_file.is_toml_source(source):
        pyproject_file = file.with_name("pyproject.toml")
        pyproject = package_files.read_toml(pyproject_file) if pyproject_file.exists() else {}
        options, requirements = package_files.list_index_options(pyproject), []
    else:
        requirements_file = package_files.read_requirements_file(file, root)
        pyproject, options, requirements = {}, requirements_file.options, requirements_file.requirements
    if file.name in ("uv.lock", "poetry.lock"):
        package_files.require_current_lock_file(file, pyproject)
    elif file.name == "pyproject.toml" and "project" not in pyproject:
        raise BadProject(f"{source} has no [project] table; name poetry.lock or a requirements file in `packages`")
    python = pyproject.get("project", {}).get("requires-python", "")
    with tempfile.TemporaryDirectory() as folder, open_local_store().use_uv(cwd, options) as runner:
        inputs = [str(file)]
        if file.name == "pyproject.toml":
            requirements = pyproject.get("project", {}).get("dependencies", [])
        elif lock_file.is_toml_source(source):
            requirements = _list_locked_requirements(runner, file)
            inputs = [_write_lines(Path(folder, "locked.txt"), options + requirements)]
        if "build-system" in pyproject and file.name in ("pyproject.toml", "poetry.lock") and _is_package(pyproject):
            inputs.append(_write_lines(Path(folder, "project.txt"), ["-e ."]))
        output = _write_lines(Path(folder, "result.txt"), [line for line in preferred_lines if _PIN.match(line)])
        lines = _compile_requirements(runner, [*inputs, "--output-file", output], python, requirements)
        lines = [_make_path_relative(line, cwd) for line in _remove_torch_build(lines)]
        own_packages = _read_package_names(runner, options, [*filter(lock_file.is_source_directory, lines)])
    return python, [*dict.fromkeys(options), *dict.fromkeys(_add_hashes(lines, requirements))], own_packages


def _read_package_names(runner: UvRunner, options: Sequence[str], source_lines: Sequence[str]) -> tuple[str, ...]:
    """A requirements file names a directory only by its path, but the format of pylock.toml has its package's name."""
    if not source_lines:
        return ()
    requirements = "\n".join([*options, *(line.partition(" ;")[0] for line in source_lines)])
    with tempfile.TemporaryDirectory() as folder:
        runner.run("pip", "compile", "-", "--no-deps", "-o", f"{folder}/pylock.toml", stdin=requirements)
        return tuple(package["name"] for package in package_files.read_toml(Path(folder, "pylock.toml"))["packages"])


def _is_package(pyproject: dict[str, dict[str, dict[str, bool]]]) -> bool:
    tools = pyproject.get("tool", {})
    return tools.get("uv", {}).get("package", True) and tools.get("poetry", {}).get("package-mode", True)


def _write_lines(path: Path, lines: Sequence[str]) -> str:
    path.write_text("".join(f"{line}\n" for line in lines), encoding="utf-8")
    return str(path)


def _list_locked_requirements(runner: UvRunner, file: Path) -> list[str]:
    if file.name == "uv.lock":
        return package_files.split_requirement_lines(runner.run("export", "--frozen", "--no-default-groups"))
    lock = package_files.read_toml(file)
    if file.name == "poetry.lock":
        return list(package_files.iter_poetry_requirements(lock))
    return list(package_files.iter_pylock_requirements(lock))


def _compile_requirements(runner: UvRunner, arguments: Sequence[str], python: str, direct: Sequence[str]) -> list[str]:
    """Return the pinned requirements, each with a comment that names the packages that require it.

    `arguments` end with the output file. `direct` are the requirements that the user has written.
    """
    command = ["pip", "compile", *arguments, "--no-header", "--no-strip-extras", "--annotation-style", "line"]
    if not runner.is_offline:
        command.append("--refresh")  # uv does not notice a change of the files that a build backend reads.
    # The output of `pip freeze` may need this machine's Python, and a directory of wheels may suit only its platform.
    oldest_minor = _find_oldest_python_minor(python)
    scopes = [
        *(
            ["--universal", "--fork-strategy", "fewest", "--python-version", f"3.{minor}"]
            for minor in sorted({oldest_minor, max(oldest_minor, sys.version_info.minor)})
        ),
        ["--no-strip-markers"],
    ]
    # `pip freeze` names a build of torch without the index that has it.
    labels = [match[2] for line in direct if (match := _TORCH_BUILD_LABEL.match(line)) and runner.can_use_indexes]
    indexes = [[], *(["--torch-backend", label] for label in labels[:1])]
    errors = []
    for index, scope in itertools.product(indexes, scopes):
        try:
            runner.run(*command, *scope, *index)
        except PackageError as error:
            errors.append(error)
            continue
        lines = [line for line in Path(arguments[-1]).read_text(encoding="utf-8").splitlines() if line.strip()]
        return lines if "--universal" in scope else lines + [line for line in direct if ";" in line]
    raise errors[-1]


def _find_oldest_python_minor(python: str) -> int:
    """Return the oldest Python that a node would use. The newest packages for an older one lack wheels for nodes."""
    accepted_versions = SpecifierSet(python)
    minors = (*range(_OLDEST_PYTHON_MINOR, 30), *range(_OLDEST_PYTHON_MINOR, 7, -1))
    matches = (minor for minor in minors for patch in range(30) if accepted_versions.contains(f"3.{minor}.{patch}"))
    return next(matches, _OLDEST_PYTHON_MINOR)


def _remove_torch_build(annotated_lines: Sequence[str]) -> Iterator[str]:
    """Yield the requirements without the parts that select a build of torch, which each node chooses for itself."""
    entries = []
    for line in annotated_lines:
        requirement, _, users = line.partition("  # via ")
        name = pin[1] if (pin := _PIN.match(line)) else ""
        if name == "triton" and " " in users.replace(", ", ""):
            users = ""  # The project needs it itself, and every build of torch accepts the same version.
        # A user that starts with `-` or has a space is the project or one of its files.
        entries.append(
            (requirement.strip(), name, {user for user in users.split(", ") if re.fullmatch(r"\w\S*", user)})
        )
    torch_parts = {*TORCH_PACKAGES, *(name for _, name, users in entries if users and _CUDA_PACKAGE.match(name))}
    while other_parts := {
        name for _, name, users in entries if name in torch_parts - {*TORCH_PACKAGES} and not users <= torch_parts
    }:
        torch_parts -= other_parts
    for requirement, name, _ in entries:
        if name in TORCH_PACKAGES or name not in torch_parts:
            yield _TORCH_BUILD_LABEL.sub(r"\1", requirement)


def _make_path_relative(line: str, cwd: Path) -> str:
    """Give every local path the form `./PATH`, since each node unpacks the project somewhere else."""
    match = re.fullmatch(r"(-e |\S+ @ )?(file://)?([^;]+?)(\[[^\]]*\])?( ;.*)?", line)
    if match is None or "://" in match[3] or "==" in match[3] or not (path := cwd / unquote(match[3])).exists():
        return line
    relative_path = package_files.format_relative_path(path.resolve(), cwd.resolve())
    return f"{match[1] or ''}{relative_path}{match[4] or ''}{match[5] or ''}"


def _add_hashes(lines: Sequence[str], requirements: Sequence[str]) -> Iterator[str]:
    """Yield the lines with the hashes that the user's file has for them. Those of torch are for one build only."""
    hashes_by_pin = {
        (re.sub(r"[-_.]+", "-", pin[1]).lower(), pin[2]): re.findall(r" --hash[= ]\S+", requirement)
        for requirement in requirements
        if (pin := _PIN.match(requirement))
    }
    for line in lines:
        pin = _PIN.match(line)
        is_verified = pin is not None and pin[1] not in TORCH_PACKAGES and "--hash" not in line
        yield line + "".join(hashes_by_pin.get((pin[1], pin[2]), ()) if pin and is_verified else ())

"""Packs a version of a project's code, then unpacks and builds it locally in the same way as a node does."""

from __future__ import annotations

import os
import re
import shlex
import time
from collections.abc import Iterable, Iterator, Sequence
from pathlib import Path, PurePosixPath

import msgspec
from msgspec import UNSET, Struct
from msgspec.structs import replace

from executors.jobs import python_tools
from executors.jobs.project_build import BuildFailed, point_template_at_built_code, run_version_build
from executors.jobs.templates import list_input_placeholder_prefixes
from executors.machine import torch_builds
from executors.packages import lock_file
from executors.packages.lock_file import PackageLock
from executors.process.directory_scans import ENVIRONMENT_MARKS
from executors.storage import packed_tree
from executors.storage.durable_files import sha256_of
from executors.storage.tar_extraction import TreeArchiveError
from ringrift_cluster.projects import checkout_files, package_resolution, packing_rules, shell_commands
from ringrift_cluster.projects.manifest import FILE, BadProject, Project
from ringrift_cluster.projects.missing_modules import advise_on_missing_module
from ringrift_cluster.projects.model_builds import LocalModelBuilder
from ringrift_cluster.projects.stage_trials import StageResult
from statemachine.settings.projects import ProjectVersion
from statemachine.settings.templates import Template

#: The builds of the command line keep an unused environment for this long.
LOCAL_ENVIRONMENT_RETENTION_S = 7 * 24 * 3600
#: Matches a possible file or module name in a command's output.
_PATH = re.compile(r"[\w./+-]+")
#: Matches the errors of a program that reads a list of paths as if it were a data file.
_MISREAD_INPUT = re.compile(
    r"inputs-\S+\.txt|decod|pars(?:e|ing)\b|pickl|magic|not a (?:database|g?zip)", re.IGNORECASE
)


class PackedCodeVersion(Struct, frozen=True):
    version: ProjectVersion
    file: Path
    #: Notes about excluded files and GPUs, and about packed files that the user may not expect.
    notes: tuple[str, ...]
    lock: PackageLock | None = None


def pack_project(
    project: Project, place: Path, working_directory: Path | None = None, previous_lock: PackageLock | None = None
) -> PackedCodeVersion:
    """Pack a project's files into an archive in the directory `place`. Raises BadProject.

    If the project's checkout is an exported commit, `working_directory` is the directory in which the user works.
    `previous_lock` is the lock whose versions the project's packages keep.
    """
    archive, packages = place / "project.tar.gz", project.build.packages and os.path.normpath(project.build.packages)
    try:
        files = checkout_files.list_files_to_pack(project.checkout, working_directory)
        _refuse_untracked_scripts(project, files)
        contents, lock = dict(files.contents), None
        if packages:
            lock = package_resolution.lock_packages(project.checkout, packages, files.paths, previous_lock)
            contents |= lock_file.format_lock(lock)
        # A downloaded code version contains its old lock, which a node must not mistake for the new one.
        paths = {path for path in files.paths if not lock_file.FILE_NAME.fullmatch(path)}
        with archive.open("wb") as file:
            packed_tree.pack_source_tree(project.checkout, {*paths, *contents}, file, contents)
    except TreeArchiveError as error:
        raise BadProject(f"{error}; add it to {packing_rules.FILE}, or register the project with --in-place") from error
    except OSError as error:
        raise BadProject(f"cannot pack the files in {project.checkout}: {error}") from error
    manifest_file = project.checkout / FILE
    version = ProjectVersion(
        digest=sha256_of(archive),
        commit=files.commit,
        clean=files.clean,
        packed_at_ms=time.time_ns() // 1_000_000,
        build=shell_commands.prepare_build_commands(project.build),
        python=shell_commands.find_built_interpreter_path(project.build),
        stages=sha256_of(manifest_file)[:16] if manifest_file.is_file() else "",
        model_build=shell_commands.prepare_model_build_commands(project.build) or UNSET,
        packages=packages or UNSET,
    )
    gpu_notes = torch_builds.describe_excluded_gpus(lock_file.list_torch_versions(lock)) if lock else []
    return PackedCodeVersion(version, archive, (*describe_packed_files(files), *gpu_notes), lock)


def _refuse_untracked_scripts(project: Project, files: checkout_files.CheckoutFiles) -> None:
    """Raise BadProject if a stage runs a script that is not packed, because all of the stage's jobs would fail."""
    arguments = (text.replace("{tree}/", "") for stage in project.stages for text in stage.program.argv)
    words = {word.removeprefix("./") for text in arguments for word in _PATH.findall(text)}
    scripts = [path for path in files.untracked if path in words and path.endswith((".py", ".sh"))]
    if not scripts:
        return
    others = [path for path in files.untracked if path not in scripts]
    advice = f". Jobs may also need these untracked files: {_abbreviate_omitted(others, files.paths)}"
    raise BadProject(
        f"only the files that git tracks are uploaded, and {FILE} runs untracked scripts; run "
        f"`{shlex.join(['git', '-C', str(files.root), 'add', *scripts])}`, or list each as `!PATH` in "
        f"{packing_rules.FILE}{advice if others else ''}"
    )


def _abbreviate_omitted(omitted: Iterable[str], packed: Iterable[str]) -> str:
    """List omitted files. A directory without packed files stands for its contents, which could hide other names."""
    packed_directories = {directory for path in packed for directory in PurePosixPath(path).parents}
    names = set()
    for path in omitted:
        directories = reversed(PurePosixPath(path).parents[:-1])
        names.add(next((f"{directory}/" for directory in directories if directory not in packed_directories), path))
    return packing_rules.abbreviate_list(names)


def describe_packed_files(files: checkout_files.CheckoutFiles) -> tuple[str, ...]:
    """Return notes about excluded files, and about packed files that the user may not expect."""
    notes = [
        f"submodule {path} is empty; run `git submodule update --init` to fetch its files"
        for path in files.empty_submodules
    ]
    notes += [f"{path} is not packed because it links to a path outside the project" for path in files.external_links]
    notes += files.notices
    if files.untracked:
        notes.append(
            f"not packed, because git does not track them: {_abbreviate_omitted(files.untracked, files.paths)} "
            "(run `git add` on those that jobs need)"
        )
    return tuple(notes)


def unpack_project(project: Project, packed: PackedCodeVersion, place: Path) -> Project:
    """Unpack and build a code version in `place`, and return the project as a node sees it. Raises BadProject."""
    folder, version = place / project.checkout.name, packed.version
    try:
        unpack_and_build(packed.file, version, folder, _find_template_python(project))
    except BadProject as error:
        raise BadProject(f"{build_excluded_file_hint(str(error), project.checkout, folder)}{error}") from error
    stages = tuple(
        replace(stage, program=point_template_at_built_code(stage.program, version, folder)) for stage in project.stages
    )
    return replace(project, checkout=folder, stages=stages, model_builder=LocalModelBuilder(version, folder))


def _find_template_python(project: Project) -> str:
    defaults = [stage.program.defaults for stage in project.stages]
    return next((values["python"] for values in defaults if "python" in values), "")


def unpack_and_build(packed: Path, version: ProjectVersion, folder: Path, template_python: str = "") -> None:
    """Unpack a code version into a new directory and build it. Raises BadProject.

    `template_python` is the jobs' interpreter, if the build creates none and it is not that of this process.
    """
    store, log = package_resolution.open_local_store() if version.packages else None, folder.with_name("build.log")
    try:
        packed_tree.unpack_source_tree(packed, folder)
        run_version_build(
            folder, version.build, log, built_python=version.python, template_python=template_python, store=store
        )
        if store is not None:
            store.delete_unused_environments(time.time() - LOCAL_ENVIRONMENT_RETENTION_S)
    except (TreeArchiveError, BuildFailed, OSError) as error:
        raise BadProject(str(error)) from error
    if version.python and not os.access(folder / version.python, os.X_OK):
        raise BadProject(
            f"[build] did not create the executable {version.python}; set `python` to the interpreter that it creates"
        )


def build_version_notes(project: Project, packed: PackedCodeVersion) -> list[str]:
    """Return notes for the user about the code version that new jobs will run."""
    notes = [f"new jobs of {project.cluster_project_name} run version {packed.version.title}", *packed.notes]
    python = _find_template_python(project)
    if python and not packed.version.python and not python_tools.runs_poetry(packed.version.build):
        notes.append(f"every node needs the interpreter {python}; a [build] section in {FILE} can create it")
    if packed.version.python and not packed.version.packages:
        notes.append(
            '[build] creates an environment for each code version; with `packages = "requirements.txt"`, each node '
            "installs the packages once, and all nodes get the same versions"
        )
    return notes


def add_failure_hints(stages: Sequence[StageResult], project: Project, copy: Path) -> list[StageResult]:
    """Return the trial results, adding hints to failures about files that were not packed and about input lists."""
    programs = {stage.name: stage.program for stage in project.stages}

    def problem_with_hints(stage: StageResult) -> str:
        prefixes = list_input_placeholder_prefixes(programs[stage.stage]) if stage.stage in programs else ()
        hints = [
            f"\n{{inputs:{prefix}}} expands to a file that lists the paths; use {{each:{prefix}}} to pass them directly"
            for prefix in prefixes
            if _MISREAD_INPUT.search(stage.problem)
        ]
        file_hint = build_excluded_file_hint(stage.problem, project.checkout, copy)
        if not file_hint and (advice := advise_on_missing_module(stage.problem, programs.get(stage.stage))):
            hints.append(f"\n{advice}")
        return "".join([file_hint, stage.problem, *hints])

    return [replace(stage, problem=problem_with_hints(stage)) if stage.problem else stage for stage in stages]


def bind_template_to_code_version(program: Template, project: Project) -> Template:
    """Return the job template, changed to run in the selected code version if the project's code is distributed."""
    if not project.cluster_project_name:
        return program
    built_python = shell_commands.find_built_interpreter_path(project.build)
    defaults = {name: value for name, value in program.defaults.items() if name != "python" or not built_python}
    return replace(program, tree="", project=project.cluster_project_name, defaults=defaults)


def build_excluded_file_hint(error_text: str, checkout: Path, copy: Path) -> str:
    """Return a hint if an error mentions a project file that was not packed, or an empty string.

    The error may refer to a file by its path on the machine that ran the command, or to a module by its name.
    """
    if "not a git repository" in error_text.lower() and copy != checkout:
        return (
            "the .git directory is not packed, so git commands fail in builds and jobs; the cluster records each "
            "version's commit, which `ringrift-node projects show` shows\n"
        )

    def first_unpacked(paths: Iterable[str]) -> str:
        # Unlike Path.exists, lexists accepts a word that is too long for a path.
        unpacked = (path for path in paths if os.path.lexists(checkout / path) and not os.path.lexists(copy / path))
        return next(filter(None, unpacked), "")

    mentioned = [path for word in _PATH.findall(error_text) for path in _list_paths_a_word_may_name(word.rstrip("."))]
    directories = map(os.path.dirname, mentioned) if "no such file" in error_text.lower() else ()
    if not (path := first_unpacked(mentioned) or first_unpacked(directories)):
        return ""
    top = checkout / Path(path).parts[0]
    if any((top / mark).exists() for mark in ENVIRONMENT_MARKS):
        return f"the virtual environment {top.name} is not packed; a [build] section in {FILE} can create it\n"
    if (checkout / path).is_dir() and not any((checkout / path).iterdir()):
        return f"the empty directory {path} is not packed; add a file such as {path}/.gitkeep to it\n"
    return (
        f"{path} exists in {checkout} but was not packed: git does not track it, it is ignored, or it links outside "
        f"the project. To pack it, run `git add {shlex.quote(path)}`, or add the line `!{path}` to "
        f"{packing_rules.FILE}\n"
    )


def _list_paths_a_word_may_name(word: str) -> Iterator[str]:
    """Yield the relative paths that a word could refer to: each suffix of the path, and the files of a module name."""
    parts = [part for part in word.split("/") if part not in ("", ".", "..")]
    for first in range(len(parts)):
        path = "/".join(parts[first:])
        yield path
        if "/" not in path and not path.startswith("."):
            module = path.replace(".", "/")
            yield from (module, f"{module}.py")


class ProjectUpdateResult(msgspec.Struct, frozen=True):
    """The result of `projects update`: the code version that new jobs use."""

    project: str
    version: ProjectVersion
    #: Whether the version differs from the previously selected version.
    new: bool
    notes: list[str]

"""Chooses and builds the code of a local rerun, and applies the changes of its ringrift.toml."""

from __future__ import annotations

import os
import tempfile
from collections.abc import Container, Mapping
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from executors.jobs import model_inputs
from executors.jobs.project_build import point_template_at_built_code
from executors.storage import packed_tree
from executors.storage.tar_extraction import TreeArchiveError
from ringrift_cluster.cli.commands.rerun.files import DownloadDirectory
from ringrift_cluster.cli.render.output import print_text
from ringrift_cluster.client import ClientError
from ringrift_cluster.projects import code_versions, game_modules, manifest
from ringrift_cluster.projects.game_modules import is_game_module_template
from ringrift_cluster.projects.manifest import FILE, BadProject, Project, ProjectNotFound, ProjectStage
from ringrift_cluster.projects.model_builds import LocalModelBuilder
from ringrift_cluster.projects.package_resolution import read_packed_lock
from ringrift_cluster.protocol.reruns import RerunSpec
from statemachine.settings.projects import ProjectVersion
from statemachine.settings.templates import Template


class Program(NamedTuple):
    template: Template
    params: dict[str, str]


def find_local_project(spec: RerunSpec, requested: Path | None) -> Project | None:
    """Return the project directory whose code replaces that of the job, or None if the job has no project.

    The default is the working directory, or else the directory from which the project was added. Raises BadProject.
    """
    template = spec.template
    if not (template.project or (template.tree and spec.stage)):
        if requested is not None:
            raise BadProject(f"its template {spec.work.spec.template} belongs to no project; omit --code")
        return None
    if is_game_module_template(template):
        return _find_local_game_module(spec, requested)
    if requested is not None:
        return _load_project(spec, requested.expanduser().resolve())
    registered = spec.checkouts.get(template.project) or template.tree
    with suppress(ProjectNotFound):
        current = _load_project(spec, Path.cwd())
        if _is_copy_of_project(current, spec, registered):
            return current
    if registered:
        with suppress(ProjectNotFound):
            return _load_project(spec, Path(registered))
    if not template.project:
        return None  # The template runs in a directory without a ringrift.toml.
    raise BadProject(
        f"the working directory does not contain the project {template.project}; run the command in the project's "
        "directory, name that directory with --code, or add --original to run the uploaded code"
    )


def _find_local_game_module(spec: RerunSpec, requested: Path | None) -> Project:
    """Return a project without stages whose `checkout` is the file or directory of a user's OpenSpiel game."""
    module = (requested or Path(spec.checkouts.get(spec.template.project, ""))).expanduser()
    if requested is None and not (module.is_absolute() and module.exists()):
        raise BadProject(
            f"the game's module is not at {module}; name it with --code, or add --original to run the uploaded code"
        )
    return Project(module.absolute(), gpus=spec.job.needs.gpus > 0, configs=(), stages=(), loop={})


def _is_copy_of_project(local: Project, spec: RerunSpec, registered: str) -> bool:
    """Return whether a directory is the one from which the job's project was added, or appears to be a clone of it."""
    directory = os.path.realpath(local.checkout)
    if registered and directory == os.path.realpath(registered):
        return True
    if any(path and directory == os.path.realpath(path) for path in spec.checkouts.values()):
        return False
    root_config = spec.job.config.partition(".")[0]
    return root_config in local.configs or manifest.derive_project_name(local.checkout) == spec.template.project


def _load_project(spec: RerunSpec, directory: Path) -> Project:
    checkout = manifest.find_enclosing_project(directory)
    return manifest.load_project(checkout, manifest.find_python(checkout, None), gpus=spec.job.needs.gpus > 0)


def prepare_program(
    spec: RerunSpec,
    project: Project | None,
    overrides: Mapping[str, str],
    inputs: Mapping[str, Path],
    downloads: DownloadDirectory,
    run_dir: Path,
) -> Program:
    """Build the local project, or the job's code version if `project` is None. Raises BadProject and BuildFailed."""
    template, params = spec.template, spec.work.spec.params
    is_game_module = is_game_module_template(template)
    if project is not None and spec.stage and not is_game_module:
        stage = _find_stage(project, spec.stage)
        if stage is None:
            raise BadProject(f"{project.checkout / FILE} has no stage [{spec.stage}]")
        template = stage.program
        params = _apply_changed_params(params, _read_original_stage(spec, downloads, run_dir), stage, overrides)
    if not spec.template.project:
        return Program(template, params)
    if project is not None:
        if is_game_module:
            packed = game_modules.pack_game_module(project.checkout, run_dir)
        else:
            # The job's own packages are part of what is reproduced.
            has_lock = spec.version is not None and spec.version.packages
            lock = read_packed_lock(downloads.fetch(spec.version.digest)) if spec.version and has_lock else None
            packed = code_versions.pack_project(project, run_dir, previous_lock=lock)
        version, archive = packed.version, packed.file
    elif spec.version is not None:
        version, archive = spec.version, downloads.fetch(spec.version.digest)
    else:
        raise BadProject(f"the project {template.project} no longer has the job's code version; omit --original")
    tree = run_dir / "code" / spec.template.project
    try:
        _build_code_version(archive, version, tree, template.defaults.get("python", ""))
    except BadProject as error:
        hint = code_versions.build_excluded_file_hint(str(error), project.checkout, tree) if project else ""
        raise BadProject(f"{hint}{error}") from error
    inputs_of_own_code = {name: path for name, path in inputs.items() if name not in spec.player_versions}
    template = LocalModelBuilder(version, tree).add_model_trees(template, inputs_of_own_code)
    template = _add_player_trees(template, spec, inputs, downloads, run_dir)
    return Program(point_template_at_built_code(template, version, tree), params)


def _find_stage(project: Project, name: str) -> ProjectStage | None:
    return next((stage for stage in project.stages if stage.name == name), None)


def _build_code_version(archive: Path, version: ProjectVersion, tree: Path, python: str = "") -> None:
    tree.parent.mkdir(exist_ok=True)
    if version.build or version.packages:
        print_text(f"building the code; the output is in {tree.with_name('build.log')}", err=True)
    code_versions.unpack_and_build(archive, version, tree, python)


def _add_player_trees(
    template: Template, spec: RerunSpec, inputs: Mapping[str, Path], downloads: DownloadDirectory, run_dir: Path
) -> Template:
    """Build the code versions that the players of a match name. The local code does not replace them."""
    for side, version in spec.player_versions.items():
        if version is None:
            raise BadProject(f"the project no longer has the code version of player {side}")
        tree = run_dir / f"player-{side}" / "tree"
        _build_code_version(downloads.fetch(version.digest), version, tree)
        if side in inputs:
            tree = LocalModelBuilder(version, tree).build_with_model(inputs[side])
        template = model_inputs.add_tree_to_template(template, side, tree)
    return template


def _read_original_stage(spec: RerunSpec, downloads: DownloadDirectory, run_dir: Path) -> ProjectStage | None:
    """Return the stage as the job's code version defines it, or None if that is unknown."""
    if spec.version is None or not spec.version.stages:
        return None
    with tempfile.TemporaryDirectory(dir=run_dir) as directory:
        tree = Path(directory, spec.template.project)
        try:
            packed_tree.unpack_source_tree(downloads.fetch(spec.version.digest), tree)
            return _find_stage(manifest.load_project(tree, "", gpus=spec.job.needs.gpus > 0), spec.stage)
        except ClientError, TreeArchiveError, BadProject:
            return None


def _apply_changed_params(
    job_params: Mapping[str, str], original: ProjectStage | None, local: ProjectStage, overridden: Container[str]
) -> dict[str, str]:
    """Return the job's parameters with the edits of ringrift.toml. Values from the config or the pipeline remain."""
    params = dict(job_params)
    for name, value in local.params.items():
        if params.get(name) == value or name in overridden:
            continue
        if name not in params or (original is not None and original.params.get(name) != value):
            print_text(f"using {name}={value} from {FILE}; the job had {params.get(name, 'no value')}", err=True)
            params[name] = value
        elif original is None:
            print_text(f"using the job's {name}={params[name]}; for {FILE}'s value, add `-p {name}={value}`", err=True)
    if original is None:
        return params
    for name, value in original.params.items():
        if name not in local.params and params.get(name) == value:
            del params[name]
    return params

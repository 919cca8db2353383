"""Finds and prepares the programs and input files of a config's interactive stages, which run outside the queue."""

from __future__ import annotations

from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Literal

from msgspec import Struct
from msgspec.structs import replace

from executors.agent.interactive.trial_gpus import choose_trial_gpus_of_node
from executors.agent.program_secrets import UnknownSecretError
from executors.jobs import cache_names, model_inputs, python_tools
from executors.jobs.project_build import BuildFailed, point_template_at_built_code
from executors.storage.errors import BlobError
from executors.storage.tar_extraction import TreeArchiveError
from statemachine import queries
from statemachine.queries import ResolvedInput
from statemachine.replica import ReplicaError
from statemachine.settings.branches import CONFIG
from statemachine.settings.game_configs import Stage
from statemachine.settings.projects import ProjectVersion
from statemachine.settings.templates import Template
from statemachine.state import State
from statemachine.types import Needs
from statemachine.work import project_versions

if TYPE_CHECKING:  # `projects update` imports this module, and starts faster without the agent.
    from executors.agent.resources import NodeResources

#: The optional, interactive stages of a config.
StageName = Literal["show", "play"]


class ProgramUnavailable(Exception):  # noqa: N818
    """A stage's program or its input file is not available. The message gives the reason."""


class FileFetchError(ProgramUnavailable):
    """A file could not be fetched or stored on this node. The failure may be transient."""


class StageBuildError(ProgramUnavailable):
    """The code version of a stage's program failed to build."""

    def __init__(self, version: ProjectVersion, failure: BuildFailed) -> None:
        super().__init__(str(failure))
        self.version = version
        self.failure = failure


class StageProgram(Struct, frozen=True):
    """Everything needed to run a stage on a file. `program` is None if the stage's template does not exist."""

    stage: StageName
    file: ResolvedInput
    config: str
    program: Template | None
    params: dict[str, str] = {}
    #: The code version of the program's project, and the archive of that version.
    version: ProjectVersion | None = None
    packed: ResolvedInput | None = None
    #: The artifact kind of the file. Set only if the config defines the stage.
    kind: str = ""
    needs: Needs = Needs()
    #: The name of the stage's template. Empty for a built-in program.
    template_name: str = ""


def find_stage_program(state: State, stage: StageName, kind: str, digest: str, built_in: Template) -> StageProgram:
    """Return the program that runs a stage on a file, or `built_in` if the file's config does not define the stage."""
    config_name = _find_game_config_of_artifact(state, digest)
    file, config = queries.resolve_input(state, kind, digest), state.config(config_name)
    stage_settings: Stage | None = getattr(config, stage, None)
    if stage_settings is None:
        # An experiment branch plays the same game as its parent config.
        params = {} if config is None else {k: v for k, v in config.initial.params.items() if k == CONFIG}
        return StageProgram(stage, file, config_name, built_in, params)
    program = state.template(stage_settings.template)
    version = project_versions.find_project_version_of_job(
        state, program, project_versions.version_for_new_job(state, program, config_name)
    )
    packed = queries.resolve_input(state, "project", version.digest) if version is not None else None
    stored_kind = state.artifacts[digest].kind if digest in state.artifacts else ""
    needs = state.resource_needs(stage_settings)
    params, template_name = stage_settings.params, stage_settings.template
    return StageProgram(stage, file, config_name, program, params, version, packed, stored_kind, needs, template_name)


def find_stage_cache(resources: NodeResources, stage_program: StageProgram) -> Path | None:
    """Return the cache that a stage's program shares with jobs, or None for a built-in program, which needs none."""
    program, caches = stage_program.program, resources.store.caches
    if not stage_program.template_name or program is None or caches is None:
        return None
    cache_name = cache_names.build_cache_name(program, stage_program.template_name)
    return caches.caches_dir / resources.failing_caches.get_directory_name(cache_name)


async def choose_stage_gpus(resources: NodeResources, stage_program: StageProgram) -> tuple[str, ...]:
    """Return the GPUs of this node that the stage's program may use. Raises ReplicaError."""
    if not stage_program.needs.gpus:
        return ()
    node = resources.identity.peer
    return await resources.replica.read(lambda state: choose_trial_gpus_of_node(state, node, stage_program.needs))


def _find_game_config_of_artifact(state: State, digest: str) -> str:
    """Return the config whose programs read a file. A finished branch has no settings, so its parent's apply."""
    key = (state.models.get(digest) or state.artifacts[digest]).config
    return key if state.config(key) is not None else state.index.root_config(key)


def find_stage_program_in_code_version(state: State, stage_program: StageProgram, digest_prefix: str) -> StageProgram:
    """Return the stage's program in the code version with the given digest prefix. Raises ProgramUnavailable."""
    template = stage_program.program
    project = None
    if template is not None and template.project:
        project = state.project(template.project)
    if project:
        for version in project.versions:
            if version.digest.startswith(digest_prefix):
                archive = queries.resolve_input(state, "project", version.digest)
                return replace(stage_program, version=version, packed=archive)
    raise ProgramUnavailable(f"version {digest_prefix} of the project is no longer available")


async def prepare_stage_program(
    resources: NodeResources, stage_program: StageProgram, digest: str
) -> tuple[Template, Path]:
    """Fetch the input file and build the project. Return the template and the file path. Raises ProgramUnavailable."""
    try:
        path = await resources.run_in_disk_pool(resources.store.blobs.touch_if_intact, digest)
        path = path or await resources.store.transfers.fetch(
            stage_program.file, partial(resources.replica.resolve_file_holders, digest)
        )
        return await _prepare_stage_template(resources, stage_program), path
    except (TreeArchiveError, UnknownSecretError) as error:
        raise ProgramUnavailable(str(error)) from error
    except (ReplicaError, BlobError, OSError) as error:
        raise FileFetchError(str(error)) from error


async def _prepare_stage_template(resources: NodeResources, stage_program: StageProgram) -> Template:
    program, packed, projects = stage_program.program, stage_program.packed, resources.store.projects
    if program is None:
        raise ProgramUnavailable(
            f"the `{stage_program.stage}` stage of config/{stage_program.config} "
            "refers to a template that does not exist"
        )
    program = replace(program, env=await resources.secrets.resolve_variables(program.env))
    if not program.project:
        return program
    if stage_program.version is None or packed is None or projects is None:
        raise ProgramUnavailable(
            f"project {program.project} has no code version; add one with `ringrift-node projects update`"
        )
    resolve_holders = partial(resources.replica.resolve_file_holders, packed.digest)
    fetch = partial(resources.store.transfers.fetch, packed, resolve_holders)
    version, model = stage_program.version, stage_program.file
    python = program.defaults.get("python", "")
    try:
        tree = await projects.get_or_build_version(version, fetch, python)
        if model_inputs.uses_tree_of_input(program, model_inputs.MODEL):
            if problem := model_inputs.explain_unreceived_model(program, version, model_inputs.MODEL):
                raise ProgramUnavailable(problem)
            resolve_model_holders = partial(resources.replica.resolve_file_holders, model.digest)
            fetch_model = partial(resources.store.transfers.fetch, model, resolve_model_holders)
            model_tree = await projects.get_or_build_with_model(version, fetch, python, model.digest, fetch_model)
            program = model_inputs.add_tree_to_template(program, model_inputs.MODEL, model_tree)
    except BuildFailed as error:
        raise StageBuildError(version, error) from error
    return point_template_at_built_code(program, version, tree)


def disable_source_tree_copy(program: Template) -> Template:
    """Return a template that uses the project's files directly, since a read-only program needs no copy of them."""
    if not program.tree:
        return program
    tree = Path(program.tree)
    is_built = Path(program.defaults.get("python", "")).is_relative_to(tree) and bool(program.leave_out)
    uv_variables = python_tools.build_uncopied_tree_uv_variables(tree, is_built, program.env)
    env = {"PYTHONDONTWRITEBYTECODE": "1", **program.env, **uv_variables}
    return replace(program, tree="", env=env, defaults={**program.defaults, "tree": program.tree})

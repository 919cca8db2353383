"""Programs that a node runs for people, outside the queue: the optional stages of a config, and what they read."""

from __future__ import annotations

from functools import partial
from pathlib import Path
from typing import Literal

from msgspec import Struct
from msgspec.structs import replace

from executors.agent.context import AgentContext
from executors.jobs.project_build import BuildFailed, in_tree
from executors.storage.packed_tree import BadTree
from executors.storage.store import BlobError
from statemachine import queries
from statemachine.queries import ResolvedInput
from statemachine.replica import ReplicaError
from statemachine.settings.branches import CONFIG
from statemachine.settings.game_configs import Stage
from statemachine.settings.projects import ProjectVersion
from statemachine.settings.templates import Template
from statemachine.state import State
from statemachine.work import project_versions

#: the optional stages of a config that are for people
StageName = Literal["show", "play"]


class NoProgram(Exception):  # noqa: N818 - an answer
    """Why a program, or the file that it is for, is not here, in a sentence."""


class NotFetched(NoProgram):
    """Files did not come to this node, or could not be stored, which may pass."""


class StageProgram(Struct, frozen=True):
    """What it takes to run a stage on a file. `program` is None where its template is not there."""

    stage: StageName
    file: ResolvedInput
    config: str
    program: Template | None
    params: dict[str, str] = {}
    #: of the program's project, and its packed file
    version: ProjectVersion | None = None
    packed: ResolvedInput | None = None


def find(state: State, stage: StageName, kind: str, digest: str, built_in: Template) -> StageProgram:
    """The program of a stage for a file of this kind; the built-in one where its config names none."""
    key = _config_for(state, digest)
    file, config = queries.resolve(state, kind, digest), state.config(key)
    named: Stage | None = getattr(config, stage, None)
    if named is None:
        # A branch plays the game of its parent.
        told = {} if config is None else {k: v for k, v in config.initial.params.items() if k == CONFIG}
        return StageProgram(stage, file, key, built_in, told)
    program = state.template(named.template)
    version = project_versions.of_job(state, program, project_versions.selected_for(state, program, key))
    packed = queries.resolve(state, "project", version.digest) if version is not None else None
    return StageProgram(stage, file, key, program, named.params, version, packed)


def _config_for(state: State, digest: str) -> str:
    """Return the config whose programs read a file. A finished branch has no settings, so its parent's apply."""
    key = (state.models.get(digest) or state.artifacts[digest]).config
    return key if state.config(key) is not None else state.index.game_of(key)


def with_version(state: State, found: StageProgram, digits: str) -> StageProgram:
    """The same program as another version of its project has it, which begins with these digits. Raises NoProgram."""
    project = state.project(found.program.project) if found.program is not None and found.program.project else None
    version = next((one for one in project.versions if one.digest.startswith(digits)), None) if project else None
    if version is None:
        raise NoProgram(f"no version {digits} of the project is listed any more")
    return replace(found, version=version, packed=queries.resolve(state, "project", version.digest))


async def bring(context: AgentContext, found: StageProgram, digest: str) -> tuple[Template, Path]:
    """The program, with the built files of its project, and the file; both are on this node then. Raises NoProgram."""
    try:
        path = await context.on_disk(context.blobs.touch, digest)
        path = path or await context.transfers.fetch(found.file, partial(context.resolved, digest))
        return await _program(context, found), path
    except (BuildFailed, BadTree) as error:
        raise NoProgram(str(error)) from error
    except (ReplicaError, BlobError, OSError) as error:
        raise NotFetched(str(error)) from error


async def _program(context: AgentContext, found: StageProgram) -> Template:
    program, packed, projects = found.program, found.packed, context.projects
    if program is None:
        raise NoProgram(f"config/{found.config} names a template in `{found.stage}` that does not exist")
    if not program.project:
        return program
    if found.version is None or packed is None or projects is None:
        raise NoProgram(f"the project {program.project} has no version; `ringrift-node workload update` adds one")
    again = partial(context.resolved, packed.digest)
    tree = await projects.tree(found.version, partial(context.transfers.fetch, packed, again))
    return in_tree(program, found.version, tree)


def in_place(program: Template) -> Template:
    """The program in the files of its project themselves: one that only reads needs no copy of them."""
    if not program.tree:
        return program
    env = {"PYTHONDONTWRITEBYTECODE": "1", **program.env}
    return replace(program, tree="", env=env, defaults={**program.defaults, "tree": program.tree})

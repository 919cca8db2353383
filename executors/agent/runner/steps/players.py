"""Prepares the engines for an evaluation job in which two code versions of a project play each other."""

from __future__ import annotations

from functools import partial

import msgspec
from msgspec.structs import replace

from executors.agent.interactive.play import BUILT_IN
from executors.agent.interactive.stage_programs import (
    FileFetchError,
    ProgramUnavailable,
    StageProgram,
    find_stage_program,
    find_stage_program_in_code_version,
    prepare_stage_program,
)
from executors.agent.runner.steps.inputs import fetch_input_file
from executors.agent.runner.steps.step import JobContext, JobStartError, PreparedJob, release_unrunnable_job
from executors.agent.version_match import MatchSide
from executors.engines import version_players
from executors.jobs.project_build import BuildFailed
from executors.jobs.templates import used_parameter_names
from executors.storage.fetch import FetchFailed
from executors.storage.tar_extraction import TreeArchiveError
from statemachine import queries
from statemachine.models.registry import participant_model_digest
from statemachine.replica import ReplicaError
from statemachine.settings.projects import ProjectVersion
from statemachine.state import State


async def build_player_code_versions(runner: JobContext, prepared: PreparedJob) -> None:
    """If a player is a code version, build it and pass its directory as `{tree_a}` or `{tree_b}`."""
    template, projects = runner.assignment.template, runner.resources.store.projects
    if template is None or prepared.template is None or projects is None or not template.project:
        return
    for side in "ab":
        prefix = version_players.extract_build_digest_prefix(
            runner.assignment.work.spec.params.get(f"participant_{side}", "")
        )
        if not prefix:
            continue
        try:
            if f"tree_{side}" not in used_parameter_names(template):
                raise ProgramUnavailable(f"the evaluation command no longer uses {{tree_{side}}}")
            version, archive = await runner.resources.replica.read(
                partial(_find_code_version, project=template.project, prefix=prefix)
            )
            fetch = partial(fetch_input_file, runner, archive)
            tree = await runner.stop_requests.await_interruptible_step(
                projects.get_or_build_version(version, fetch, template.defaults.get("python", ""))
            )
        except (FetchFailed, ReplicaError, OSError) as error:
            raise JobStartError("infrastructure", f"cannot fetch the code of player {side}: {error}") from error
        except (ProgramUnavailable, BuildFailed, TreeArchiveError) as error:
            raise JobStartError("user", f"player {side} cannot play: {error}") from error
        prepared.template = replace(
            prepared.template, defaults={**prepared.template.defaults, f"tree_{side}": str(tree)}
        )


def _find_code_version(state: State, project: str, prefix: str) -> tuple[ProjectVersion, queries.ResolvedInput]:
    settings = state.project(project)
    if settings is not None:
        for version in settings.versions:
            if version.digest.startswith(prefix):
                return version, queries.resolve_input(state, "project", version.digest)
    raise ProgramUnavailable(f"version {prefix} of the project is no longer available")


async def prepare_version_match_engines(runner: JobContext, prepared: PreparedJob) -> None:
    spec, resources = runner.assignment.work.spec, runner.resources
    if spec.template != version_players.TEMPLATE or prepared.template is None:
        return
    if resources.store.projects is None:
        release_unrunnable_job(runner, spec.template, "project code cannot be deployed to SSH hosts", lasting=True)
    runner.report_starting()
    sides = []
    for name in "ab":
        player = spec.params.get(f"participant_{name}", "")

        def find_player_program(state: State, player: str = player) -> StageProgram:
            stage_program = find_stage_program(state, "play", "model", participant_model_digest(player), BUILT_IN)
            return find_stage_program_in_code_version(
                state, stage_program, version_players.extract_version_digest_prefix(player)
            )

        try:
            stage_program = await resources.replica.read(find_player_program)
            template, _ = await runner.stop_requests.await_interruptible_step(
                prepare_stage_program(resources, stage_program, participant_model_digest(player))
            )
        except (FileFetchError, ReplicaError) as error:
            raise JobStartError("infrastructure", f"cannot fetch the engine of player {name}: {error}") from error
        except ProgramUnavailable as error:
            raise JobStartError("user", f"player {name} cannot play: {error}") from error
        sides.append(MatchSide(template, stage_program.config, stage_program.params))
    prepared.template = replace(
        prepared.template, defaults={**prepared.template.defaults, "sides": msgspec.json.encode(sides).decode()}
    )

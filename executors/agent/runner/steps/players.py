"""Builds the engines of a job's players, which may have their own code versions and embed their models."""

from __future__ import annotations

from functools import partial
from pathlib import Path

import msgspec
from msgspec.structs import replace

from executors.agent.interactive.play import BUILT_IN
from executors.agent.interactive.stage_programs import (
    FileFetchError,
    ProgramUnavailable,
    StageBuildError,
    StageProgram,
    find_stage_cache,
    find_stage_program,
    find_stage_program_in_code_version,
    prepare_stage_program,
)
from executors.agent.runner.steps.build_failures import report_failed_build
from executors.agent.runner.steps.inputs import fetch_input_file
from executors.agent.runner.steps.step import JobContext, JobStartError, PreparedJob, release_unrunnable_job
from executors.agent.version_match import MatchSide
from executors.engines import version_players
from executors.jobs import model_inputs
from executors.jobs.project_build import BuildFailed
from executors.storage.fetch import FetchFailed
from executors.storage.tar_extraction import TreeArchiveError
from statemachine import queries
from statemachine.models.registry import participant_model_digest
from statemachine.replica import ReplicaError
from statemachine.settings.projects import ProjectVersion
from statemachine.settings.templates import Template
from statemachine.state import State

_SIDES_VARIABLE = "RINGRIFT_MATCH_SIDES"


async def build_player_directories(runner: JobContext, prepared: PreparedJob) -> None:
    """Build the code version and the model of each player, for `{tree_a}`, `{tree_b}` or `{tree_model}`."""
    template = runner.assignment.template
    if template is None or prepared.template is None or not template.project:
        return
    for input_name in model_inputs.TREE_BY_INPUT:
        subject = "the model" if input_name == model_inputs.MODEL else f"player {input_name}"
        try:
            tree = await _build_player_directory(runner, template, input_name, subject)
        except (FetchFailed, ReplicaError, OSError) as error:
            raise JobStartError("infrastructure", f"cannot prepare the code of {subject}: {error}") from error
        except (ProgramUnavailable, TreeArchiveError) as error:
            raise JobStartError("user", f"{subject} cannot play: {error}") from error
        if tree is not None:
            prepared.template = model_inputs.add_tree_to_template(prepared.template, input_name, tree)


async def _build_player_directory(runner: JobContext, template: Template, input_name: str, subject: str) -> Path | None:
    """Return a player's built directory, or None if the job's own copy of the code is all that the player needs."""
    assignment, projects = runner.assignment, runner.resources.store.projects
    # The job's own code has been built, which needs all three.
    assert projects is not None
    assert assignment.version is not None
    assert assignment.packed is not None
    version, archive = assignment.version, assignment.packed
    participant = assignment.work.spec.params.get(f"participant_{input_name}", "")
    prefix = version_players.extract_build_digest_prefix(participant)
    model = next((file for file in assignment.inputs if file.name == input_name), None)
    if not model_inputs.uses_tree_of_input(template, input_name):
        if prefix:
            raise ProgramUnavailable(f"the evaluation command no longer uses {{tree_{input_name}}}")
        return None
    if prefix:
        version, archive = await runner.resources.replica.read(
            partial(_find_code_version, project=template.project, prefix=prefix)
        )
    needs_own_tree = bool(prefix) or (model is not None and (version.model_build or input_name == model_inputs.MODEL))
    problem = model_inputs.explain_unreceived_model(template, version, input_name) if model is not None else ""
    embeds_models = partial(_embeds_models, project=template.project)
    # The program of a project that embeds no models may find the model through spec.json.
    if problem and (needs_own_tree or await runner.resources.replica.read(embeds_models)):
        raise ProgramUnavailable(problem)
    if not needs_own_tree:
        return None
    fetch = partial(fetch_input_file, runner, archive)
    python = template.defaults.get("python", "")
    if model is None:
        build = projects.get_or_build_version(version, fetch, python)
    else:
        fetch_model = partial(fetch_input_file, runner, model)
        build = projects.get_or_build_with_model(version, fetch, python, model.digest, fetch_model)
    try:
        return await runner.stop_requests.await_interruptible_step(build)
    except BuildFailed as error:
        raise await report_failed_build(runner, subject, version, model.digest if model else "", error) from error


def _embeds_models(state: State, project: str) -> bool:
    settings = state.project(project)
    return settings is not None and settings.embeds_models


def _find_code_version(state: State, project: str, prefix: str) -> tuple[ProjectVersion, queries.ResolvedInput]:
    settings = state.project(project)
    if settings is not None:
        for version in settings.versions:
            if version.digest.startswith(prefix):
                return version, queries.resolve_input(state, "project", version.digest)
    raise ProgramUnavailable(f"version {prefix} of the project is no longer available")


def apply_plan_conditions(state: State, stage_program: StageProgram, plan_name: str) -> StageProgram:
    """Return the `[play]` program with the template and parameters that a match plan recorded when it started."""
    plan = state.plans.get(plan_name)
    if plan is None or not plan.conditions:
        return stage_program
    return replace(stage_program, program=state.template(plan.conditions.template), params=plan.conditions.params)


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
            stage_program = apply_plan_conditions(
                state, stage_program, spec.params.get(version_players.CONDITIONS_OF, "")
            )
            return find_stage_program_in_code_version(
                state, stage_program, version_players.extract_version_digest_prefix(player)
            )

        try:
            stage_program = await resources.replica.read(find_player_program)
            files = filter(None, (stage_program.file, stage_program.packed))
            resources.store.blobs.waiting_jobs.add_files(runner.job.job, [file.digest for file in files])
            template, _ = await runner.stop_requests.await_interruptible_step(
                prepare_stage_program(resources, stage_program, participant_model_digest(player))
            )
        except (FileFetchError, ReplicaError) as error:
            raise JobStartError("infrastructure", f"cannot fetch the engine of player {name}: {error}") from error
        except StageBuildError as error:
            model = participant_model_digest(player)
            raise await report_failed_build(runner, f"player {name}", error.version, model, error.failure) from error
        except ProgramUnavailable as error:
            raise JobStartError("user", f"player {name} cannot play: {error}") from error
        cache = str(find_stage_cache(resources, stage_program) or "")
        sides.append(MatchSide(template, stage_program.config, stage_program.params, runner.job.gpus, cache))
    # The engines' variables are secret, and all users of a machine can see arguments.
    sides_text = msgspec.json.encode(sides).decode().replace("{", "{{").replace("}", "}}")
    prepared.template = replace(
        prepared.template,
        env={**prepared.template.env, _SIDES_VARIABLE: sides_text},
        defaults={**prepared.template.defaults, "sides": _SIDES_VARIABLE},
    )

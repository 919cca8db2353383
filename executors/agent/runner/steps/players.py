"""Prepares the engines for an evaluation job in which two code versions of a project play each other."""

from __future__ import annotations

import msgspec
from msgspec.structs import replace

from executors.agent.interactive.play import BUILT_IN
from executors.agent.interactive.stage_programs import (
    FileFetchError,
    ProgramUnavailable,
    StageProgram,
    find_stage_program,
    prepare_stage_program,
    program_for_code_version,
)
from executors.agent.runner.steps.step import JobContext, JobStartError, PreparedJob, release_unrunnable_job
from executors.agent.version_match import MatchSide
from executors.engines import version_players
from statemachine.models.registry import participant_model_digest
from statemachine.replica import ReplicaError
from statemachine.state import State


async def prepare_players(runner: JobContext, start: PreparedJob) -> None:
    spec, context = runner.assignment.work.spec, runner.context
    if spec.template != version_players.TEMPLATE or start.template is None:
        return
    if context.projects is None:
        release_unrunnable_job(runner, spec.template, "project code cannot be deployed to SSH hosts", lasting=True)
    runner.report_starting()
    sides = []
    for name in "ab":
        player = spec.params.get(f"participant_{name}", "")

        def program(state: State, player: str = player) -> StageProgram:
            stage_program = find_stage_program(state, "play", "model", participant_model_digest(player), BUILT_IN)
            return program_for_code_version(state, stage_program, version_players.version_prefix(player))

        try:
            stage_program = await context.read(program)
            template, _ = await runner.orders.await_interruptible_step(
                prepare_stage_program(context, stage_program, participant_model_digest(player))
            )
        except (FileFetchError, ReplicaError) as error:
            raise JobStartError("infrastructure", f"cannot fetch the engine of player {name}: {error}") from error
        except ProgramUnavailable as error:
            raise JobStartError("user", f"player {name} cannot play: {error}") from error
        sides.append(MatchSide(template, stage_program.config, stage_program.params))
    start.template = replace(
        start.template, defaults={**start.template.defaults, "sides": msgspec.json.encode(sides).decode()}
    )

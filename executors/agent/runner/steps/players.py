"""The programs of two versions of a project, for an evaluation in which these play."""

from __future__ import annotations

import msgspec
from msgspec.structs import replace

from executors.agent.interactive.play import BUILT_IN
from executors.agent.interactive.stage_programs import NoProgram, NotFetched, StageProgram, bring, find, with_version
from executors.agent.runner.steps.step import JobContext, NotStarted, Prepared, hand_back
from executors.agent.version_match import Side
from executors.engines import version_players
from statemachine.models.registry import model_of
from statemachine.replica import ReplicaError
from statemachine.state import State


async def prepare_players(runner: JobContext, start: Prepared) -> None:
    spec, context = runner.assignment.work.spec, runner.context
    if spec.template != version_players.TEMPLATE or start.template is None:
        return
    if context.projects is None:
        hand_back(runner, spec.template, "projects do not travel to hosts without a node", lasting=True)
    runner.report_starting()
    sides = []
    for name in "ab":
        player = spec.params.get(f"participant_{name}", "")

        def program(state: State, player: str = player) -> StageProgram:
            found = find(state, "play", "model", model_of(player), BUILT_IN)
            return with_version(state, found, version_players.version_of(player))

        try:
            found = await context.read(program)
            template, _ = await runner.orders.interruptible(bring(context, found, model_of(player)))
        except (NotFetched, ReplicaError) as error:
            raise NotStarted("infrastructure", f"the program of player {name} is not here: {error}") from error
        except NoProgram as error:
            raise NotStarted("user", f"player {name} cannot play: {error}") from error
        sides.append(Side(template, found.config, found.params))
    start.template = replace(
        start.template, defaults={**start.template.defaults, "sides": msgspec.json.encode(sides).decode()}
    )

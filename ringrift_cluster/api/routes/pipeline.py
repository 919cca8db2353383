"""The data pipeline: what each stage of each config does or waits for."""

from __future__ import annotations

from functools import cache

from fastapi import APIRouter

from ringrift_cluster.api.dependencies import READ, CurrentCall, Query
from ringrift_cluster.api.reads import read_each
from ringrift_cluster.api.routing import ApiRoute
from ringrift_cluster.diagnostics.pipeline import idle_stage
from ringrift_cluster.diagnostics.why import Reasons
from ringrift_cluster.protocol.base import View
from ringrift_cluster.protocol.pipeline import Pipeline, PipelineStatus, StageView
from statemachine import queries
from statemachine.evaluation.validations import untested
from statemachine.schema.work import LIVE_WORK, WorkStatus
from statemachine.settings.game_configs import GameConfig
from statemachine.state import State

router = APIRouter(tags=["status"], route_class=ApiRoute)


@router.get("/pipeline/status", dependencies=[READ])
async def status(call: CurrentCall, query: Query[View]) -> PipelineStatus:
    """What each stage of the loop does or waits for.

    Selfplay, the steps between, training and evaluation, in this order, for every config.
    """

    # A turn of placement is asked once, and not for each game.
    reasons_of = cache(Reasons)

    def of(state: State, key: str) -> Pipeline | None:
        config = state.config(key)
        if config is None:
            return None
        return call.services.pipelines.get(state, key, lambda: pipeline(state, key, config, reasons_of(state)))

    found = await read_each(call, lambda state: [*state.configs()], of, query)
    return PipelineStatus([one for one in found if one is not None])


#: the newest models of a config that are looked at
MAX_MODELS = 16


def pipeline(state: State, key: str, config: GameConfig, reasons: Reasons) -> Pipeline:
    """The stages in the order in which a game goes through them."""
    names = ["selfplay", *(step.name for step in config.steps), "training", "evaluation"]
    if not queries.champion(state, key):
        names = ["initial", *names]
    return Pipeline(key, [_stage(state, key, config, name, reasons) for name in names])


def _stage(state: State, key: str, config: GameConfig, name: str, reasons: Reasons) -> StageView:
    running = sum(state.index.open_items(name, key, status) for status in LIVE_WORK)
    pending = state.index.open_items(name, key, WorkStatus.PENDING)
    if running:
        said = f"{running} running"
    elif pending and (group := state.index.group(name, key)) is not None:
        first = next(work for _, _, work in group.queue)
        said = f"{first}: {reasons.of_item(state.work[first]).sentence}"
    else:
        said = idle_stage(state, key, config, name)
    # Of what a program said when it failed, the first line tells what is wrong.
    said = said.partition("\n")[0]
    if name == "evaluation" and (failed := next(untested(state, key, MAX_MODELS), None)):
        why = failed.reason.partition("\n")[0][:300]
        said += f"; the last test of {failed.digest[:12]} failed and is repeated after a while: {why}"
    return StageView(name, running, pending, said)

"""Routes that list, show, promote and roll back models."""

from __future__ import annotations

from functools import partial

from ringrift_cluster.api.call import RequestContext
from ringrift_cluster.api.reads import read_state
from ringrift_cluster.api.router import Router
from ringrift_cluster.api.writes import commit_deduplicated
from ringrift_cluster.operations.experiments.changed_experiments import list_experiment_warnings
from ringrift_cluster.operations.models import model_changes, model_views
from ringrift_cluster.protocol.models import ChampionChanged, Promotion, Rollback
from ringrift_cluster.protocol.problems import Problem

router = Router("models")
router.add_reads(
    {
        "/models": model_views.list_models,
        "/players": model_views.get_player_names,
        "/models/{digest:any}": model_views.get_model,
    }
)


@router.write
async def change_champion(call: RequestContext, body: Promotion) -> ChampionChanged:
    command = await read_state(call, partial(model_changes.build_champion_change, request=body))
    try:
        outcome = await commit_deduplicated(call, command, body.request_id)
    except Problem as problem:
        name_models = partial(model_changes.name_models_in_refusal, command=command, detail=problem.detail)
        raise Problem(problem.code, await read_state(call, name_models), problem.headers) from problem
    return ChampionChanged(outcome.result, outcome.index, list_experiment_warnings(outcome))


@router.write
async def roll_back_champion(call: RequestContext, body: Rollback) -> ChampionChanged:
    return await change_champion(call, body)

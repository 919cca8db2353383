"""Models and their champions: list, show, keep, make again, promote, roll back."""

from __future__ import annotations

from fastapi import APIRouter

from executors.jobs.templates import seed_of
from ringrift_cluster.api.admission.players import Roster, named_model, short_names
from ringrift_cluster.api.call import Call
from ringrift_cluster.api.dependencies import ADMIN, READ, SUBMIT, Body, CurrentCall, CurrentState, Query
from ringrift_cluster.api.openapi import refuses
from ringrift_cluster.api.reads import check_status, page_of, read_state
from ringrift_cluster.api.routing import ApiRoute
from ringrift_cluster.api.writes import REQUEST_ID, commit, commit_once
from ringrift_cluster.monitoring.ratings import INTERVAL_ERROR
from ringrift_cluster.protocol.base import Outcome
from ringrift_cluster.protocol.models import (
    Keeping,
    ModelFilter,
    ModelList,
    ModelQuery,
    ModelView,
    Opponent,
    Promotion,
    Remade,
    Remaking,
    Rollback,
)
from ringrift_cluster.protocol.problems import Problem
from statemachine.commands.models import KeepModel, PromoteModel, ReproduceModel, RollbackModel
from statemachine.errors import Code
from statemachine.evaluation.abtests import difference
from statemachine.evaluation.samples import sample_of
from statemachine.models import lineage, reproductions
from statemachine.models.registry import model_of
from statemachine.schema.models import Model, ModelStatus
from statemachine.state import State
from statemachine.tallies import flipped, games_of, score_of
from statemachine.types import Evidence, MatchResult
from statemachine.work import project_versions

router = APIRouter(tags=["models"], route_class=ApiRoute)

MAX_OPPONENTS = 30


@router.get("/models", dependencies=[READ])
def listing(state: CurrentState, query: Query[ModelFilter]) -> ModelList:
    """Models, newest first."""
    check_status(query.status, ModelStatus)
    rows, after = page_of(
        state.models, query, lambda row: query.config in ("", row.config) and query.status in ("", row.status)
    )
    return ModelList(rows, dict(state.index.champions), after)


@router.get("/models/{digest}", dependencies=[READ])
def show(state: CurrentState, digest: str, query: Query[ModelQuery]) -> ModelView:
    """One model, its gauntlets, and where it comes from.

    It is named by its sha256 or the first digits of that, as `g12`, or as `champion`. The derivation has the code,
    parameters, games and machine time of its training; it stays when these are deleted.
    """
    row = state.models[named_model(state, digest, query.config)]
    derivation = lineage.of_model(state, row.digest)
    gauntlets = [state.gauntlets[name] for name in state.index.tests.get(row.digest, ())]
    opponents = (model_of(test.spec.opponent) for test in gauntlets)
    met = _met(state, row)
    names = short_names(state, (row.digest, row.parent, *opponents, *(model_of(one.player) for one in met)), derivation)
    return ModelView(row, gauntlets, derivation, names, reproductions.missing(state, row), met)


def _met(state: State, row: Model) -> list[Opponent]:
    """Whom a model has met, however it was played."""
    standings = state.index.standings.get(state.index.game_of(row.config), {})
    # The key has both players, so the other pairs, of which there are many, cost next to nothing.
    rows = [standings[key] for key in standings if row.digest in key and standings[key].tally]
    rows.sort(key=lambda one: -games_of(one.tally))
    found = []
    for one in rows[:MAX_OPPONENTS]:
        result = MatchResult(one.a, one.b, one.tally, one.histogram)
        ours = result if model_of(one.a) == row.digest else flipped(result)
        shown = difference(sample_of(ours.tally, ours.histogram), INTERVAL_ERROR)
        figures = (round(x, 1) for x in (shown.elo, shown.low, shown.high))
        found.append(Opponent(ours.b, *score_of(ours.tally), *figures))
    return found


@router.post("/models/keep", dependencies=[ADMIN])
async def keep(call: CurrentCall, body: Body[Keeping]) -> Outcome:
    """Keep a model and what making it again needs, or no longer.

    These are the item that made it, the files that this read, and the version of its code. Retention passes them over.
    """
    model = await read_state(call, lambda state: named_model(state, body.model, body.config))
    return await commit(call, KeepModel(model=model, keep=body.keep, reason=body.reason))


@router.post("/models/reproduce", dependencies=[SUBMIT])
async def reproduce(call: CurrentCall, body: Body[Remaking]) -> Remade:
    """Train a model again.

    The same version of the code, template, parameters, inputs and seed; refused with what has been deleted. The new
    training does not count in the loop of its config, and its model is only a file unless `candidate` is set.
    """

    def ask(state: State) -> tuple[Model, int, list[str]]:
        row = state.models[named_model(state, body.model, body.config)]
        return row, seed_of(row.work), changed_since(state, row)

    row, seed, notes = await read_state(call, ask)
    # The same for a request that is repeated.
    made_up = (call.header(REQUEST_ID) or call.services.new_id())[-8:]
    name = body.work_id or f"reproduction-{row.config}-g{row.generation}-{made_up}"
    command = ReproduceModel(model=row.digest, work=name, seed=seed, candidate=body.candidate)
    done = await commit(call, command)
    return Remade(name, done.result["status"], notes, done.index)


def changed_since(state: State, row: Model) -> list[str]:
    """What a training that runs again finds otherwise than the first one did, a sentence each."""
    made = lineage.maker_of(state, row)
    if made is None:
        return []
    work, job = made
    name = work.spec.template
    template, setting = state.template(name), state.settings.get(f"template/{name}")
    notes = []
    if setting is not None and setting.at_ms > job.granted_at_ms:
        notes.append(f"template/{name} was changed since; the present one runs")
    if template is not None and not job.version and (version := project_versions.run_by(state, job)):
        notes.append(f"its code is that of the node that runs it; the first time that was {version}")
    return notes


@router.post("/models/promote", dependencies=[ADMIN], responses=refuses(Code.EVIDENCE))
async def promote(call: CurrentCall, body: Body[Promotion]) -> Outcome:
    """Make a model the champion, with a reason.

    An operator's word against any verdict: from feature level 2 on also for a rejected model. The reason is kept as
    the evidence and stands in the event.
    """
    evidence = Evidence(kind="operator", note=body.reason)
    model, champion = await _model_and_champion(call, body)
    command = PromoteModel(config=body.config, model=model, previous=body.previous or champion, evidence=evidence)
    return await commit_once(call, command, body.request_id)


@router.post("/models/rollback", dependencies=[ADMIN])
async def rollback(call: CurrentCall, body: Body[Rollback]) -> Outcome:
    """Put a former champion back."""
    model, champion = await _model_and_champion(call, body)
    previous = body.previous or champion
    if not previous:
        raise Problem(Code.NOT_FOUND, f"config {body.config!r} has no champion to roll back from")
    command = RollbackModel(config=body.config, model=model, previous=previous, reason=body.reason)
    return await commit_once(call, command, body.request_id)


async def _model_and_champion(call: Call, body: Promotion) -> tuple[str, str]:
    """The sha256 of the model that a body names, and that of the champion or an empty text."""

    def ask(state: State) -> tuple[str, str]:
        return Roster(state, body.config).model(body.model), state.index.champions.get(body.config, "")

    return await read_state(call, ask)

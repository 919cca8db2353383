"""Searches for the best parameters of a program: start, status, report, cancel, apply."""

from __future__ import annotations

from typing import Any

import msgspec
from fastapi import APIRouter
from msgspec.structs import replace

from executors.engines import heuristic_weights
from executors.text.suggestions import nearest
from ringrift_cluster.api.admission.work import completed, misfits, to_command
from ringrift_cluster.api.call import Call
from ringrift_cluster.api.dependencies import ADMIN, READ, SUBMIT, Body, CurrentCall, CurrentState, Query
from ringrift_cluster.api.feature_levels import level_sentence
from ringrift_cluster.api.reads import page_of, read_state, unknown_config
from ringrift_cluster.api.routing import ApiRoute
from ringrift_cluster.api.writes import commit, id_of
from ringrift_cluster.controllers.evaluation.pairings import group_games
from ringrift_cluster.controllers.experiments.heuristics import evaluation_of
from ringrift_cluster.controllers.experiments.searches import SCORE, file_item, params_of
from ringrift_cluster.protocol.base import Outcome, answer_from, as_text
from ringrift_cluster.protocol.problems import Problem
from ringrift_cluster.protocol.ranges import dimension
from ringrift_cluster.protocol.searches import (
    Best,
    Candidate,
    SearchApply,
    SearchCancel,
    SearchFilter,
    SearchList,
    SearchReport,
    SearchStart,
    SearchState,
)
from statemachine.commands.cluster import ChangeSetting
from statemachine.commands.searches import EndSearch, StartSearch, TellCandidate
from statemachine.commands.work import AddWork
from statemachine.errors import Code
from statemachine.experiments import heuristics
from statemachine.experiments.searches import FAILED, evaluation_name, named
from statemachine.schema.searches import Search, SearchStatus
from statemachine.state import State
from statemachine.types import Dimension

router = APIRouter(tags=["searches"], route_class=ApiRoute)


def _evaluation(body: SearchStart, name: str) -> AddWork | None:
    if body.key and body.evaluation is not None:
        raise Problem(Code.INVALID, "a search has an `evaluation` or a `config`, whose heuristic it is for, not both")
    if body.evaluation is None:
        return None
    item = to_command(body.evaluation, name, 0)
    games = {"games": str(body.games_per_eval)} if body.games_per_eval else {}
    return replace(item, params={**item.params, **games})


@router.post("/cmaes/start", dependencies=[SUBMIT])
async def start(call: CurrentCall, body: Body[SearchStart]) -> Outcome:
    """Search for the best parameters of a program.

    Each candidate is evaluated by an item like `evaluation`, whose parameters it adds to; a template reads them as
    `{name}`. The same search again under its id starts nothing.
    """
    name = id_of(call, body.search_id, "search")
    space = tuple(dimension(key, one) for key, one in body.space.items())
    evaluation = _evaluation(body, name)
    if body.key:
        space, evaluation = await read_state(call, lambda state: _of_heuristic(state, name, body, space))
    elif not space:
        text = "name a game by `board_type` and `num_players`, whose heuristic is tuned, or parameters in `space`"
        raise Problem(Code.INVALID, text)
    command = StartSearch(
        search=name,
        space=space,
        evaluation=evaluation,
        measure=body.measure or (SCORE if body.key else ""),
        maximize=body.maximize or bool(body.key),
        population=body.population_size,
        spare=body.spare,
        generations=body.generations,
        patience=body.patience,
        target="" if body.target is None else as_text(body.target),
        sigma_milli=round(1000 * body.sigma),
        seed=body.seed,
    )
    await _check_evaluation(call, command)
    return await commit(call, command)


def _of_heuristic(
    state: State, name: str, body: SearchStart, space: tuple[Dimension, ...]
) -> tuple[tuple[Dimension, ...], AddWork]:
    """What a search for the weights of a config's heuristic varies, and how it evaluates them."""
    if name in state.searches and (old := state.searches[name].spec).evaluation is not None:
        return space or old.space, old.evaluation
    config, level = state.config(body.key), state.cluster.feature_level
    if config is None:
        raise unknown_config(body.key, state.configs())
    if level < heuristics.LEVEL:
        text = f"a search for the weights of a heuristic {level_sentence(heuristics.LEVEL, level)}"
        raise Problem(Code.INVALID, text)
    template = state.template(config.gate.stage.template)
    space = space or heuristic_weights.known(template.argv if template else ())
    if not space:
        text = f"what the heuristic of template {config.gate.stage.template!r} weighs is not known; name it in `space`"
        raise Problem(Code.INVALID, text)
    if choices := [one.name for one in space if one.choices]:
        raise Problem(Code.INVALID, f"{choices[0]!r} has choices; the weights of a heuristic are numbers")
    games = body.games_per_eval or config.gate.groups_per_job * group_games(config)
    return space, evaluation_of(state, body.key, games)


async def _check_evaluation(call: Call, search: StartSearch) -> None:
    """Raises Problem when the template of a new search does not fit the items that evaluate its candidates."""
    known = call.services.replica.live_state()
    if search.evaluation is None or known is None or search.search in known.searches:
        return
    item = search.evaluation
    found = {one.name: one.choices[0] if one.choices else "0" for one in search.space}
    if wrong := await misfits(call, [completed(known, replace(item, params=params_of(item, found)))]):
        raise Problem(Code.INVALID, wrong[0])


def _test_of(state: State, row: Search) -> str:
    """The test of the best weights that a search found for a heuristic."""
    item = state.work.get(file_item(row.spec.search))
    job = state.jobs.get(item.job) if item is not None else None
    return heuristics.plan_of(job.outputs[0].digest) if job is not None and job.outputs else ""


def state_of(row: Search, detailed: bool, test_id: str = "") -> SearchState:
    """A search for people: its parameters by name, its values as numbers."""
    search, best = row.spec, row.best
    waits = "waits" if row.status is SearchStatus.RUNNING else "cancelled"
    candidates = [
        Candidate(
            number,
            named(search, found),
            float(value) if value not in ("", FAILED) else None,
            "told" if value not in ("", FAILED) else value or waits,
            evaluation_name(search.search, row.generation, number) if search.evaluation else "",
        )
        for number, (found, value) in enumerate(zip(row.candidates, row.values, strict=True))
        if detailed
    ]
    return answer_from(
        SearchState,
        row,
        search,
        search_id=search.search,
        best=Best(float(best.value), named(search, best.candidate), best.generation, best.source) if best else None,
        candidates=candidates,
        test_id=test_id,
    )


@router.get("/cmaes/status", dependencies=[READ])
def status(state: CurrentState, query: Query[SearchFilter]) -> SearchList:
    """Searches, newest first.

    With `search_id` that search alone, and the candidates whose values it waits for.
    """
    if query.search_id:
        row = _search(state, query.search_id)
        return SearchList([state_of(row, detailed=True, test_id=_test_of(state, row))], "")
    rows, after = page_of(state.searches, query, lambda row: True)
    return SearchList([state_of(row, detailed=False) for row in rows], after)


def _search(state: State, name: str) -> Search:
    row = state.searches.get(name)
    if row is None:
        raise Problem(Code.NOT_FOUND, f"no search {name!r} is known{nearest(name, reversed(state.searches))}")
    return row


@router.post("/cmaes/report", dependencies=[SUBMIT])
async def report(call: CurrentCall, body: Body[SearchReport]) -> Outcome:
    """Tell the value of a candidate.

    Counted once. A value for an earlier generation, or another one than was told, is refused.
    """
    value = "" if body.fitness is None else as_text(body.fitness)
    command = TellCandidate(
        search=body.search_id,
        generation=body.generation,
        candidate=body.individual_idx,
        value=value,
        failure=body.error,
        source=body.worker_id,
    )
    return await commit(call, command)


@router.post("/cmaes/cancel", dependencies=[SUBMIT])
async def cancel(call: CurrentCall, body: Body[SearchCancel]) -> Outcome:
    """End a search.

    Its evaluations are cancelled; the best parameters so far stay.
    """
    return await commit(call, EndSearch(body.search_id, SearchStatus.CANCELLED, body.reason or "cancelled"))


@router.post("/cmaes/apply", dependencies=[ADMIN])
async def apply(call: CurrentCall, body: Body[SearchApply]) -> Outcome:
    """Write the best parameters into a setting.

    Other parameters that stand there are kept.
    """
    command = await read_state(call, lambda state: _change(state, body))
    return await commit(call, command)


def _change(state: State, body: SearchApply) -> ChangeSetting:
    """The change of a setting that takes over the best parameters."""
    row = _search(state, body.search_id)
    setting = state.settings.get(body.setting)
    if setting is None:
        raise Problem(Code.NOT_FOUND, f"no setting {body.setting!r} exists")
    if row.best is None:
        raise Problem(Code.CONFLICT, f"search {body.search_id!r} has no value yet")
    value: Any = msgspec.json.decode(setting.value)
    place = value
    for step in body.path.split("."):
        place = place.setdefault(step, {}) if isinstance(place, dict) else None
    if not isinstance(place, dict):
        raise Problem(Code.INVALID, f"setting {body.setting!r} has no object at {body.path!r}")
    place |= named(row.spec, row.best.candidate)
    text = msgspec.json.encode(value).decode()
    return ChangeSetting(body.setting, text, expected_version=setting.version, by=f"search {body.search_id}")

"""Tests of two players: create, result, status, list, cancel."""

from __future__ import annotations

from fastapi import APIRouter

from ringrift_cluster.api.admission.match_plans import (
    PlanRows,
    cancel_plan,
    page_of_plans,
    played,
    read_plan,
    record_games,
    start_plan,
)
from ringrift_cluster.api.dependencies import READ, SUBMIT, Body, CurrentCall, Query
from ringrift_cluster.api.reads import check_status, read_state
from ringrift_cluster.api.routing import ApiRoute
from ringrift_cluster.protocol.abtests import AbTest, AbTestCancel, AbTestGames, AbTestList, AbTestQuery, NewAbTest
from ringrift_cluster.protocol.base import Outcome
from ringrift_cluster.protocol.match_plans import PlanFilter
from statemachine.evaluation.abtests import difference, sample_of_test
from statemachine.evaluation.meetings import Record
from statemachine.evaluation.progress import TEST, read
from statemachine.schema.plans import PlanStatus
from statemachine.state import State
from statemachine.types import Format

router = APIRouter(tags=["tests of two players"], route_class=ApiRoute)


@router.post("/abtest/create", dependencies=[SUBMIT])
async def create(call: CurrentCall, body: Body[NewAbTest]) -> AbTest:
    """Start a test of two players.

    Both play both seats of each opening. The test runs beside others, and no promotion ends it.

    The same test again changes nothing.
    """
    words = (body.model_a, body.model_b)
    form = Format.FIXED if body.fixed else Format.SEQUENTIAL
    more = {"elo": body.elo, "error_milli": round(1_000 * (1 - body.confidence_threshold))}
    command, _ = await start_plan(call, body, body.test_id, words, form, body.target_games, **more)
    return _view(await read_plan(call, command.plan, tests=True))


def _view(found: PlanRows) -> AbTest:
    plan, spec, names = found.plan, found.plan.spec, found.names
    record = Record(plan, found.results)
    error = spec.error_milli / 1000
    (meeting,) = read(plan, found.results).meetings
    a, b = spec.players
    shown = difference(sample_of_test(record, TEST), error)
    won, drawn, lost = record.score(TEST, a, b)
    winner = plan.winner if plan.status is not PlanStatus.RUNNING else meeting.winner
    said = f"{names[winner]} is stronger" if winner else ""
    return AbTest(
        test_id=spec.plan,
        config=spec.config,
        status=plan.status,
        a=a,
        b=b,
        winner=winner,
        verdict="; ".join(filter(None, (said, plan.reason or meeting.note))),
        games=meeting.games,
        target_games=spec.games,
        fixed=spec.format is Format.FIXED,
        wins_a=won,
        draws=drawn,
        wins_b=lost,
        score=shown.score,
        elo=shown.elo,
        elo_low=shown.low,
        elo_high=shown.high,
        confidence=1 - error,
        description=spec.note,
        names=names,
    )


@router.get("/abtest/status", dependencies=[READ])
async def status(call: CurrentCall, query: Query[AbTestQuery]) -> AbTest:
    """What a test has come to.

    `elo` is how much stronger a is than b, from these games alone.
    """
    return _view(await read_plan(call, query.test_id, query, tests=True))


@router.get("/abtest/list", dependencies=[READ])
async def listing(call: CurrentCall, query: Query[PlanFilter]) -> AbTestList:
    """Tests of two players, newest first."""
    check_status(query.status, PlanStatus)

    def ask(state: State) -> tuple[list[PlanRows], str]:
        rows, after = page_of_plans(state, query, tests=True)
        return played(state, rows), after

    found, after = await read_state(call, ask, query)
    return AbTestList([_view(one) for one in found], after)


@router.post("/abtest/result", dependencies=[SUBMIT])
async def result(call: CurrentCall, body: Body[AbTestGames]) -> Outcome:
    """Count games of a test that were played elsewhere.

    Counted once by `game_id`, for the test and for the ratings.
    """
    return await record_games(call, body, body.test_id, ("model_a", "model_b"), tests=True)


@router.post("/abtest/cancel", dependencies=[SUBMIT])
async def cancel(call: CurrentCall, body: Body[AbTestCancel]) -> Outcome:
    """End a test of two players.

    What waits is taken out of the queue. Games that were counted stay in the ratings.
    """
    return await cancel_plan(call, body.test_id, body.reason, tests=True)

"""Routes that create, inspect and cancel A/B tests between two players, and record their results."""

from __future__ import annotations

from fastapi import APIRouter

from ringrift_cluster.api.admission.match_plans import (
    PlanDisplayData,
    cancel_plan,
    page_of_plans,
    read_plan,
    record_external_games,
    snapshot_plans,
    start_plan,
)
from ringrift_cluster.api.dependencies import READ, SUBMIT, Body, CurrentCall, Query
from ringrift_cluster.api.reads import read_state, validate_status_filter
from ringrift_cluster.api.routing import ApiRoute
from ringrift_cluster.protocol.abtests import AbTest, AbTestCancel, AbTestGames, AbTestList, AbTestQuery, NewAbTest
from ringrift_cluster.protocol.base import Outcome
from ringrift_cluster.protocol.match_plans import PlanFilter
from statemachine.evaluation.abtests import estimate_elo_difference, first_player_sample
from statemachine.evaluation.meetings import PlanScoreboard
from statemachine.evaluation.progress import TEST, read
from statemachine.schema.plans import PlanStatus
from statemachine.state import State
from statemachine.types import Format

router = APIRouter(tags=["abtests"], route_class=ApiRoute)


@router.post("/abtest/create", dependencies=[SUBMIT])
async def create(call: CurrentCall, body: Body[NewAbTest]) -> AbTest:
    """Start an A/B test between two players.

    Each player plays both sides of every opening. The A/B test runs in parallel with other evaluations and is not
    stopped by a promotion.

    Repeating the same request has no effect.
    """
    player_names = (body.model_a, body.model_b)
    plan_format = Format.FIXED if body.fixed else Format.SEQUENTIAL
    test_options = {"elo": body.elo, "error_milli": round(1_000 * (1 - body.confidence_threshold))}
    command, _ = await start_plan(
        call, body, body.test_id, player_names, plan_format, body.target_games, **test_options
    )
    return _abtest_view(await read_plan(call, command.plan, tests=True))


def _abtest_view(plan_rows: PlanDisplayData) -> AbTest:
    plan, spec, names = plan_rows.plan, plan_rows.plan.spec, plan_rows.names
    record = PlanScoreboard(plan, plan_rows.results)
    error_rate = spec.error_milli / 1000
    (meeting,) = read(plan, plan_rows.results).meetings
    a, b = spec.players
    elo_difference = estimate_elo_difference(first_player_sample(record, TEST), error_rate)
    won, drawn, lost = record.score(TEST, a, b)
    winner = plan.winner if plan.status is not PlanStatus.RUNNING else meeting.winner
    winner_message = f"{names[winner]} is stronger" if winner else ""
    return AbTest(
        test_id=spec.plan,
        config=spec.config,
        status=plan.status,
        a=a,
        b=b,
        winner=winner,
        verdict="; ".join(filter(None, (winner_message, plan.reason or meeting.note))),
        games=meeting.games,
        target_games=spec.games,
        fixed=spec.format is Format.FIXED,
        wins_a=won,
        draws=drawn,
        wins_b=lost,
        score=elo_difference.score,
        elo=elo_difference.elo,
        elo_low=elo_difference.low,
        elo_high=elo_difference.high,
        confidence=1 - error_rate,
        description=spec.note,
        names=names,
    )


@router.get("/abtest/status", dependencies=[READ])
async def status(call: CurrentCall, query: Query[AbTestQuery]) -> AbTest:
    """Get the status and results of an A/B test.

    `elo` is the Elo advantage of player `a` over player `b`, computed only from the games of this A/B test.
    """
    return _abtest_view(await read_plan(call, query.test_id, query, tests=True))


@router.get("/abtest/list", dependencies=[READ])
async def listing(call: CurrentCall, query: Query[PlanFilter]) -> AbTestList:
    """List A/B tests, newest first."""
    validate_status_filter(query.status, PlanStatus)

    def ask(state: State) -> tuple[list[PlanDisplayData], str]:
        rows, after = page_of_plans(state, query, tests=True)
        return snapshot_plans(state, rows), after

    plans, after = await read_state(call, ask, query)
    return AbTestList([_abtest_view(plan) for plan in plans], after)


@router.post("/abtest/result", dependencies=[SUBMIT])
async def result(call: CurrentCall, body: Body[AbTestGames]) -> Outcome:
    """Record A/B test games that were played outside the cluster.

    The games count toward the A/B test and the ratings. Submissions are deduplicated by `game_id`.
    """
    return await record_external_games(call, body, body.test_id, ("model_a", "model_b"), tests=True)


@router.post("/abtest/cancel", dependencies=[SUBMIT])
async def cancel(call: CurrentCall, body: Body[AbTestCancel]) -> Outcome:
    """Cancel an A/B test.

    Pending work items are removed from the queue. Games that were already recorded still count toward the ratings.
    """
    return await cancel_plan(call, body.test_id, body.reason, tests=True)

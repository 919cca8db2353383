"""Tournaments of models and baselines: start, bracket, results from outside, list, cancel."""

from __future__ import annotations

import asyncio

from fastapi import APIRouter
from msgspec import structs

from ringrift_cluster.api.admission.match_plans import (
    PlanRows,
    cancel_plan,
    page_of_plans,
    read_format,
    read_plan,
    record_games,
    start_plan,
)
from ringrift_cluster.api.context import Services
from ringrift_cluster.api.dependencies import READ, SUBMIT, Body, CurrentCall, CurrentState, Query
from ringrift_cluster.api.reads import check_status, split_commas
from ringrift_cluster.api.routing import ApiRoute
from ringrift_cluster.monitoring.ratings import INTERVAL_ERROR
from ringrift_cluster.protocol.base import Outcome
from ringrift_cluster.protocol.match_plans import PlanFilter
from ringrift_cluster.protocol.problems import Problem
from ringrift_cluster.protocol.tournaments import (
    MatchGames,
    MatchView,
    NewTournament,
    Place,
    Tournament,
    TournamentCancel,
    TournamentLine,
    TournamentList,
    TournamentQuery,
    TournamentStarted,
)
from statemachine.errors import Code
from statemachine.evaluation.abtests import half_interval
from statemachine.evaluation.elo import UNANCHORED_ELO
from statemachine.evaluation.meetings import NOBODY, Line, Meeting, Results
from statemachine.evaluation.progress import read
from statemachine.schema.plans import Plan, PlanStatus
from statemachine.tallies import ConfigResults
from statemachine.types import Format

router = APIRouter(tags=["tournaments"], route_class=ApiRoute)

#: pairs that have met, of which ratings are computed
MAX_RATED = 5_000


@router.post("/tournament/start", dependencies=[SUBMIT])
async def start(call: CurrentCall, body: Body[NewTournament]) -> TournamentStarted:
    """Start a tournament.

    Its matches are evaluations like any other, a little less urgent than the tests that decide promotions.

    The same tournament again changes nothing. An unknown player is named, with those that are meant perhaps.
    """
    form = read_format(body.format)
    words = split_commas(body.players if isinstance(body.players, str) else ",".join(body.players))
    if body.rounds and form is not Format.SWISS:
        raise Problem(Code.INVALID, f"only a swiss tournament has a number of rounds; a {form} has as many as it needs")
    command, outcome = await start_plan(call, body, body.tournament_id, words, form, body.games, rounds=body.rounds)
    return TournamentStarted(command.plan, outcome.result["status"], form, [*command.players], outcome.index)


@router.get("/tournament/bracket", dependencies=[READ])
async def bracket(call: CurrentCall, query: Query[TournamentQuery]) -> Tournament:
    """Matches and standings of a tournament.

    Computed from the counted matches. `elo` is the distance from the mean of the players, from these games alone.
    """
    found = await read_plan(call, query.tournament_id, query, tests=False)
    return await asyncio.to_thread(_view, found, await _ratings(call.services, found))


def _view(found: PlanRows, elo: dict[str, tuple[float, float]]) -> Tournament:
    plan, spec = found.plan, found.plan.spec
    reading = read(plan, found.results)
    return Tournament(
        tournament_id=spec.plan,
        config=spec.config,
        format=spec.format,
        status=plan.status,
        winner=plan.winner,
        reason=plan.reason,
        description=spec.note,
        games=spec.games,
        matches_done=sum(one.over and NOBODY not in (one.a, one.b) for one in reading.meetings),
        matches=[match_view(one) for one in reading.meetings],
        standings=[_place(line, *elo.get(line.player, (None, None))) for line in reading.table],
        names=found.names,
    )


def _place(line: Line, elo: float | None, elo_error: float | None) -> Place:
    halves = {name: getattr(line, name) / 2 for name in ("points", "opponents", "game_points")}
    return Place(**structs.asdict(line) | halves, elo=elo, elo_error=elo_error)


def match_view(one: Meeting) -> MatchView:
    status = "over" if one.over else "waiting" if one.a is None or one.b is None else "open"
    points = one.points_a / 2, one.points_b / 2
    return MatchView(one.name, one.round, one.a, one.b, *points, one.games, status, one.winner, one.note)


async def _ratings(services: Services, found: PlanRows) -> dict[str, tuple[float, float]]:
    """The players' distances from their mean, with half of the interval.

    None while some have not met, over others; and none for more pairs than can be fitted in a moment.
    """
    results = found.results
    if len(results) > MAX_RATED or not _connected(results):
        return {}
    table = ConfigResults(f"plan {found.plan.spec.plan}", tuple(results.values()), {})
    rows = await services.ratings.of(table, pinned={})
    half = half_interval(INTERVAL_ERROR)
    return {row.participant: (row.elo - UNANCHORED_ELO, half * row.stderr) for row in rows}


def _connected(results: Results) -> bool:
    """Whether everybody who played can be compared with everybody else who did."""
    groups: list[set[str]] = []
    for pair in ({row.a, row.b} for row in results.values()):
        met = [group for group in groups if not group.isdisjoint(pair)]
        groups = [group for group in groups if group.isdisjoint(pair)]
        groups.append(pair.union(*met))
    return len(groups) == 1


@router.post("/tournament/result", dependencies=[SUBMIT])
async def result(call: CurrentCall, body: Body[MatchGames]) -> Outcome:
    """Count games of a match that were played elsewhere.

    Counted once by `game_id`, for the bracket and for the ratings. Only a match that is open takes games.
    """
    return await record_games(call, body, body.tournament_id, (body.a, body.b), tests=False, match=body.match)


@router.get("/tournament/list", dependencies=[READ])
def listing(state: CurrentState, query: Query[PlanFilter]) -> TournamentList:
    """Tournaments, newest first."""
    check_status(query.status, PlanStatus)
    rows, after = page_of_plans(state, query, tests=False)
    return TournamentList([_line(row) for row in rows], after)


def _line(row: Plan) -> TournamentLine:
    spec, players = row.spec, len(row.spec.players)
    return TournamentLine(spec.plan, spec.config, spec.format, row.status, players, spec.games, row.winner, row.reason)


@router.post("/tournament/cancel", dependencies=[SUBMIT])
async def cancel(call: CurrentCall, body: Body[TournamentCancel]) -> Outcome:
    """End a tournament.

    What waits is taken out of the queue. Games that were counted stay in the ratings.
    """
    return await cancel_plan(call, body.tournament_id, body.reason, tests=False)

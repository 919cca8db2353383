"""Routes for tournaments of models and baselines."""

from __future__ import annotations

import asyncio

from ringrift_cluster.api.call import RequestContext
from ringrift_cluster.api.dependencies import READ
from ringrift_cluster.api.reads import read_state
from ringrift_cluster.api.router import Router
from ringrift_cluster.api.writes import commit_command, identify_sender
from ringrift_cluster.operations.evaluation import external_games, match_plans, new_plans, tournament_views
from ringrift_cluster.protocol.base import Outcome
from ringrift_cluster.protocol.tournaments import (
    MatchGames,
    NewTournament,
    Tournament,
    TournamentQuery,
    TournamentStarted,
)

router = Router("tournaments")
router.add_reads({"/tournament/list": tournament_views.list_tournaments})


@router.write
async def start_tournament(call: RequestContext, body: NewTournament) -> TournamentStarted:
    sender = identify_sender(call)
    command = await read_state(call, lambda state: new_plans.build_tournament_command(state, body, sender))
    outcome = await commit_command(call, command)
    plan_rows = await read_state(
        call, lambda state: match_plans.read_plan_for_display(state, command.plan, tests=False)
    )
    status = outcome.result["status"]
    return TournamentStarted(
        command.plan, status, command.format, [*command.players], outcome.index, plan_rows.conditions
    )


@router.get("/tournament/bracket", dependencies=[READ])
async def get_tournament_bracket(call: RequestContext, query: TournamentQuery) -> Tournament:
    """Get a tournament's matches and standings.

    The standings are computed from the recorded matches. `elo` is relative to the mean of all players and uses only
    this tournament's games.
    """
    plan_rows = await read_state(
        call, lambda state: match_plans.read_plan_for_display(state, query.tournament_id, tests=False), query
    )
    results = tournament_views.select_results_to_rate(plan_rows)
    rankings = await call.services.tournament_ratings.get_rankings(results) if results is not None else ()
    return await asyncio.to_thread(tournament_views.build_tournament_view, plan_rows, rankings)


@router.write
async def record_tournament_games(call: RequestContext, body: MatchGames) -> Outcome:
    plan_rows, is_retry = await read_state(
        call,
        lambda state: (
            match_plans.read_plan_for_display(state, body.tournament_id, tests=False),
            body.game_id in state.matches,
        ),
    )
    command = await asyncio.to_thread(external_games.build_tournament_games_command, body, plan_rows, is_retry)
    return await commit_command(call, command)

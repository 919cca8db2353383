"""Routes that compare players: tests of any kind, A/B tests, gating tests (gauntlets) and tournaments."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from functools import partial

from ringrift_cluster.api.call import RequestContext
from ringrift_cluster.api.dependencies import READ
from ringrift_cluster.api.reads import read_state
from ringrift_cluster.api.router import Router
from ringrift_cluster.api.writes import commit_command, identify_sender, record_audit_event
from ringrift_cluster.operations.evaluation import (
    abtest_views,
    external_games,
    gauntlets,
    match_plans,
    new_plans,
    new_tests,
    player_test_views,
    player_tests,
    tournament_views,
)
from ringrift_cluster.operations.evaluation.player_test_names import PlayerTestNames
from ringrift_cluster.protocol.abtests import AbTest, AbTestList, AbTestQuery, NewAbTest
from ringrift_cluster.protocol.base import Outcome, View
from ringrift_cluster.protocol.gauntlets import GauntletQuery, GauntletRun
from ringrift_cluster.protocol.match_plans import PlanFilter
from ringrift_cluster.protocol.player_tests import PlayerTest, PlayerTestFilter, PlayerTestList, PlayerTestQuery
from ringrift_cluster.protocol.sprt import SprtHistory
from ringrift_cluster.protocol.tournaments import (
    MatchGames,
    NewTournament,
    Tournament,
    TournamentQuery,
    TournamentStarted,
)
from statemachine.evaluation.reviews import TwoPlayerTest
from statemachine.state import State

router = Router("tests")
router.add_reads({"/players/choices": new_tests.list_test_choices})
abtest_router = Router("abtests")
abtest_router.add_reads({"/abtest/status": abtest_views.get_abtest_status})
gauntlet_router = Router("gauntlets")
gauntlet_router.add_reads({"/gauntlet/results": gauntlets.list_gauntlets})
tournament_router = Router("tournaments")
tournament_router.add_reads({"/tournament/list": tournament_views.list_tournaments})


@router.get("/tests", dependencies=[READ])
async def list_tests(call: RequestContext, query: PlayerTestFilter) -> PlayerTestList:
    """List gating tests, regression tests and A/B tests, newest first.

    `POST /abtest/create` and `POST /gauntlet/run` start a test. `POST /abtest/cancel` cancels an A/B test, and
    `POST /gauntlet/cancel` a test of another kind.
    """
    snapshot, after = await _read_with_names(
        call, lambda state, names: player_tests.read_test_page(state, names, query), query
    )
    return PlayerTestList(snapshot.build_rows(), after)


@router.get("/tests/{test_id:any}", dependencies=[READ])
async def get_test(call: RequestContext, test_id: str, query: PlayerTestQuery) -> PlayerTest:
    """Get the result of a test of any kind.

    `test_id` is the ID or the name of the test. The config can be left out of a name that is unique without it. The
    verdict is final when `result` is not `running` and `review.needs_recheck` is false.
    """
    snapshot = await _read_with_names(
        call, lambda state, names: player_tests.read_test(state, names, test_id, query), query
    )
    return snapshot.build_rows()[0]


async def _read_with_names[T](call: RequestContext, query: Callable[[State, PlayerTestNames], T], view: View) -> T:
    """Run a query once all tests have names. The first request for a long history needs several reads for that."""
    names = call.services.test_names

    def query_if_named(state: State) -> T | None:
        return query(state, names) if names.name_new_tests(state) else None

    result = await read_state(call, query_if_named, view)
    while result is None:
        result = await read_state(call, query_if_named)
    return result


@abtest_router.write
async def start_abtest(call: RequestContext, body: NewAbTest) -> AbTest:
    sender = identify_sender(call)
    command = await read_state(call, lambda state: new_plans.build_abtest_command(state, body, sender))
    await commit_command(call, command)
    return await read_state(call, partial(abtest_views.get_abtest_status, query=AbTestQuery(test_id=command.plan)))


@abtest_router.get("/abtest/history", dependencies=[READ])
async def get_abtest_history(call: RequestContext, query: AbTestQuery) -> SprtHistory:
    """Get the log-likelihood ratio and the Elo estimate of an A/B test over time."""
    find_test = partial(match_plans.find_tournament_or_abtest, name=query.test_id, tests=True)
    return await _read_history(call, find_test, query)


@abtest_router.get("/abtest/list", dependencies=[READ])
async def list_abtests(call: RequestContext, query: PlanFilter) -> AbTestList:
    """List A/B tests, newest first."""
    tests, after = await read_state(call, partial(abtest_views.read_abtest_page, query=query), query)
    return AbTestList([abtest_views.build_abtest_view(test) for test in tests], after)


@gauntlet_router.write
async def start_gauntlet(call: RequestContext, body: GauntletRun) -> Outcome:
    name = identify_sender(call).choose_resource_id(body.gauntlet_id, "gauntlet")
    command = await read_state(call, lambda state: gauntlets.build_start_gauntlet_command(state, body, name))
    outcome = await commit_command(call, command)
    if body.reason and "repeat" not in outcome.result:
        await record_audit_event(call, "gauntlet.start", f"{name}: {body.reason}", unnamed="somebody")
    return outcome


@gauntlet_router.get("/gauntlet/history", dependencies=[READ])
async def get_gauntlet_history(call: RequestContext, query: GauntletQuery) -> SprtHistory:
    """Get the log-likelihood ratio and the Elo estimate of a gating test over time."""
    return await _read_history(call, partial(gauntlets.find_gauntlet, name=query.gauntlet_id), query)


async def _read_history(call: RequestContext, find_test: Callable[[State], TwoPlayerTest], view: View) -> SprtHistory:
    games = await read_state(call, lambda state: player_test_views.read_test_and_matches(state, find_test(state)), view)
    return await asyncio.to_thread(player_test_views.build_test_history, *games)


@tournament_router.write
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


@tournament_router.get("/tournament/bracket", dependencies=[READ])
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


@tournament_router.write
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

"""Routes that start, inspect and cancel tournaments of models and baselines, and record external results."""

from __future__ import annotations

import asyncio

from msgspec import structs

from executors.engines.player_options import rejoin_players_with_options
from ringrift_cluster.api.call import RequestContext
from ringrift_cluster.api.context import Services
from ringrift_cluster.api.dependencies import READ, SUBMIT
from ringrift_cluster.api.match_plans import (
    cancel_tournament_or_abtest,
    read_tournament_or_abtest,
    record_external_games,
    start_tournament_or_abtest,
)
from ringrift_cluster.api.router import Router
from ringrift_cluster.monitoring.ratings import INTERVAL_ERROR
from ringrift_cluster.operations.evaluation.conditions import build_conditions_view
from ringrift_cluster.operations.evaluation.match_plans import (
    MatchPlanDisplayData,
    paginate_tournaments_or_abtests,
    parse_tournament_format,
)
from ringrift_cluster.operations.evaluation.players import PlayerNameResolver
from ringrift_cluster.operations.lookups import split_commas, validate_status_filter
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
from statemachine.evaluation.abtests import critical_z_value
from statemachine.evaluation.elo import UNANCHORED_ELO
from statemachine.evaluation.meetings import NOBODY, MatchState, Results, StandingsRow
from statemachine.evaluation.progress import compute_plan_state
from statemachine.schema.matches import Faults
from statemachine.schema.plans import Plan, PlanStatus
from statemachine.state import State
from statemachine.tallies import ConfigResults
from statemachine.types import Format

router = Router("tournaments")

#: Maximum number of pairings for which tournament ratings are computed.
MAX_RATED_PAIRINGS = 5_000


@router.post("/tournament/start", dependencies=[SUBMIT])
async def start_tournament(call: RequestContext, body: NewTournament) -> TournamentStarted:
    """Start a tournament.

    Its matches run as ordinary evaluation jobs, at a slightly lower priority than gating tests.

    Repeating the same request has no effect. If a player is unknown, the error suggests similar names.
    """
    plan_format = parse_tournament_format(body.format)
    player_list = body.players if isinstance(body.players, str) else ",".join(body.players)
    player_names = rejoin_players_with_options(split_commas(player_list))
    if body.rounds and plan_format is not Format.SWISS:
        raise Problem(Code.INVALID, f"`rounds` applies only to swiss tournaments; omit it for the {plan_format} format")
    command, outcome = await start_tournament_or_abtest(
        call, body, body.tournament_id, player_names, plan_format, body.games, rounds=body.rounds
    )
    plan_rows = await read_tournament_or_abtest(call, command.plan, tests=False)
    status = outcome.result["status"]
    return TournamentStarted(command.plan, status, plan_format, [*command.players], outcome.index, plan_rows.conditions)


@router.get("/tournament/bracket", dependencies=[READ])
async def get_tournament_bracket(call: RequestContext, query: TournamentQuery) -> Tournament:
    """Get a tournament's matches and standings.

    The standings are computed from the recorded matches. `elo` is relative to the mean of all players and uses only
    this tournament's games.
    """
    plan_rows = await read_tournament_or_abtest(call, query.tournament_id, query, tests=False)
    return await asyncio.to_thread(
        _build_tournament_view, plan_rows, await _fit_relative_elo_ratings(call.services, plan_rows)
    )


def _build_tournament_view(plan_rows: MatchPlanDisplayData, elo: dict[str, tuple[float, float]]) -> Tournament:
    plan, spec = plan_rows.plan, plan_rows.plan.spec
    reading = compute_plan_state(plan, plan_rows.results)
    return Tournament(
        tournament_id=spec.plan,
        config=spec.config,
        format=spec.format,
        status=plan.status,
        winner=plan.winner,
        reason=plan.reason,
        description=spec.note,
        games=spec.games,
        matches_done=sum(pairing.over and NOBODY not in (pairing.a, pairing.b) for pairing in reading.meetings),
        matches=[build_match_view(pairing) for pairing in reading.meetings],
        standings=[
            _build_standing_view(line, plan_rows.faults_by_player.get(line.player), *elo.get(line.player, (None, None)))
            for line in reading.table
        ],
        names=plan_rows.names,
        conditions=plan_rows.conditions,
    )


def _build_standing_view(
    line: StandingsRow, faults: Faults | None, elo: float | None, elo_error: float | None
) -> Place:
    points = {name: getattr(line, name) / 2 for name in ("points", "opponents", "game_points")}
    place = Place(**structs.asdict(line) | points, elo=elo, elo_error=elo_error)
    if faults is None:
        return place
    return structs.replace(place, crashes=faults.crashes_a, time_losses=faults.time_losses_a)


def build_match_view(pairing: MatchState) -> MatchView:
    if pairing.over:
        status = "over"
    elif pairing.a is None or pairing.b is None:
        status = "waiting"
    else:
        status = "open"
    points = pairing.points_a / 2, pairing.points_b / 2
    return MatchView(
        pairing.name, pairing.round, pairing.a, pairing.b, *points, pairing.games, status, pairing.winner, pairing.note
    )


async def _fit_relative_elo_ratings(
    services: Services, plan_rows: MatchPlanDisplayData
) -> dict[str, tuple[float, float]]:
    """Return each player's Elo relative to the mean, with the half-width of its confidence interval.

    The result is empty if some players are not yet connected through common opponents, or if there are too many
    pairings to fit quickly.
    """
    results = plan_rows.results
    if len(results) > MAX_RATED_PAIRINGS or not _results_connect_all_players(results):
        return {}
    table = ConfigResults(f"plan {plan_rows.plan.spec.plan}", tuple(results.values()), {}, counts_all_pairs=True)
    rankings = await services.tournament_ratings.get_rankings(table)
    half_width = critical_z_value(INTERVAL_ERROR)
    return {ranking.participant: (ranking.elo - UNANCHORED_ELO, half_width * ranking.stderr) for ranking in rankings}


def _results_connect_all_players(results: Results) -> bool:
    """Return whether the results connect all players, directly or through common opponents."""
    groups: list[set[str]] = []
    for pair in ({result.a, result.b} for result in results.values()):
        overlapping = [group for group in groups if not group.isdisjoint(pair)]
        groups = [group for group in groups if group.isdisjoint(pair)]
        groups.append(pair.union(*overlapping))
    return len(groups) == 1


@router.post("/tournament/result", dependencies=[SUBMIT])
async def record_tournament_result(call: RequestContext, body: MatchGames) -> Outcome:
    """Record tournament games that were played outside the cluster.

    The games count toward the standings and the ratings. Submissions are deduplicated by `game_id`. The match must
    still be open.
    """
    return await record_external_games(call, body, body.tournament_id, (body.a, body.b), tests=False, match=body.match)


@router.get("/tournament/list", dependencies=[READ])
def list_tournaments(state: State, query: PlanFilter) -> TournamentList:
    """List tournaments, newest first."""
    validate_status_filter(query.status, PlanStatus)
    plans, after = paginate_tournaments_or_abtests(state, query, tests=False)
    return TournamentList([_summarize_tournament(state, plan) for plan in plans], after)


def _summarize_tournament(state: State, plan: Plan) -> TournamentLine:
    spec, players = plan.spec, len(plan.spec.players)
    winner_name = (
        PlayerNameResolver(state, spec.config).build_display_names(spec.players)[plan.winner] if plan.winner else ""
    )
    return TournamentLine(
        spec.plan,
        spec.config,
        spec.format,
        plan.status,
        players,
        spec.games,
        plan.winner,
        plan.reason,
        spec.note,
        winner_name,
        build_conditions_view(state, plan),
    )


@router.post("/tournament/cancel", dependencies=[SUBMIT])
async def cancel_tournament(call: RequestContext, body: TournamentCancel) -> Outcome:
    """Cancel a tournament.

    Pending work items are removed from the queue. Games that were already recorded still count toward the ratings.
    """
    return await cancel_tournament_or_abtest(call, body.tournament_id, body.reason, tests=False)

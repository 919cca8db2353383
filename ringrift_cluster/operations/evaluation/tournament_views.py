"""Builds the API views of tournaments: their matches, standings and ratings."""

from __future__ import annotations

from collections.abc import Iterable

from msgspec import structs

from ringrift_cluster.monitoring.ratings import INTERVAL_ERROR
from ringrift_cluster.operations.evaluation.conditions import build_conditions_view
from ringrift_cluster.operations.evaluation.match_plans import MatchPlanDisplayData, paginate_tournaments_or_abtests
from ringrift_cluster.operations.evaluation.players import PlayerNameResolver
from ringrift_cluster.protocol.base import build_struct_from_attributes
from ringrift_cluster.protocol.match_plans import PlanFilter
from ringrift_cluster.protocol.tournaments import (
    MatchView,
    Place,
    Tournament,
    TournamentLine,
    TournamentList,
)
from statemachine.evaluation.abtests import critical_z_value
from statemachine.evaluation.elo import UNANCHORED_ELO
from statemachine.evaluation.meetings import NOBODY, MatchState, Results, StandingsRow
from statemachine.evaluation.progress import compute_plan_state
from statemachine.query_results import Ranking
from statemachine.schema.matches import Faults
from statemachine.schema.plans import Plan
from statemachine.state import State
from statemachine.tallies import ConfigResults

#: Maximum number of pairings for which tournament ratings are computed.
MAX_RATED_PAIRINGS = 5_000


def build_tournament_view(plan_rows: MatchPlanDisplayData, rankings: Iterable[Ranking]) -> Tournament:
    ratings = {ranking.participant: ranking for ranking in rankings}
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
            _build_standing_view(line, plan_rows.faults_by_player.get(line.player), ratings.get(line.player))
            for line in reading.table
        ],
        names=plan_rows.names,
        conditions=plan_rows.conditions,
    )


def _build_standing_view(line: StandingsRow, faults: Faults | None, rating: Ranking | None) -> Place:
    points = {name: getattr(line, name) / 2 for name in ("points", "opponents", "game_points")}
    return Place(
        **structs.asdict(line) | points,
        elo=rating.elo - UNANCHORED_ELO if rating else None,
        elo_error=critical_z_value(INTERVAL_ERROR) * rating.stderr if rating else None,
        crashes=faults.crashes_a if faults else None,
        time_losses=faults.time_losses_a if faults else None,
    )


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


def select_results_to_rate(plan_rows: MatchPlanDisplayData) -> ConfigResults | None:
    """Return None if there are too many pairings to fit quickly, or if no common opponents connect some players yet."""
    results = plan_rows.results
    if len(results) > MAX_RATED_PAIRINGS or not _results_connect_all_players(results):
        return None
    return ConfigResults(f"plan {plan_rows.plan.spec.plan}", tuple(results.values()), {}, counts_all_pairs=True)


def _results_connect_all_players(results: Results) -> bool:
    """Return whether the results connect all players, directly or through common opponents."""
    groups: list[set[str]] = []
    for pair in ({result.a, result.b} for result in results.values()):
        overlapping = [group for group in groups if not group.isdisjoint(pair)]
        groups = [group for group in groups if group.isdisjoint(pair)]
        groups.append(pair.union(*overlapping))
    return len(groups) == 1


def list_tournaments(state: State, query: PlanFilter) -> TournamentList:
    """List tournaments, newest first."""
    plans, after = paginate_tournaments_or_abtests(state, query, tests=False)
    return TournamentList([_summarize_tournament(state, plan) for plan in plans], after)


def _summarize_tournament(state: State, plan: Plan) -> TournamentLine:
    spec = plan.spec
    names = PlayerNameResolver(state, spec.config).build_display_names(spec.players) if plan.winner else {}
    return build_struct_from_attributes(
        TournamentLine,
        plan,
        spec,
        tournament_id=spec.plan,
        players=len(spec.players),
        games=spec.games,
        description=spec.note,
        winner_name=names.get(plan.winner, ""),
        conditions=build_conditions_view(state, plan),
    )

"""Routes for the Elo ratings of models and baselines, and for the match results from which they are computed."""

from __future__ import annotations

import asyncio

from ringrift_cluster.api.call import RequestContext
from ringrift_cluster.api.dependencies import READ, SUBMIT
from ringrift_cluster.api.reads import read_state, read_state_per_key
from ringrift_cluster.api.router import Router
from ringrift_cluster.api.writes import commit_command
from ringrift_cluster.controllers.evaluation.rating_sources import RatingSource, read_rating_source
from ringrift_cluster.controllers.experiments.branch_results import HOUR_MS
from ringrift_cluster.monitoring import champion_history
from ringrift_cluster.monitoring.alerts import deviations
from ringrift_cluster.monitoring.model_games import InheritedGames, read_inherited_games
from ringrift_cluster.operations.evaluation.matches import list_matches
from ringrift_cluster.operations.lookups import resolve_config_filter
from ringrift_cluster.operations.models import rating_views
from ringrift_cluster.protocol.base import Outcome, View
from ringrift_cluster.protocol.champions import ChampionHistory, ChampionHistoryQuery
from ringrift_cluster.protocol.elo import EloHistory, GenerationsQuery, RankingQuery, RankingTable
from ringrift_cluster.protocol.matches import NodeResults
from statemachine.commands.matches import RecordMatch
from statemachine.schema.champions import ChampionPeriod
from statemachine.state import State

router = Router("elo")
router.add_reads({"/matches": list_matches})

DAY_MS = 24 * HOUR_MS


@router.get("/elo/rankings", dependencies=[READ])
async def list_elo_rankings(call: RequestContext, query: RankingQuery) -> RankingTable:
    """List Elo ratings, highest first.

    Ratings are fitted with a Bradley-Terry model in which the baselines have fixed ratings. `stderr` is derived from
    the Fisher information. Lopsided results and the games that promoted a model have less weight.

    The ratings of a long history come from the last fit of this node, at any `consistency`.
    """

    sources = await read_state_per_key(
        call, lambda state: resolve_config_filter(state, query.config), read_rating_source, query
    )
    fits = {source.config: await call.services.ratings.require_fit(source) for source in sources}
    outdated = [source.config for source in sources if call.services.ratings.is_outdated(source)]
    return RankingTable({config: fit.list_players(config) for config, fit in fits.items()}, outdated)


@router.get("/elo/history", dependencies=[READ])
async def get_elo_history(call: RequestContext, query: GenerationsQuery) -> EloHistory:
    """Get Elo ratings by model generation.

    Each model is rated with the search settings that it has played with most often. The ratings use all games up to
    the last fit, so later games can change the ratings of earlier generations. Each model is listed once;
    `GET /elo/champions` lists every period as champion.
    """

    def read_config(state: State, config: str) -> tuple[RatingSource, InheritedGames]:
        return read_rating_source(state, config), read_inherited_games(state, config)

    generations = {}
    outdated = []
    for source, inherited_games in await read_state_per_key(
        call, lambda state: resolve_config_filter(state, query.config), read_config, query
    ):
        fit = await call.services.ratings.require_fit(source)
        if call.services.ratings.is_outdated(source):
            outdated.append(source.config)
        generations[source.config] = rating_views.list_generations(fit, source.config, inherited_games, query)
    return EloHistory(generations, outdated)


@router.get("/elo/champions", dependencies=[READ])
async def get_champion_history(call: RequestContext, query: ChampionHistoryQuery) -> ChampionHistory:
    """List every period as champion, with its cause and rating.

    A promotion or a rollback adds a period and changes no earlier period. The ratings use all games up to the last fit.
    The rating of a later champion is an estimate.
    """

    def read_config(state: State, config: str) -> tuple[RatingSource, list[ChampionPeriod], InheritedGames]:
        return *champion_history.read_source_and_periods(state, config), read_inherited_games(state, config)

    histories = await read_state_per_key(
        call, lambda state: resolve_config_filter(state, query.config), read_config, query
    )
    day_start_ms = call.services.read_clock().find_earliest_time_ms(DAY_MS)
    configs = {}
    for source, periods, inherited_games in histories:
        ratings = await call.services.ratings.get_ratings(source)
        configs[source.config] = rating_views.build_champions_view(
            periods, ratings, inherited_games, query.limit, day_start_ms
        )
    return ChampionHistory(configs)


@router.post("/elo/match", dependencies=[SUBMIT])
async def record_match(call: RequestContext, body: RecordMatch) -> Outcome:
    """Record a match result.

    Results are deduplicated by match ID. A repeated request with the same content returns the original response.
    """
    return await commit_command(call, body)


@router.get("/matches/nodes", dependencies=[READ])
async def compare_node_results(call: RequestContext, query: View) -> NodeResults:
    """Compare match results across nodes.

    Each node's results are compared with those of the other nodes by a chi-square test, using the pairs of players that
    played most recently.
    """
    pairs, audits = await read_state(
        call,
        lambda state: (
            deviations.list_recent_match_results_by_node(state),
            list(deviations.compare_repeated_evaluations(state)),
        ),
        query,
    )
    return NodeResults(await asyncio.to_thread(deviations.rank_nodes_by_score_deviation, pairs), audits)

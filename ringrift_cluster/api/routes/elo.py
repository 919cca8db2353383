"""Routes for the Elo ratings of models and baselines, and for recording and voiding matches."""

from __future__ import annotations

import math

from msgspec.structs import replace

from ringrift_cluster.api.call import RequestContext
from ringrift_cluster.api.dependencies import ADMIN, READ, SUBMIT
from ringrift_cluster.api.reads import read_state_per_key
from ringrift_cluster.api.router import Router
from ringrift_cluster.api.writes import commit_command
from ringrift_cluster.controllers.evaluation.rating_sources import RatingSource, read_rating_source
from ringrift_cluster.controllers.experiments.branch_results import HOUR_MS
from ringrift_cluster.monitoring import champion_history
from ringrift_cluster.monitoring.model_games import InheritedGames, read_inherited_games
from ringrift_cluster.operations.lookups import resolve_config_filter
from ringrift_cluster.protocol.base import Outcome
from ringrift_cluster.protocol.champions import ChampionHistory, ChampionHistoryQuery, ConfigChampions
from ringrift_cluster.protocol.elo import EloHistory, Generation, GenerationsQuery, RankingQuery, RankingTable
from ringrift_cluster.protocol.matches import Voiding
from statemachine.commands.matches import RecordMatch, VoidMatch
from statemachine.query_results import Ranking
from statemachine.schema.champions import ChampionPeriod
from statemachine.schema.figures import Spent
from statemachine.state import State

router = Router("elo")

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

    generations: dict[str, list[Generation]] = {}
    outdated = []
    for source, inherited_games in await read_state_per_key(
        call, lambda state: resolve_config_filter(state, query.config), read_config, query
    ):
        fit = await call.services.ratings.require_fit(source)
        if call.services.ratings.is_outdated(source):
            outdated.append(source.config)
        results = fit.results
        own_rankings = fit.get_model_rankings(source.config)
        rankings = own_rankings.champions if query.champions else own_rankings.models
        if query.model:
            rankings = [ranking for ranking in rankings if ranking.model == query.model]
        generations[source.config] = [
            Generation(
                generation=ranking.generation,
                model=ranking.model,
                status=ranking.status,
                elo=ranking.elo,
                stderr=ranking.stderr,
                games=ranking.games,
                anchored=ranking.anchored,
                created_at_ms=results.models[ranking.model].created_at_ms,
                promoted_at_ms=results.models[ranking.model].promoted_at_ms,
                gpu_hours=(results.models[ranking.model].spent or Spent()).machine_ms / HOUR_MS,
                games_seen=inherited_games.count_games_seen(results.models[ranking.model]),
            )
            for ranking in _downsample_rankings(rankings, query.most)
        ]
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
        config_ratings = await call.services.ratings.get_ratings(source)
        ratings = config_ratings.by_model
        views = []
        for position in champion_history.sample_period_positions(periods, query.limit):
            digest = periods[position].model
            view = champion_history.build_period_view(periods, position, ratings.get(digest))
            if digest in ratings:
                view = replace(
                    view, games_seen=inherited_games.count_games_seen(config_ratings.get_rated_model(digest))
                )
            views.append(view)
        configs[source.config] = ConfigChampions(
            views, champion_history.compute_elo_change(periods, ratings, day_start_ms), config_ratings.fit is None
        )
    return ChampionHistory(configs)


def _downsample_rankings(rows: list[Ranking], max_rows: int) -> list[Ranking]:
    """Downsample `rows` to at most `max_rows` entries, where 0 means no limit.

    Half of the result is the newest entries. The rest is evenly spaced over the earlier entries, starting with the
    first.
    """
    if not max_rows or len(rows) <= max_rows:
        return rows
    newest = max(max_rows // 2, 1)
    earlier = rows[:-newest]
    max_earlier = max_rows - newest
    step = math.ceil(len(earlier) / max(max_earlier, 1))
    return earlier[::step][:max_earlier] + rows[-newest:]


@router.post("/elo/match", dependencies=[SUBMIT])
async def record_match(call: RequestContext, body: RecordMatch) -> Outcome:
    """Record a match result.

    Results are deduplicated by match ID. A repeated request with the same content returns the original response.
    """
    return await commit_command(call, body)


@router.post("/elo/void", dependencies=[ADMIN])
async def void_match(call: RequestContext, body: Voiding) -> Outcome:
    """Exclude a match from the ratings.

    Only the games of this match are subtracted from the totals. `result` is false if the match was already voided.
    """
    return await commit_command(call, VoidMatch(match=body.match_id, reason=body.reason))

"""Builds the histories of ratings by generation and by period as champion."""

from __future__ import annotations

import math

from msgspec.structs import replace

from ringrift_cluster.controllers.evaluation.rating_fit import RatingFit
from ringrift_cluster.controllers.experiments.branch_results import HOUR_MS
from ringrift_cluster.controllers.rating_cache import ConfigRatings
from ringrift_cluster.monitoring import champion_history
from ringrift_cluster.monitoring.model_games import InheritedGames
from ringrift_cluster.protocol.champions import ConfigChampions
from ringrift_cluster.protocol.elo import Generation, GenerationsQuery
from statemachine.query_results import Ranking
from statemachine.schema.champions import ChampionPeriod
from statemachine.schema.figures import Spent
from statemachine.schema.models import Model


def list_generations(
    fit: RatingFit, config: str, inherited_games: InheritedGames, query: GenerationsQuery
) -> list[Generation]:
    own_rankings = fit.get_model_rankings(config)
    rankings = own_rankings.champions if query.champions else own_rankings.models
    if query.model:
        rankings = [ranking for ranking in rankings if ranking.model == query.model]
    models = fit.results.models
    return [
        _build_generation(ranking, models[ranking.model], inherited_games)
        for ranking in _downsample_rankings(rankings, query.most)
    ]


def _build_generation(ranking: Ranking, model: Model, inherited_games: InheritedGames) -> Generation:
    return Generation(
        generation=ranking.generation,
        model=ranking.model,
        status=ranking.status,
        elo=ranking.elo,
        stderr=ranking.stderr,
        games=ranking.games,
        anchored=ranking.anchored,
        created_at_ms=model.created_at_ms,
        promoted_at_ms=model.promoted_at_ms,
        gpu_hours=(model.spent or Spent()).machine_ms / HOUR_MS,
        games_seen=inherited_games.count_games_seen(model),
    )


def build_champions_view(
    periods: list[ChampionPeriod],
    config_ratings: ConfigRatings,
    inherited_games: InheritedGames,
    limit: int,
    since_ms: int,
) -> ConfigChampions:
    """Describe about `limit` periods as champion, and the change of the champion's rating after `since_ms`."""
    ratings = config_ratings.by_model
    views = []
    for position in champion_history.sample_period_positions(periods, limit):
        digest = periods[position].model
        view = champion_history.build_period_view(periods, position, ratings.get(digest))
        if digest in ratings:
            view = replace(view, games_seen=inherited_games.count_games_seen(config_ratings.get_rated_model(digest)))
        views.append(view)
    change = champion_history.compute_elo_change(periods, ratings, since_ms)
    return ConfigChampions(views, change, config_ratings.fit is None)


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

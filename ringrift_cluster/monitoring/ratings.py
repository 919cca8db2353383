"""Caches the Elo ratings of each game config and match plan until its results change."""

from __future__ import annotations

import asyncio
from collections import defaultdict
from collections.abc import Mapping
from typing import NamedTuple

from ringrift_cluster.controllers.experiments.branch_results import JointEloRatings
from statemachine.evaluation.elo import PINNED, compute_rankings, select_most_reliable_rankings
from statemachine.query_results import Ranking
from statemachine.tallies import ConfigResults

#: Probability that the true value lies outside a displayed confidence interval.
INTERVAL_ERROR = 0.05


class RatingFit(NamedTuple):
    """The fitted ratings of one game config or match plan.

    `all` lists every player, best first. `models` lists each model with its most-played settings, by generation.
    `champions` lists the current and former champions by the start of their latest period.
    """

    all: list[Ranking]
    models: list[Ranking]
    champions: list[Ranking]


class RatingCache:
    """Caches the latest rating fit of each game config or match plan, with the results that it was computed from."""

    def __init__(self) -> None:
        self._fits: dict[str, tuple[ConfigResults, RatingFit]] = {}
        self._locks: defaultdict[str, asyncio.Lock] = defaultdict(asyncio.Lock)
        self._pools: dict[str, JointEloRatings] = {}

    async def get_rankings(self, table: ConfigResults, pinned: Mapping[str, float] = PINNED) -> list[Ranking]:
        """Return the ratings of all players in one game config or match plan."""
        return (await self.get_or_fit_ratings(table, pinned)).all

    async def get_or_fit_ratings(self, table: ConfigResults, pinned: Mapping[str, float] = PINNED) -> RatingFit:
        """Fit the ratings in a worker thread, unless they are cached. Concurrent callers share one computation."""
        async with self._locks[table.config]:
            cached = self._fits.get(table.config)
            if cached is not None and (cached[0] is table or cached[0] == table):
                return cached[1]
            fitted = await asyncio.to_thread(_fit_ratings, table, pinned)
            self._fits[table.config] = (table, fitted)
            return fitted

    def get_combined_branch_ratings(self, table: ConfigResults) -> JointEloRatings:
        """Return the combined ratings of a game config and its experiment branches, which are fitted on demand."""
        cached = self._pools.get(table.config)
        if cached is None or cached.table is not table:
            cached = self._pools[table.config] = JointEloRatings(table)
        return cached


def _fit_ratings(table: ConfigResults, pinned: Mapping[str, float]) -> RatingFit:
    all_rankings, model_records = compute_rankings(table, pinned), table.models
    models = [ranking for ranking in select_most_reliable_rankings(all_rankings) if ranking.model in model_records]
    models.sort(key=lambda ranking: (ranking.generation, model_records[ranking.model].created_at_ms))
    champions = [ranking for ranking in models if model_records[ranking.model].promoted_at_ms]
    champions.sort(
        key=lambda ranking: (model_records[ranking.model].promoted_at_ms, model_records[ranking.model].created_at_ms)
    )
    return RatingFit(all_rankings, models, champions)

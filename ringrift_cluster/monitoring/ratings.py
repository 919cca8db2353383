"""Caches the Elo ratings within each tournament until its results change."""

from __future__ import annotations

import asyncio
from collections import defaultdict

from statemachine.evaluation.elo import compute_rankings
from statemachine.query_results import Ranking
from statemachine.tallies import ConfigResults

#: Probability that the true value lies outside a displayed confidence interval.
INTERVAL_ERROR = 0.05


class TournamentRatingCache:
    """Caches the latest ratings of each tournament, with the results that they were computed from."""

    def __init__(self) -> None:
        self._fits: dict[str, tuple[ConfigResults, list[Ranking]]] = {}
        self._locks: defaultdict[str, asyncio.Lock] = defaultdict(asyncio.Lock)

    async def get_rankings(self, table: ConfigResults) -> list[Ranking]:
        """Fit the ratings in a worker thread, unless they are cached. Concurrent callers share one computation."""
        async with self._locks[table.config]:
            cached = self._fits.get(table.config)
            if cached is None or cached[0] != table:
                cached = self._fits[table.config] = table, await asyncio.to_thread(compute_rankings, table, {})
            return cached[1]

"""Ratings of configs and plans, each kept until its results change, and the interval that is shown with them."""

from __future__ import annotations

import asyncio
from collections import defaultdict
from collections.abc import Mapping
from typing import NamedTuple

from ringrift_cluster.controllers.experiments.branch_results import Pool
from statemachine.evaluation.elo import PINNED, models_among, rankings
from statemachine.query_results import Ranking
from statemachine.tallies import ConfigResults

#: how often the truth is outside of an interval that is shown
INTERVAL_ERROR = 0.05


class Fit(NamedTuple):
    """The ratings of one config or plan, best first, and of its models, each as it plays most: by generation, and the
    champions in the order in which they became that."""

    all: list[Ranking]
    models: list[Ranking]
    champions: list[Ranking]


class Ratings:
    """The last fit of each config or plan, with the results that it was made from."""

    def __init__(self) -> None:
        self._fits: dict[str, tuple[ConfigResults, Fit]] = {}
        self._locks: defaultdict[str, asyncio.Lock] = defaultdict(asyncio.Lock)
        self._pools: dict[str, Pool] = {}

    async def of(self, table: ConfigResults, pinned: Mapping[str, float] = PINNED) -> list[Ranking]:
        """The ratings of one config or plan."""
        return (await self.fit(table, pinned)).all

    async def fit(self, table: ConfigResults, pinned: Mapping[str, float] = PINNED) -> Fit:
        """Fitted off the event loop, once for all who ask meanwhile."""
        async with self._locks[table.config]:
            kept = self._fits.get(table.config)
            if kept is not None and (kept[0] is table or kept[0] == table):
                return kept[1]
            fitted = await asyncio.to_thread(_fit, table, pinned)
            self._fits[table.config] = (table, fitted)
            return fitted

    def pool(self, table: ConfigResults) -> Pool:
        """The ratings of a config with its branches, fitted when they are asked for."""
        kept = self._pools.get(table.config)
        if kept is None or kept.table is not table:
            kept = self._pools[table.config] = Pool(table)
        return kept


def _fit(table: ConfigResults, pinned: Mapping[str, float]) -> Fit:
    found, known = rankings(table, pinned), table.models
    models = [row for row in models_among(found) if row.model in known]
    models.sort(key=lambda row: (row.generation, known[row.model].created_at_ms))
    champions = [row for row in models if known[row.model].promoted_at_ms]
    champions.sort(key=lambda row: (known[row.model].promoted_at_ms, known[row.model].created_at_ms))
    return Fit(found, models, champions)

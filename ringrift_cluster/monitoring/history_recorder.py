"""Notes the figures of each minute on this voter, and looks where they lead."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable

import psutil

from executors.storage.disk_errors import DiskTrouble
from ringrift_cluster.monitoring import trends
from ringrift_cluster.monitoring.figures import MAX_CONFIGS, counter_of, figures, growth, strength, totals
from ringrift_cluster.monitoring.history_store import MINUTE_S, HistoryStore
from ringrift_cluster.monitoring.ratings import Ratings
from statemachine.evaluation.elo import champion_among, table_of
from statemachine.query_results import Alarm
from statemachine.replica import Replica, ReplicaError
from statemachine.state import State
from statemachine.tallies import ConfigResults

log = logging.getLogger("ringrift.history")

TRENDS_EVERY_MIN = 5
READY_EVERY_S = 0.5


class HistoryRecorder:
    """`alarms` are what the trends warn of, as of the last look."""

    def __init__(self, replica: Replica, ratings: Ratings, store: HistoryStore, wall_ms: Callable[[], int]) -> None:
        self.alarms: tuple[Alarm, ...] = ()
        self._replica = replica
        self._ratings = ratings
        self._wall_ms = wall_ms
        self._store = store
        self._totals: dict[str, int] = {}
        self._totals_min = 0
        self._looked_min = 0

    async def run(self) -> None:
        """Begins once the log is applied; before that the counters are too low."""
        ready = False
        while True:
            ready = ready or self._replica.status().ready
            if ready:
                await self.note()
            await asyncio.sleep(MINUTE_S - self._wall_ms() / 1000 % MINUTE_S if ready else READY_EVERY_S)

    async def note(self) -> None:
        """Write the present figures. A minute in which there is no state, or no room on the disk, is left out."""
        minute = self._wall_ms() // (1000 * MINUTE_S)
        try:
            values = await self._figures(minute)
            await asyncio.to_thread(self._store.add, minute, values)
            if minute - self._looked_min >= TRENDS_EVERY_MIN:
                self._looked_min = minute
                self.alarms = await asyncio.to_thread(self._trends, minute)
        except (ReplicaError, DiskTrouble) as error:
            log.warning("event=history_not_written reason=%s", error)

    async def _figures(self, minute: int) -> dict[str, float]:
        def ask(state: State) -> tuple[dict[str, float], dict[str, int], list[ConfigResults]]:
            champions = list(state.index.champions)[:MAX_CONFIGS]
            return figures(state), totals(state), [table_of(state, name) for name in champions]

        found, counted, tables = (await self._replica.read(ask)).value
        if self._totals and minute > self._totals_min:
            found |= growth(self._totals, counted, minute - self._totals_min)
            new = {counter_of(name): 0.0 for name in counted.keys() - self._totals.keys()}
            await asyncio.to_thread(self._store.add, self._totals_min, new)
        self._totals, self._totals_min = counted, minute
        rated = {table.config: champion_among(await self._ratings.of(table)) for table in tables}
        champions = {config: row for config, row in rated.items() if row is not None and row.games}
        own = f"node/{self._replica.status().node_id}"
        machine = {f"{own}/cpu_busy": psutil.cpu_percent(), f"{own}/memory_free": psutil.virtual_memory().available}
        counters = {counter_of(name): value for name, value in counted.items()}
        return {**found, **counters, **strength(champions), **machine}

    def _trends(self, minute: int) -> tuple[Alarm, ...]:
        recent = self._store.read(trends.PATTERNS, minute - trends.WINDOW_MIN, minute, trends.STEP_MIN)
        day = self._store.read(trends.DAILY, minute - trends.DAY_MIN, minute, 60)
        return trends.warnings(recent, day)

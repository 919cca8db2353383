"""Records metrics on this voter once a minute and derives alerts from their trends."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import AsyncIterator, Callable
from functools import partial

from msgspec.structs import replace

from executors.storage.disk_errors import DiskError
from ringrift_cluster.controllers.evaluation.rating_sources import RatingSource, read_rating_source
from ringrift_cluster.controllers.rating_cache import RatingCache
from ringrift_cluster.monitoring.alerts import trends
from ringrift_cluster.monitoring.alerts.rating_declines import (
    build_decline_alerts,
    collect_configs_judged_by_trend,
    find_rating_decline,
)
from ringrift_cluster.monitoring.champion_history import (
    Periods,
    read_source_and_periods,
)
from ringrift_cluster.monitoring.history_metrics import (
    MAX_CONFIGS,
    build_champion_elo_metrics,
    collect_state_metrics,
    compute_hourly_rates,
    get_counter_name_for_rate,
    list_series_of_deleted_configs,
    read_cumulative_game_counts,
)
from ringrift_cluster.monitoring.history_store import MINUTE_S, HistoryStore
from ringrift_cluster.monitoring.rating_revision import Moment, revise_rating_samples
from statemachine.query_results import Alarm
from statemachine.replica import Replica, ReplicaError
from statemachine.state import State

log = logging.getLogger("ringrift.history")

TREND_CHECK_INTERVAL_MIN = 5
READY_POLL_INTERVAL_S = 0.5


class HistoryRecorder:
    """Records the metric history. `alerts` holds the alerts from the most recent trend check."""

    def __init__(self, replica: Replica, ratings: RatingCache, store: HistoryStore, wall_ms: Callable[[], int]) -> None:
        self.alerts: tuple[Alarm, ...] = ()
        self._replica = replica
        self._ratings = ratings
        self._wall_ms = wall_ms
        self._store = store
        self._totals: dict[str, int] = {}
        self._totals_min = 0
        self._deletions: dict[str, int] = {}
        self._last_trend_check_min = 0
        self._has_revised_ratings = False

    async def run(self) -> None:
        """Record metrics every minute, starting once the replica has caught up and its counters are current."""
        ready = False
        while True:
            ready = ready or self._replica.status().ready
            if ready:
                await self.record_current_metrics()
                seconds_into_minute = self._wall_ms() / 1000 % MINUTE_S
                await asyncio.sleep(MINUTE_S - seconds_into_minute)
            else:
                await asyncio.sleep(READY_POLL_INTERVAL_S)

    async def record_current_metrics(self) -> None:
        """Record the current metrics. Skip this minute if the cluster state is unavailable or the disk is full."""
        minute = self._wall_ms() // (1000 * MINUTE_S)
        try:
            await self._forget_deleted_configs()
            if not self._has_revised_ratings:
                await self._revise_ratings_of_earlier_releases()
                self._has_revised_ratings = True
            values = await self._collect_metrics(minute)
            await asyncio.to_thread(self._store.add_samples, minute, values)
            if minute - self._last_trend_check_min >= TREND_CHECK_INTERVAL_MIN:
                self._last_trend_check_min = minute
                trend_alerts = await asyncio.to_thread(self._compute_trend_alerts, minute, values)
                self.alerts = trend_alerts + await self._compute_decline_alerts()
        except (ReplicaError, DiskError) as error:
            log.warning("event=history_not_written reason=%s", error)

    async def _forget_deleted_configs(self) -> None:
        deletions = (await self._replica.read(list_series_of_deleted_configs)).value
        if deletions == self._deletions:
            return
        self._ratings.forget_deleted_configs()
        await asyncio.to_thread(self._store.delete_series_once, deletions)
        for name, seq in deletions.items():
            if self._deletions.get(name) != seq:
                # A new config of the same name counts from zero.
                self._totals.pop(name, None)
        self._deletions = deletions

    async def _collect_metrics(self, minute: int) -> dict[str, float]:
        def read_metrics(state: State) -> tuple[dict[str, float], dict[str, int], list[RatingSource]]:
            return (
                collect_state_metrics(state),
                read_cumulative_game_counts(state),
                [read_rating_source(state, name) for name in _list_recorded_configs(state)],
            )

        metrics, current_totals, sources = (await self._replica.read(read_metrics)).value
        if self._totals and minute > self._totals_min:
            metrics |= compute_hourly_rates(self._totals, current_totals, minute - self._totals_min)
            new_counters = {
                get_counter_name_for_rate(name): 0.0 for name in current_totals.keys() - self._totals.keys()
            }
            await asyncio.to_thread(self._store.add_samples, self._totals_min, new_counters)
        self._totals, self._totals_min = current_totals, minute
        champion_rankings = {
            source.config: (await self._ratings.get_ratings(source)).get_own_champion_ranking() for source in sources
        }
        champions = {config: ranking for config, ranking in champion_rankings.items() if ranking is not None}
        counters = {get_counter_name_for_rate(name): value for name, value in current_totals.items()}
        return {**metrics, **counters, **build_champion_elo_metrics(champions)}

    def _compute_trend_alerts(self, minute: int, latest: dict[str, float]) -> tuple[Alarm, ...]:
        recent = self._store.read_series(trends.PATTERNS, minute - trends.WINDOW_MIN, minute, trends.STEP_MIN)
        return trends.find_trend_alerts(recent, latest)

    async def _compute_decline_alerts(self) -> tuple[Alarm, ...]:
        now_ms = self._replica.status().clock_ms
        judged_configs = (await self._replica.read(collect_configs_judged_by_trend)).value
        declines = [
            await asyncio.to_thread(find_rating_decline, source.config, fit, periods, now_ms)
            async for source, periods in self._iter_champion_histories()
            if source.config not in judged_configs and (fit := (await self._ratings.get_ratings(source)).fit)
        ]
        return build_decline_alerts(declines)

    async def _revise_ratings_of_earlier_releases(self) -> None:
        game_counts = (await self._replica.read(read_cumulative_game_counts)).value
        async for source, periods in self._iter_champion_histories():
            fit = await self._ratings.require_fit(source)
            results = replace(fit.results, config=source.config)
            games = game_counts.get(f"games_per_hour/{results.config}", 0)
            now = Moment(self._wall_ms(), self._replica.status().clock_ms, games)
            await asyncio.to_thread(revise_rating_samples, self._store, results, periods, fit.by_model, now)

    async def _iter_champion_histories(self) -> AsyncIterator[tuple[RatingSource, Periods]]:
        configs = (await self._replica.read(_list_recorded_configs)).value
        for config in configs:
            yield (await self._replica.read(partial(read_source_and_periods, config=config))).value


def _list_recorded_configs(state: State) -> list[str]:
    return list(state.index.champions)[:MAX_CONFIGS]

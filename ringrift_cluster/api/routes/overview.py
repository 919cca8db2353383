"""Routes for the training overview, the stages of each pipeline, and the scheduler's shares."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from contextlib import suppress
from functools import cache, partial

from msgspec.structs import replace

from ringrift_cluster.api.call import RequestContext
from ringrift_cluster.api.dependencies import READ
from ringrift_cluster.api.reads import read_state, read_state_per_key
from ringrift_cluster.api.router import Router
from ringrift_cluster.api.routes.elo import DAY_MS
from ringrift_cluster.controllers.rating_cache import RatingCache
from ringrift_cluster.diagnostics.bottlenecks import BottleneckFinder
from ringrift_cluster.diagnostics.why import SchedulingExplainer
from ringrift_cluster.operations.cluster.overview import (
    UnratedRow,
    add_rating,
    list_overview_configs,
    read_unrated_row,
    summarize_resources,
)
from ringrift_cluster.operations.cluster.pipelines import build_pipeline_status
from ringrift_cluster.operations.cluster.schedule import get_schedule, rank_nodes_for_work
from ringrift_cluster.protocol.base import View
from ringrift_cluster.protocol.overview import (
    ConfigOverview,
    Overview,
    OverviewQuery,
)
from ringrift_cluster.protocol.pipeline import Pipeline, PipelineStatus
from statemachine.state import State

router = Router("status")
schedule_router = Router("schedule")
schedule_router.add_reads({"/schedule": get_schedule, "/schedule/nodes": rank_nodes_for_work})

#: How long a response waits for ratings that are not cached.
RATING_WAIT_S = 1.0


@router.get("/overview", dependencies=[READ])
async def get_training_overview(call: RequestContext, query: OverviewQuery) -> Overview:
    """Get the champion, the rating and the current activity of each config.

    The response waits at most a second for ratings that the node has not cached. Rows whose rating is not ready by then
    have `is_rating_pending`. So do rows with an estimate, whose champion is newer than the last fit of a long history.
    """
    # The scheduling pass is computed once, not once per config.
    read_row = partial(
        read_unrated_row,
        pipeline_cache=call.services.pipelines,
        get_explainer=cache(SchedulingExplainer),
        get_bottleneck_finder=cache(BottleneckFinder),
        with_stages=query.stages,
    )
    entries = await read_state_per_key(call, lambda state: list_overview_configs(state, query.config), read_row, query)
    overview = await read_state(call, summarize_resources)
    day_start_ms = call.services.read_clock().find_earliest_time_ms(DAY_MS)
    rows = await _add_ratings(call.services.ratings, [*filter(None, entries)], day_start_ms)
    return replace(overview, configs=rows)


async def _add_ratings(ratings: RatingCache, entries: Sequence[UnratedRow], since_ms: int) -> list[ConfigOverview]:
    """Return the rows, with the ratings that become available within `RATING_WAIT_S`."""
    rows = [entry.row for entry in entries]

    async def rate_rows() -> None:
        for position, entry in enumerate(entries):
            if entry.row.is_rating_pending:
                rows[position] = await _rate_champion(ratings, entry, since_ms)

    # The shield lets the remaining fits finish after the response, so that the next request finds them in the cache.
    with suppress(TimeoutError):
        async with asyncio.timeout(RATING_WAIT_S):
            await asyncio.shield(rate_rows())
    return [*rows]


async def _rate_champion(ratings: RatingCache, entry: UnratedRow, since_ms: int) -> ConfigOverview:
    return add_rating(entry, await ratings.get_ratings(entry.source), since_ms)


@router.get("/pipeline/status", dependencies=[READ])
async def get_pipeline_status(call: RequestContext, query: View) -> PipelineStatus:
    """Get the status of each training pipeline stage.

    For every config, the stages are listed in order: self-play, preprocessing, training, later stages and evaluation.
    """

    # Cache `SchedulingExplainer` so that the scheduling pass is computed once, not once per config.
    cached_reasons = cache(SchedulingExplainer)

    def get_cached_pipeline_status(state: State, key: str) -> Pipeline | None:
        config = state.config(key)
        if config is None:
            return None
        return call.services.pipelines.get(
            state, key, lambda: build_pipeline_status(state, key, config, cached_reasons(state))
        )

    pipelines = await read_state_per_key(call, lambda state: [*state.configs()], get_cached_pipeline_status, query)
    return PipelineStatus([entry for entry in pipelines if entry is not None])

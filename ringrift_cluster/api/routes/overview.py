"""Route for the training overview: the strength and the current activity of each config."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from contextlib import suppress
from functools import cache
from typing import NamedTuple

from msgspec.structs import replace

from ringrift_cluster.api.call import RequestContext
from ringrift_cluster.api.dependencies import READ
from ringrift_cluster.api.reads import read_state, read_state_per_key
from ringrift_cluster.api.router import Router
from ringrift_cluster.api.routes.elo import DAY_MS
from ringrift_cluster.api.routes.pipeline import build_pipeline_status
from ringrift_cluster.controllers.evaluation.rating_sources import RatingSource
from ringrift_cluster.controllers.rating_cache import RatingCache
from ringrift_cluster.controllers.training.manual_promotions import describe_withheld_promotion
from ringrift_cluster.diagnostics.activity import Activity, describe_activity
from ringrift_cluster.diagnostics.bottlenecks import BottleneckFinder
from ringrift_cluster.diagnostics.machine_time import get_fleet_time
from ringrift_cluster.diagnostics.stages import describe_stages
from ringrift_cluster.diagnostics.why import SchedulingExplainer
from ringrift_cluster.monitoring import champion_history
from ringrift_cluster.operations.lookups import build_unknown_config_error
from ringrift_cluster.protocol.overview import (
    AvoidedNode,
    ConfigOverview,
    ConfigState,
    Overview,
    OverviewQuery,
    QuarantinedNode,
)
from ringrift_cluster.protocol.pipeline import Pipeline
from statemachine import queries
from statemachine.accounting import prices
from statemachine.artifacts.shortfall import count_files_without_holder
from statemachine.cluster.reliability import is_node_reliable
from statemachine.conditions import Wait
from statemachine.schema.figures import Totals
from statemachine.state import State

router = Router("status")

#: How long a response waits for ratings that are not cached.
RATING_WAIT_S = 1.0


class _UnratedRow(NamedTuple):
    row: ConfigOverview
    source: RatingSource
    periods: champion_history.Periods


@router.get("/overview", dependencies=[READ])
async def get_training_overview(call: RequestContext, query: OverviewQuery) -> Overview:
    """Get the champion, the rating and the current activity of each config.

    The response waits at most a second for ratings that the node has not cached. Rows whose rating is not ready by then
    have `is_rating_pending`. So do rows with an estimate, whose champion is newer than the last fit of a long history.
    """
    # The scheduling pass is computed once, not once per config.
    get_explainer = cache(SchedulingExplainer)
    get_bottleneck_finder = cache(BottleneckFinder)

    def read_row(state: State, key: str) -> _UnratedRow | None:
        config = state.config(key)
        if config is None:
            return None

        @cache
        def get_pipeline() -> Pipeline:
            return call.services.pipelines.get(
                state, key, lambda: build_pipeline_status(state, key, config, get_explainer(state))
            )

        pipelines = get_explainer(state).pipelines
        activity = describe_activity(state, key, pipelines, get_pipeline)
        row = _build_row(state, key, activity)
        if activity.state in (ConfigState.RUNNING, ConfigState.WAITING):
            row = replace(row, bottleneck=get_bottleneck_finder(state).find_bottleneck(key, config))
        _, obstacle = pipelines.find_origin_of_wait(key)
        request = obstacle.sentence if obstacle.code is Wait.PERSON else describe_withheld_promotion(state, key)
        row = replace(row, required_action=request)
        if query.stages:
            row = replace(row, stages=describe_stages(state, key, pipelines, get_pipeline))
        return _UnratedRow(row, *champion_history.read_source_and_periods(state, key))

    entries = await read_state_per_key(call, lambda state: _list_configs(state, query.config), read_row, query)
    overview = await read_state(call, _summarize_resources)
    day_start_ms = call.services.read_clock().find_earliest_time_ms(DAY_MS)
    rows = await _add_ratings(call.services.ratings, [*filter(None, entries)], day_start_ms)
    return replace(overview, configs=rows)


def _list_configs(state: State, selected: str) -> list[str]:
    """Return the selected config, or all configs with each branch after its parent. Raises Problem."""
    if not selected:
        return sorted(state.configs(), key=lambda key: (state.index.root_config(key), key))
    if state.config(selected) is None:
        raise build_unknown_config_error(selected, state.configs())
    return [selected]


def _build_row(state: State, key: str, activity: Activity) -> ConfigOverview:
    totals = state.totals.get(key) or Totals(key)
    champion = state.models.get(queries.champion_digest(state, key))
    branch = state.branches.get(key)
    return ConfigOverview(
        config=key,
        parent=branch.spec.parent if branch else "",
        state=activity.state,
        activity=activity.summary,
        detail=activity.detail,
        champion=f"g{champion.generation}" if champion else "",
        champion_digest=champion.digest if champion else "",
        is_rating_pending=champion is not None,
        games=totals.games,
        generations=totals.generations,
        promotions=totals.promotions,
    )


async def _add_ratings(ratings: RatingCache, entries: Sequence[_UnratedRow], since_ms: int) -> list[ConfigOverview]:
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


async def _rate_champion(ratings: RatingCache, entry: _UnratedRow, since_ms: int) -> ConfigOverview:
    config_ratings = await ratings.get_ratings(entry.source)
    ranking = config_ratings.by_model.get(entry.row.champion_digest)
    if ranking is None:
        return replace(entry.row, is_rating_pending=config_ratings.is_outdated)
    change = champion_history.compute_elo_change(entry.periods, config_ratings.by_model, since_ms)
    return replace(
        entry.row,
        is_rating_pending=ranking.model in config_ratings.estimates,
        elo=ranking.elo,
        stderr=ranking.stderr,
        is_anchored=ranking.anchored,
        day_change=change.elo if change else None,
    )


def _summarize_resources(state: State) -> Overview:
    """Return an overview without configs: the GPUs, their time, the hourly price and the suspect nodes."""
    gpu_count = busy_count = 0
    quarantined_nodes = []
    for peer in state.peers.values():
        if not is_node_reliable(peer):
            continue
        if peer.held_until_ms:
            quarantined_nodes.append(QuarantinedNode(peer.peer, peer.held_reason, peer.held_until_ms))
        working_gpus = {gpu.uuid for gpu in peer.facts.gpus if not gpu.fault}
        allocated_gpus = {gpu for job in state.index.live_jobs_of(peer.peer) for gpu in state.jobs[job].gpus}
        gpu_count += len(working_gpus)
        busy_count += len(working_gpus & allocated_gpus)
    # All other price histories belong to machines that have left, which are not billed.
    histories = (prices.price_periods(state, name) for name in {*state.peers, *state.rentals.machines})
    billed_prices = [periods[-1].microcents for periods in histories if periods and periods[-1].billed]
    known_prices = [price for price in billed_prices if price is not None]
    return Overview(
        configs=[],
        gpus=gpu_count,
        busy_gpus=busy_count,
        cents_per_hour=sum(known_prices) / prices.MICROCENTS_PER_CENT if known_prices else None,
        unpriced_machines=len(billed_prices) - len(known_prices),
        currency=state.billing.currency,
        quarantined_nodes=sorted(quarantined_nodes, key=lambda node: node.node_id),
        clock_ms=state.now_ms,
        lost_files=count_files_without_holder(state),
        machine_time=get_fleet_time(state).compute_shares(state.peers.values()),
        avoided_nodes=_list_avoided_nodes(state),
    )


def _list_avoided_nodes(state: State) -> list[AvoidedNode]:
    nodes = filter(is_node_reliable, map(state.peers.__getitem__, sorted(state.index.with_lost_races)))
    return [
        AvoidedNode(node.peer, work_type, races.until_ms)
        for node in nodes
        for work_type, races in (node.lost_races or {}).items()
        if races.until_ms > state.now_ms
    ]

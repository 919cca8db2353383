"""Describes the strength and the current activity of each config, and the resources of the cluster."""

from __future__ import annotations

from collections.abc import Callable
from functools import cache
from typing import NamedTuple

from msgspec.structs import replace

from ringrift_cluster.controllers.evaluation.rating_sources import RatingSource
from ringrift_cluster.controllers.rating_cache import ConfigRatings
from ringrift_cluster.controllers.training.manual_promotions import describe_withheld_promotion
from ringrift_cluster.diagnostics.activity import Activity, describe_activity
from ringrift_cluster.diagnostics.bottlenecks import BottleneckFinder
from ringrift_cluster.diagnostics.machine_time import get_fleet_time
from ringrift_cluster.diagnostics.stages import describe_stages
from ringrift_cluster.diagnostics.why import SchedulingExplainer
from ringrift_cluster.monitoring import champion_history
from ringrift_cluster.monitoring.ttl_cache import TtlCache
from ringrift_cluster.operations.cluster.pipelines import build_pipeline_status
from ringrift_cluster.operations.lookups import build_unknown_config_error
from ringrift_cluster.protocol.overview import (
    AvoidedNode,
    ConfigOverview,
    ConfigState,
    Overview,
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


class UnratedRow(NamedTuple):
    row: ConfigOverview
    source: RatingSource
    periods: champion_history.Periods


def list_overview_configs(state: State, selected: str) -> list[str]:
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


def summarize_resources(state: State) -> Overview:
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


def read_unrated_row(
    state: State,
    key: str,
    *,
    pipeline_cache: TtlCache[Pipeline],
    get_explainer: Callable[[State], SchedulingExplainer],
    get_bottleneck_finder: Callable[[State], BottleneckFinder],
    with_stages: bool,
) -> UnratedRow | None:
    """Return a config's row and the source of its rating, or None if the config has been deleted."""
    config = state.config(key)
    if config is None:
        return None

    @cache
    def get_pipeline() -> Pipeline:
        return pipeline_cache.get(state, key, lambda: build_pipeline_status(state, key, config, get_explainer(state)))

    pipelines = get_explainer(state).pipelines
    activity = describe_activity(state, key, pipelines, get_pipeline)
    row = _build_row(state, key, activity)
    if activity.state in (ConfigState.RUNNING, ConfigState.WAITING):
        row = replace(row, bottleneck=get_bottleneck_finder(state).find_bottleneck(key, config))
    _, obstacle = pipelines.find_origin_of_wait(key)
    request = obstacle.sentence if obstacle.code is Wait.PERSON else describe_withheld_promotion(state, key)
    row = replace(row, required_action=request)
    if with_stages:
        row = replace(row, stages=describe_stages(state, key, pipelines, get_pipeline))
    return UnratedRow(row, *champion_history.read_source_and_periods(state, key))


def add_rating(entry: UnratedRow, config_ratings: ConfigRatings, since_ms: int) -> ConfigOverview:
    """Return a row with its champion's rating, and the change of the rating since `since_ms`."""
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
